"""A server that others reach over TLS, and what must be as before when they have gone.

It runs in the event loop of the fuzzer, in virtual time: an answer that never comes is missed at
once. A Unix socket stands for TCP. What was sent there has arrived, so an idle server has seen it.
"""

import logging
import os
import ssl
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from operator import le
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple
from weakref import WeakSet

import trio
from tidefs.fs.access.guard import RECHECK_INTERVAL_S, Guard
from tidefs.fs.errors import TideError
from tidefs.fs.messages.access import Access
from tidefs.fs.messages.base import reply_type
from tidefs.fs.messages.chunk import ReadChunk, SyncChunk
from tidefs.fs.ports import Ports
from tidefs.fs.ports.network import Listener, Principal, Stream
from tidefs.fs.ports.network_real import RealListener, RealNetwork, RealStream
from tidefs.fs.rpc.peer import Incoming, Peer, connect, no_requests, serve
from tidefs.fs.tls.certificates import Authority, issue, new_authority, new_key, public_key_of
from tidefs.fs.tls.network import Credentials, TlsNetwork
from tidefs.fs.tls.stream import TlsStream
from tidefs.tests.fuzz.samples import CLIENT, SERVER, sample
from tidefs.tests.sim.ports import SimulatedClock, SimulatedRandomness
from trio.testing import wait_all_tasks_blocked

ADDRESS = "tcp:sea:1"
ANSWER_MAX_BYTES = 1 << 20
TIMEOUT_S = 60
LINE_MAX = 5_000
"""Who can have longer lines logged can fill the disk with them."""


class Kept(NamedTuple):
    """What a server has for those who are connected."""

    tasks: int
    descriptors: int
    streams: int
    guarded: int


class Caller:
    """One connection to the server, from the side that sends what it likes."""

    def __init__(self, stream: Stream, below: "Caller | None" = None) -> None:
        """``below``: the same connection, past TLS."""
        self.is_open = True
        self.below = below
        self.stream = stream
        self._buffer = memoryview(bytearray(1 << 16))

    async def send(self, data: bytes) -> None:
        """Send all of it, unless the server closes the connection."""
        rest = memoryview(data)
        with trio.fail_after(TIMEOUT_S), suppress(TideError):
            while rest:
                rest = rest[self.stream.send_nowait([rest]) :]
                if rest:
                    await self.stream.wait_writable()

    def receive(self) -> bytes:
        """What has arrived. ``is_open`` says afterwards whether there may be more."""
        received = bytearray()
        try:
            while count := self.stream.receive_nowait(self._buffer):
                received += self._buffer[:count]
            self.is_open = count is None
        except TideError:
            self.is_open = False
        return bytes(received)

    def end_tls(self) -> None:
        """Say that nothing more will come, and stay connected."""
        with suppress(ssl.SSLWantReadError):
            self.stream._tls.unwrap()
        self.stream._flush()

    def close(self) -> None:
        self.stream.close()


class Server:
    """An RPC server with a guard, and a client with access that it must always answer."""

    def __init__(self) -> None:
        self.streams: WeakSet[Stream] = WeakSet()
        self._callers: set[Caller] = set()
        """Not weak: a caller that is still open at the end of a run must be closed."""
        self._ready = trio.Event()
        self._crash: Exception | None = None

    async def start(self) -> None:
        """Once. It runs as long as the event loop."""
        if self._ready.is_set():
            return
        self._task = trio.lowlevel.spawn_system_task(self._run)
        await self._ready.wait()
        await self.check()
        self._before = self._kept()

    async def reach(self) -> Caller:
        """Connect."""
        caller = Caller(await self._network.connect(ADDRESS))
        self._callers = {one for one in self._callers if one.stream._socket.fileno() >= 0}
        self._callers.add(caller)
        return caller

    async def handshake(self, *, has_access: bool) -> Caller:
        """Connect, and speak TLS from then on."""
        below = await self.reach()
        secure = TlsStream(below.stream, self._contexts[has_access], is_server=False)
        await secure.handshake()
        return Caller(secure, below)

    async def check(self) -> None:
        """Whatever has arrived by now, it has hurt nobody else."""
        await wait_all_tasks_blocked()
        if self._crash is not None:
            raise self._crash
        await self._client.call(SyncChunk(1, 1))
        assert not self.alarm.heard, self.alarm.heard

    async def check_forgotten(self) -> None:
        """Nothing is left of who has gone."""
        await trio.sleep(
            2 * RECHECK_INTERVAL_S
        )  # until its second look the guard has the last in hand
        await wait_all_tasks_blocked()
        kept = self._kept()  # less is possible: garbage of others, which had files open
        assert all(map(le, kept, self._before)), f"{kept} is left, and was {self._before}"

    def _kept(self) -> Kept:
        return Kept(
            _count(self._task),
            len(os.listdir("/proc/self/fd")),
            len(self.streams),
            len(self._guard._peers),
        )

    async def _run(self) -> None:
        try:
            with TemporaryDirectory() as directory, closing(Alarm()) as self.alarm:
                await self._serve(Path(directory))
        except Exception as error:
            self._crash = error
        finally:
            self._ready.set()
            for caller in list(self._callers):
                caller.close()

    async def _serve(self, directory: Path) -> None:
        self._network = OneSocket(f"unix:{directory}/socket")
        authority = new_authority(SERVER.cluster)
        ports = Ports(SimulatedClock(), SimulatedRandomness("fuzz"), None, self._network)
        access = Access(9, "laptop")
        self._guard = Guard(SERVER.cluster, ports.clock, lambda who: access)
        of_server = Principal(SERVER.cluster, SERVER.role, SERVER.server)
        of_client = Principal(SERVER.cluster, CLIENT.role, access.number)
        own, theirs = (identity(directory, authority, one) for one in (of_server, of_client))
        stranger = Credentials("", "", theirs.authority)
        self._contexts = {
            True: theirs.context(is_server=False),
            False: stranger.context(is_server=False),
        }
        secured = ports._replace(network=TlsNetwork(self._network, own, b"TIDE speaks TLS"))
        listener = Noted(await secured.network.listen(ADDRESS), self.streams)
        handler, opened = self._guard.wrap_handler(answer), self._guard.wrap_on_open(ask)
        with closing(listener):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._guard.run)
                nursery.start_soon(serve, secured, listener, SERVER, handler, nursery, opened)
                ports = ports._replace(network=TlsNetwork(self._network, theirs))
                self._client = await connect(ports, ADDRESS, CLIENT.hello(), no_requests, nursery)
                self._ready.set()


def _count(task: trio.lowlevel.Task) -> int:
    """A task, and those that it has started."""
    return 1 + sum(_count(one) for it in task.child_nurseries for one in it.child_tasks)


def identity(directory: Path, authority: Authority, principal: Principal) -> Credentials:
    """A key and a certificate, as files."""
    key = new_key()
    certificate = issue(authority, principal, public_key_of(key))
    paths = directory / f"{principal.role}.pem", directory / f"{principal.role}.key"
    for path, content in zip(paths, (certificate, key), strict=True):
        path.write_bytes(content)
    return Credentials(*map(str, paths), authority.certificate.decode())


def answer(incoming: Incoming) -> Awaitable[None] | None:
    """The handler: every other request it answers later."""
    reply = sample(reply_type(type(incoming.request)))
    payload = incoming.payload
    if isinstance(incoming.request, ReadChunk):
        payload = bytes(min(max(0, incoming.request.length), ANSWER_MAX_BYTES))

    async def answer_later() -> None:
        await trio.lowlevel.checkpoint()
        incoming.reply(reply, [payload])

    if incoming.request.METHOD % 2:
        return answer_later()
    incoming.reply(reply, [payload])
    return None


def ask(peer: Peer) -> None:
    """A server has questions, too: what arrives may be taken for the answer."""
    peer.post(SyncChunk(1, 1), done=lambda outcome, payload: None)


class OneSocket(RealNetwork):
    """All addresses are one Unix socket."""

    def __init__(self, address: str) -> None:
        self._address = address

    async def connect(self, address: str) -> RealStream:
        return await super().connect(self._address)

    async def listen(self, address: str) -> RealListener:
        return await super().listen(self._address)


class Noted:
    """A listener that knows which of its streams are still in memory."""

    def __init__(self, inner: Listener, streams: WeakSet[Stream]) -> None:
        self._inner = inner
        self._streams = streams
        self.address = inner.address
        self.close = inner.close

    async def accept_forever(self, handle: Callable[[Stream], Awaitable[None]]) -> None:
        def note(stream: Stream) -> Awaitable[None]:
            self._streams.add(stream)
            return handle(stream)

        await self._inner.accept_forever(note)


class Alarm(logging.Handler):
    """Hears of errors that nobody expected, and of lines that are too long."""

    def __init__(self) -> None:
        super().__init__()
        self.lines = 0
        self.heard: list[str] = []
        self._log = logging.getLogger("tidefs.fs")
        self._log.addHandler(self)
        # Others might keep the errors, and so keep all that the server had in hand at that time.
        self._log.propagate = False

    def emit(self, record: logging.LogRecord) -> None:
        self.lines += 1
        line = record.getMessage()
        if record.levelno >= logging.ERROR or len(line) > LINE_MAX:
            self.heard.append(f"{line[:LINE_MAX]} {record.exc_info}")

    def close(self) -> None:
        self._log.removeHandler(self)
        self._log.propagate = True
        super().close()
