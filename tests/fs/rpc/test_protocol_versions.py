"""Messages can grow on the wire, and the old stored formats have the fields of release 0.3."""

import importlib
import pkgutil
import subprocess
import sys

import msgspec
import pytest
from tidefs.fs import messages
from tidefs.fs.codec import convert, pack, unpack
from tidefs.fs.errors import Code, ErrorData, TideError
from tidefs.fs.messages.access import Accesses
from tidefs.fs.messages.base import (
    Message,
    Since2,
    StrictMessage,
    from_wire,
    to_version_1,
    to_wire,
)
from tidefs.fs.messages.hello import Hello
from tidefs.fs.messages.meta import Commit
from tidefs.fs.messages.modlog import BatchedChange, Reintegrate
from tidefs.fs.messages.monitoring import Activity
from tidefs.fs.messages.refusals import NEEDS_OWNER
from tidefs.fs.rpc.connection import DETAIL_MAX, ERROR
from tidefs.tests.fs.rpc.ends import Ends, frame_of
from tidefs.tests.fuzz.samples import sample
from tidefs.tests.released import source

SERVERS = (0xABC, 0xFFFF_0000_0000_0001)
NEVER_STORED = (Hello, Activity)
"""Messages that have changed with protocol version 5."""
ERRORS = [
    TideError(Code.FENCED, "chunk: 7", data=ErrorData(token=41)),
    TideError(Code.REPLICA_FAILED, "tcp:a:77", data=ErrorData(failed_servers=SERVERS)),
    TideError(
        Code.REPLICA_FAILED,
        "x" * DETAIL_MAX,
        data=ErrorData(failed_servers=SERVERS, is_disk_full=True),
    ),
    TideError(Code.WRONG_ROLE, NEEDS_OWNER, data=ErrorData(lacks_access=True)),
    TideError(
        Code.SESSION_EXPIRED,
        "session 2 was evicted by an administrator",
        data=ErrorData(is_evicted=True),
    ),
    TideError(Code.CROSS_DEVICE, "inode 2 is in volume 1", data=ErrorData(crosses_volumes=True)),
    TideError(Code.FENCED, "the group was recovered: stop this server"),
]


@pytest.fixture(scope="module")
def in_0_3():
    """Return a function that runs a program in release 0.3, from ``given`` to ``result``."""
    path = source.unpack("0.3")

    def run(program, given=None):
        whole = f"""import sys
from tidefs.fs.codec import convert, pack, unpack
from tidefs.fs.errors import Code, TideError
assert sys.argv[1] in sys.modules["tidefs"].__file__
given = unpack(sys.stdin.buffer.read())
{program}
sys.stdout.buffer.write(pack(result))"""
        command = [sys.executable, "-c", whole, path]
        return unpack(subprocess.check_output(command, input=pack(given), cwd=path))

    return run


@pytest.fixture(scope="module")
def kinds():
    names = [one.name for one in pkgutil.iter_modules(messages.__path__, "tidefs.fs.messages.")]
    return [
        one
        for name in [*names, "tidefs.fs.attributes", "tidefs.metaserver.state.entries"]
        for one in vars(importlib.import_module(name)).values()
        if isinstance(one, type) and issubclass(one, Message) and one.__module__ == name
    ]


def grown(value):
    """The value as a later release might send it."""
    if isinstance(value, Message) and not isinstance(value, StrictMessage):
        return [*map(grown, msgspec.structs.astuple(value)), ["new"]]
    if isinstance(value, dict):
        return {key: grown(one) for key, one in value.items()}
    return list(map(grown, value)) if isinstance(value, list | tuple) else value


def test_every_message_can_grow_at_any_depth_but_only_on_the_wire(kinds):
    for kind in kinds:
        if not issubclass(kind, StrictMessage):
            fields = unpack(pack(grown(sample(kind))))
            assert from_wire(kind, fields) == sample(kind)
            with pytest.raises(TideError, match="malformed"):
                convert(kind, fields)


def test_an_unknown_access_limit_is_not_ignored():
    fields = unpack(pack(sample(Accesses)))
    fields[0][0].append("a new limit")
    with pytest.raises(TideError, match="malformed"):
        from_wire(Accesses, fields)


class Inner(Message):
    old: int
    new: Since2[int] = 0


class Outer(Message):
    inner: list[tuple[int, Inner | None]]
    old: int = 0
    new: Since2[int] = 0


def test_version_1_lacks_new_fields_at_any_depth():
    message = Outer([(1, Inner(2)), (3, Inner(4, 5)), (6, None)], new=7)
    assert to_version_1(message) == ([[1, [2]], [3, [4]], [6, None]],)


def test_release_0_3_decodes_every_message_that_it_knows(in_0_3, kinds):
    program = """
import importlib.util
result = []
for module, name, fields in given:
    if importlib.util.find_spec(module):
        if kind := getattr(importlib.import_module(module), name, None):
            convert(kind, fields)  # fails if a new field is not marked Since2
            result.append(name)"""
    stored = [kind for kind in kinds if kind not in NEVER_STORED]
    sent = [(kind.__module__, kind.__name__, to_version_1(sample(kind))) for kind in stored]
    assert {"Attributes", "Commit", "Layout", "StartSession"} <= set(in_0_3(program, sent))


def test_release_0_3_decodes_the_changes_of_a_batch(in_0_3):
    program = """
from tidefs.fs.messages.modlog import Reintegrate
result = convert(Reintegrate, given).changes[0].request.inode"""
    change = BatchedChange(Commit.METHOD, list(to_wire(sample(Commit))), 1)
    assert in_0_3(program, to_version_1(Reintegrate(1, 1, [change]))) == sample(Commit).inode


@pytest.mark.parametrize("error", ERRORS, ids=lambda error: error.code.name)
def test_error_data_arrives_and_survives_wrapping(error):
    ends = Ends().flow()
    ends.ask()
    ends.server.fail(ends.flow().asked[0].number, error)
    received = ends.flow().outcomes[0][0].copy("wrapped")
    assert (received.code, received.data) == (error.code, error.data)


def test_error_data_can_grow_and_the_text_means_nothing():
    ends = Ends().flow()
    data = [*ErrorData(token=3), "new"]
    ends.client.received(frame_of(ERROR, ends.ask().number, Code.FENCED, "seen: 9", 0, data))
    assert ends.outcomes[0][0].data == ErrorData(token=3)


@pytest.mark.parametrize("data", [None, 7, "text", ["text"], {"token": 1}])
def test_invalid_error_data_is_malformed(data):
    ends = Ends().flow()
    with pytest.raises(TideError, match="malformed"):
        ends.client.received(frame_of(ERROR, ends.ask().number, Code.FENCED, "", 0, data))
