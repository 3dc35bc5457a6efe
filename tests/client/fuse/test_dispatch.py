"""Pending kernel requests: completion, interruption, shutdown and internal errors."""

import errno
import logging
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing
from tidefs.client.fuse import blocked_requests, dispatch
from tidefs.client.fuse.blocked_requests import BlockedRequests
from tidefs.client.fuse.device import Device
from tidefs.client.fuse.dispatch import Operation
from tidefs.client.fuse.loop import Loop
from tidefs.client.fuse.notifications import KernelNotifier
from tidefs.client.fuse.operations import table_of
from tidefs.client.fuse.protocol import structures as s
from tidefs.client.fuse.protocol.opcodes import F_UNLCK, F_WRLCK, OFFSET_MAX, Opcode
from tidefs.client.fuse.served_mode import ServedMode
from tidefs.client.servers.future import Future, then
from tidefs.client.vfs.interface import Known
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.errors import Code, TideError
from tidefs.tests.client.garbage import garbage
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

FILE = Attributes(7, Kind.FILE, 0o640, 1, 0, 0, 0, 0, 0, 0, 0, 0, change=1, data_version=1)
KNOWN = Known(FILE, 0, 0)
TIMEOUT_S = dispatch.INTERRUPT_TIMEOUT_MS / 1000


class Asked(MemoryFileSystem):
    """Lookups complete when the test resolves them; the name ``now`` is answered immediately."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: dict[bytes, Future[Known]] = {}
        self.withdrawn: list[bytes] = []
        self.order: list[bytes] = []
        self.unlocked = trio.Event()

    async def setlk(self, *arguments, **how):  # type: ignore[no-untyped-def]
        await trio.sleep_forever()

    async def unlock(self, *arguments, **how):  # type: ignore[no-untyped-def]
        await self.unlocked.wait()

    def lookup(self, parent: int, name: bytes):  # type: ignore[no-untyped-def]
        self.order.append(name)
        if name == b"now":
            return KNOWN
        if name == b"told":
            told: Future[Known] = Future(lambda: None)
            told.resolve(KNOWN)
            return told
        asked: Future[Known] = Future(lambda: self.withdrawn.append(name))
        self.asked[name] = asked
        return asked


class Kernel:
    """The kernel's end of the device: a socket that preserves message boundaries, like
    /dev/fuse."""

    def __init__(self, end: socket.socket, file_system: Asked, loop: Loop) -> None:
        self._end = end
        self.file_system = file_system
        self.dispatcher = loop.dispatcher
        self._unique = 0

    def send(self, opcode: Opcode, arguments: bytes = b"") -> int:
        self._unique += 2
        length = s.IN_HEADER.size + len(arguments)
        header = s.IN_HEADER.pack(length, opcode, self._unique, 1, 0, 0, 4711, 0, 0)
        self._end.send(header + arguments)
        return self._unique

    def lookup(self, name: bytes) -> int:
        return self.send(Opcode.LOOKUP, name + b"\0")

    def lock(self, opcode: Opcode, kind: int) -> int:
        """struct fuse_lk_in, of a whole file."""
        return self.send(opcode, struct.pack("=QQQQIIII", 1, 1, 0, OFFSET_MAX, kind, 4711, 0, 0))

    def interrupt(self, unique: int) -> None:
        self.send(Opcode.INTERRUPT, struct.pack("=Q", unique))

    def replies(self) -> list[tuple[int, int]]:
        """Return the request ID and errno of every reply received so far."""
        found = []
        while True:
            try:
                reply = self._end.recv(1 << 17)
            except BlockingIOError:
                return found
            _, number, unique = s.OUT_HEADER.unpack_from(reply)
            found.append((unique, -number))


@asynccontextmanager
async def served() -> AsyncIterator[Kernel]:
    ours, end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    end.setblocking(False)
    file_system = Asked()
    loop = Loop(Device(ours.fileno()), file_system.counters)
    caches = KernelNotifier(ours.fileno(), loop.dispatcher)
    table = table_of(ServedMode(file_system, caches, loop.dispatcher))
    table[Opcode.INTERRUPT] = Operation(lambda h, a: loop.dispatcher.interrupt(a[0]), None)
    loop.dispatcher.tables[0] = table
    kernel = Kernel(end, file_system, loop)
    with ours, end:
        async with trio.open_nursery() as outliving, trio.open_nursery() as nursery:
            loop.dispatcher.nursery, loop.dispatcher.outliving = nursery, outliving
            nursery.start_soon(loop.run)
            yield kernel
            nursery.cancel_scope.cancel()


async def asked(kernel: Kernel, *names: bytes) -> list[int]:
    """Send lookups that stay pending, and return their request IDs."""
    uniques = [kernel.lookup(name) for name in names]
    await until_quiet()
    assert set(names) <= kernel.file_system.asked.keys()
    assert kernel.replies() == []
    return uniques


async def until_quiet() -> None:
    """Wait until all requests are read and all tasks are blocked."""
    for _ in range(3):
        await trio.testing.wait_all_tasks_blocked(0.001)


async def sleeps_and_says(value):
    await trio.sleep(3600)
    return value


async def test_the_reply_is_sent_in_the_call_that_resolves_the_future():
    async with served() as kernel:
        one, two = await asked(kernel, b"one", b"two")
        kernel.file_system.asked[b"two"].resolve(KNOWN)
        assert kernel.replies() == [(two, 0)]
        kernel.file_system.asked[b"one"].resolve(TideError(Code.NO_ENTRY, "one"))
        assert kernel.replies() == [(one, errno.ENOENT)]
        assert not kernel.dispatcher.waiting


async def test_a_resolved_future_is_answered_immediately():
    async with served() as kernel:
        unique = kernel.lookup(b"told")
        await until_quiet()
        assert kernel.replies() == [(unique, 0)]
        assert not kernel.dispatcher.waiting


async def test_a_pending_request_does_not_block_later_ones():
    async with served() as kernel:
        kernel.lookup(b"one")
        other = kernel.lookup(b"now")
        await trio.testing.wait_all_tasks_blocked()
        assert kernel.replies() == [(other, 0)]


async def test_a_slow_answer_continues_as_a_task(autojump_clock):
    async with served() as kernel:
        (one,) = await asked(kernel, b"one")
        kernel.file_system.asked[b"one"].resolve(sleeps_and_says(KNOWN))
        assert kernel.dispatcher.waiting
        await trio.sleep(3599)
        assert kernel.replies() == []
        await trio.sleep(2)
        assert kernel.replies() == [(one, 0)]


@pytest.fixture
def dying(monkeypatch):
    """The threads that have a fatal signal pending; empty until the test adds one."""
    threads = set()
    monkeypatch.setattr(dispatch, "is_dying", lambda thread: thread in threads)
    return threads


async def test_a_fatal_signal_interrupts_the_request(autojump_clock, dying):
    async with served() as kernel:
        one, two = await asked(kernel, b"one", b"two")
        kernel.interrupt(one)
        await trio.sleep(2 * TIMEOUT_S)
        assert kernel.replies() == []
        dying.add(4711)
        await trio.sleep(1)
        assert kernel.replies() == [(one, errno.EINTR)]
        assert kernel.file_system.withdrawn == [b"one"]
        kernel.file_system.asked[b"one"].resolve(KNOWN)
        kernel.file_system.asked[b"two"].resolve(KNOWN)
        assert kernel.replies() == [(two, 0)]


@pytest.mark.parametrize("opcode", [Opcode.SETLK, Opcode.SETLKW])
async def test_a_non_fatal_signal_interrupts_only_a_lock_wait(autojump_clock, dying, opcode):
    """fcntl(2): F_UNLCK, and F_SETLK, are not interrupted; flock(2) unlocks by SETLKW."""
    async with served() as kernel:
        wanted = kernel.lock(opcode, F_WRLCK)
        unlocking = kernel.lock(opcode, F_UNLCK)
        await until_quiet()
        kernel.interrupt(wanted)
        kernel.interrupt(unlocking)
        await until_quiet()
        assert kernel.replies() == ([(wanted, errno.EINTR)] if opcode is Opcode.SETLKW else [])
        await trio.sleep(2 * TIMEOUT_S)
        assert kernel.replies() == []
        kernel.file_system.unlocked.set()
        await until_quiet()
        assert kernel.replies() == [(unlocking, 0)]


async def test_a_dying_thread_waits_for_the_reply_until_a_timeout(autojump_clock, dying):
    dying.add(4711)
    async with served() as kernel:
        one, two = await asked(kernel, b"one", b"two")
        kernel.interrupt(one)
        kernel.interrupt(two)
        await trio.sleep(TIMEOUT_S * 0.9)
        kernel.file_system.asked[b"one"].resolve(KNOWN)
        assert kernel.replies() == [(one, 0)]
        await trio.sleep(TIMEOUT_S * 0.2)
        assert kernel.replies() == [(two, errno.EINTR)]


@pytest.mark.parametrize("when", ["before", "after", "long before"])
async def test_a_signal_is_not_forgotten_when_the_answer_takes_longer(autojump_clock, dying, when):
    async with served() as kernel:
        (one,) = await asked(kernel, b"one")
        began_s = trio.current_time()
        await trio.sleep(TIMEOUT_S * 0.6)
        if when != "after":
            kernel.interrupt(one)
            await until_quiet()
        if when == "long before":
            await trio.sleep(TIMEOUT_S)
        kernel.file_system.asked[b"one"].resolve(sleeps_and_says(KNOWN))
        if when == "after":
            kernel.interrupt(one)
        dying.add(4711)
        await trio.sleep_until(began_s + TIMEOUT_S * (1.2 if when != "long before" else 1.8))
        assert kernel.replies() == [(one, errno.EINTR)]
        assert not kernel.dispatcher.waiting


async def test_shutdown_fails_all_pending_requests(autojump_clock):
    async with served() as kernel:
        one, two, _ = await asked(kernel, b"one", b"two", b"three")
        kernel.file_system.asked[b"three"].resolve(sleeps_and_says(KNOWN))
        await until_quiet()
        kernel.dispatcher.nursery.cancel_scope.cancel()
        kernel.dispatcher.abandon()
        assert kernel.replies() == [(one, errno.ENOTCONN), (two, errno.ENOTCONN)]
        assert kernel.file_system.withdrawn == [b"one", b"two"]
        kernel.file_system.asked[b"one"].resolve(KNOWN)
    assert not kernel.dispatcher.waiting


async def test_a_bug_is_reported_as_eio(caplog):
    def fail(_):
        raise ValueError("a bug")

    async def fail_later(_):
        raise ValueError("a bug")

    async with served() as kernel:
        uniques = await asked(kernel, b"one", b"two", b"three", b"four")
        one, two, three, four = (kernel.file_system.asked[n] for n in kernel.file_system.asked)
        with caplog.at_level(logging.CRITICAL):  # suppress the traceback
            then(one, fail)
            one.resolve(KNOWN)
            then(two, fail_later)
            two.resolve(KNOWN)
            three.resolve("what LOOKUP cannot tell")
            four.resolve(ValueError("a bug"))
            await until_quiet()
        assert sorted(kernel.replies()) == [(unique, errno.EIO) for unique in uniques]
        assert not kernel.dispatcher.waiting
        unique = kernel.lookup(b"now")
        await until_quiet()
        assert kernel.replies() == [(unique, 0)]


async def test_answered_requests_leave_nothing_for_the_garbage_collector():
    async def ask(outcome):
        await asked(kernel, b"one")
        kernel.file_system.asked.pop(b"one").resolve(outcome)
        await until_quiet()
        assert kernel.replies()

    async def refuse():
        raise TideError(Code.NO_ENTRY, "one")

    async with served() as kernel:
        with garbage() as left:
            for _ in range(5):
                await ask(KNOWN)
                await ask(TideError(Code.NO_ENTRY, "one"))
                await ask(refuse())
        assert left(Future, TideError) == []


@pytest.mark.parametrize("is_queued", [True, False], ids=["conflict", "silent servers"])
async def test_a_signal_takes_effect_when_a_lock_request_has_to_wait(autojump_clock, is_queued):
    async with served() as kernel:
        queued = trio.Event()
        kernel.file_system.wait_lock_queued = lambda *_: queued.wait()
        wanted = kernel.lock(Opcode.SETLKW, F_WRLCK)
        kernel.interrupt(wanted)
        await trio.sleep(TIMEOUT_S / 2)
        assert kernel.replies() == []
        if is_queued:
            queued.set()
        await trio.sleep(TIMEOUT_S / 4 if is_queued else TIMEOUT_S)
        assert kernel.replies() == [(wanted, errno.EINTR)]


MKDIR = struct.pack("=II", 0o755, 0) + b"made\0"


async def never(*arguments, **options):
    await trio.sleep_forever()


async def test_a_successor_fails_only_a_change_that_may_have_been_executed():
    async with served() as old, served() as new:
        old.file_system.mkdir = never
        [lookup] = await asked(old, b"name")
        in_doubt = old.send(Opcode.MKDIR, MKDIR)
        await until_quiet()
        cut_off_s = trio.current_time()
        later = old.send(Opcode.MKDIR, MKDIR)
        old.lookup(b"now")  # it reuses the buffer of the others
        await until_quiet()
        assert not BlockedRequests(old.dispatcher, dict).export()
        records = BlockedRequests(old.dispatcher, lambda: {0: cut_off_s}).export()

        blocked_requests.resume(new.dispatcher, records)
        new.file_system.asked[b"name"].resolve(KNOWN)
        await until_quiet()
        assert dict(new.replies()) == {lookup: 0, in_doubt: errno.EIO, later: 0}
