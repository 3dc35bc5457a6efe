"""No request of the replayer reaches a handler that could change something."""

from contextlib import suppress

import pytest
from tidefs.client.fuse.dispatch import Operation
from tidefs.client.fuse.protocol import replies
from tidefs.client.fuse.protocol.opcodes import Opcode
from tidefs.client.notify.gate import Gate, Script
from tidefs.client.servers.future import settled
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.ports.randomness import RealRandomness

REPLAYER, OTHER, DIRECTORY = 500, 501, 10
NAME = DIRECTORY, b"name"
NEED_A_HANDLE = Opcode.WRITE, Opcode.RELEASE


class NoNodes:
    root = ROOT


def gate_with(*, has_mounts=False):
    async def check(paths):
        return has_mounts

    gate = Gate(NoNodes(), check, RealRandomness())
    gate.pid, gate.script = REPLAYER, Script({NAME: None}, [(b"name",)])
    return gate


async def request(gate, opcode, normal, *arguments, pid=REPLAYER):
    header = 0, opcode, 1, DIRECTORY, 0, 0, pid, 0, 0
    operation = gate.divert(header, Operation(normal, replies.done))
    return await settled(operation.call(header, arguments))


def absent(header, arguments):
    raise TideError(Code.NO_ENTRY, "absent")


@pytest.mark.parametrize(
    ("pid", "expected"),
    [
        (REPLAYER, {Opcode.LOOKUP, Opcode.GETATTR, Opcode.GETXATTR, *NEED_A_HANDLE}),
        (OTHER, set(Opcode)),
    ],
)
async def test_only_reads_of_the_replayer_reach_their_handlers(pid, expected):
    reached = set()
    for opcode in Opcode:
        arguments = (DIRECTORY, b"a", b"b") if opcode is Opcode.RENAME else (b"a",)
        with suppress(TideError):
            normal = lambda header, _: reached.add(header[1])  # noqa: E731
            await request(gate_with(), opcode, normal, *arguments, pid=pid)
    assert reached == expected


@pytest.mark.parametrize(
    ("has_mounts", "name", "code"),
    [
        (False, b"name", Code.NO_ENTRY),
        (True, b"name", Code.INTERRUPTED),
        (False, b"not scripted", Code.INTERRUPTED),
    ],
)
async def test_only_a_checked_name_is_contradicted(has_mounts, name, code):
    with pytest.raises(TideError) as raised:
        await request(gate_with(has_mounts=has_mounts), Opcode.LOOKUP, absent, name)
    assert raised.value.code is code


async def test_a_call_on_a_cached_name_is_restarted():
    with pytest.raises(TideError) as raised:
        await request(gate_with(), Opcode.UNLINK, absent, b"name")
    assert raised.value.code is Code.STALE_HANDLE
