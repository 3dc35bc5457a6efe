"""Hostile behaviour towards a server that short runs of the fuzzer may not produce."""

import pytest
import trio
from tidefs.fs.codec import pack
from tidefs.fs.limits import CALL_TIMEOUT_MS
from tidefs.fs.messages.access import GetAuthority
from tidefs.fs.messages.chunk import ReadChunk, WriteChunk
from tidefs.fs.rpc import peer as peer_module
from tidefs.fs.rpc.connection import HELLO, NOTICE, REFUSAL, REQUEST
from tidefs.fs.rpc.frames import MAGIC, PREFIX, encode
from tidefs.tests.fuzz.callers import HELLO_FRAME
from tidefs.tests.fuzz.mutate import DEEP, frame_of
from tidefs.tests.fuzz.samples import sample
from tidefs.tests.fuzz.server import Server

LONG = "long" * 10_000
BOTH = pytest.mark.parametrize("has_access", [False, True], ids=["stranger", "client"])


@pytest.fixture
async def server():
    server = Server()
    await server.start()
    yield server
    await server.check()
    await server.check_forgotten()


async def greet(server, *, has_access):
    caller = await server.handshake(has_access=has_access)
    await caller.send(HELLO_FRAME)
    return caller


def request(number, message, payload=()):
    return b"".join(encode((REQUEST, number, message.METHOD, 1000, message), payload))


async def test_a_peer_without_tls_that_disconnects_at_once_is_harmless(server, autojump_clock):
    caller = await server.reach()
    await caller.send(HELLO_FRAME)
    caller.close()


@BOTH
async def test_the_numbers_of_requests_may_be_far_apart(server, autojump_clock, has_access):
    caller = await greet(server, has_access=has_access)
    await caller.send(request(1 << 62, GetAuthority()) + request(1, GetAuthority()))
    await server.check()
    caller.receive()
    assert caller.is_open
    caller.close()


@BOTH
@pytest.mark.parametrize(
    "values",
    [
        (DEEP, DEEP),
        (pack(REFUSAL), DEEP, DEEP),
        (pack(REFUSAL), pack(7), pack(LONG)),
        (pack(NOTICE), pack(LONG), pack([])),
        (pack(HELLO), pack([1, 1, LONG, "client", 0])),
        (pack(HELLO), pack([1, 1, "sea", LONG, 0])),
    ],
    ids=["any", "refusal", "reason", "notice", "cluster", "role"],
)
async def test_deep_and_long_values_are_not_logged_in_full(
    server, autojump_clock, has_access, values
):
    """The ``Server`` helper checks the length of the log lines."""
    for hello in (b"", HELLO_FRAME):
        caller = await server.handshake(has_access=has_access)
        await caller.send(hello + frame_of(*values))
        await server.check()
        caller.close()


async def test_unauthenticated_peers_cannot_fill_the_log(server, autojump_clock):
    for number in range(5):
        caller = await greet(server, has_access=False)
        await caller.send(frame_of(pack(REFUSAL), pack(7), pack(f"reason {number}")))
        await server.check()
        caller.close()
    assert server.alarm.lines == 1


async def test_an_unauthenticated_peer_has_a_size_limit_and_a_timeout(server, autojump_clock):
    caller = await greet(server, has_access=False)
    await caller.send(PREFIX.pack(MAGIC, 100, 1 << 20, 0))
    await server.check()
    caller.receive()
    assert not caller.is_open
    caller.close()

    caller = await greet(server, has_access=False)
    await trio.sleep(CALL_TIMEOUT_MS / 1000)
    await server.check()
    caller.receive()
    assert not caller.is_open
    caller.close()


async def test_a_tls_close_notification_closes_the_connection(server, autojump_clock):
    """This also holds when the close notification arrives together with other data."""
    caller = await greet(server, has_access=True)
    caller.end_tls()
    await server.check()
    caller.below.receive()
    assert not caller.below.is_open
    caller.close()


@pytest.mark.parametrize(
    ("asked", "payload"),
    [(ReadChunk(1, 1, 0, 1 << 16), b""), (sample(WriteChunk), bytes(1 << 16))],
    ids=["answered later", "at once"],
)
async def test_a_peer_that_does_not_read_is_disconnected(
    server, autojump_clock, monkeypatch, asked, payload
):
    monkeypatch.setattr(peer_module, "SEND_BACKLOG_MAX_BYTES", 1 << 20)
    others = set(server.streams)
    caller = await greet(server, has_access=True)
    await server.check()
    for stream in set(server.streams) - others:
        stream.send_nowait = lambda buffers: 0
        stream.wait_writable = trio.sleep_forever
    await caller.send(request(1, asked, [payload]))
    await server.check()
    caller.receive()
    assert caller.is_open
    await caller.send(b"".join(request(number, asked, [payload]) for number in range(2, 30)))
    await server.check()
    caller.receive()
    assert not caller.is_open
    caller.close()
