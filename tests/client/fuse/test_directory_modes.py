"""Directories with their own consistency mode: the node IDs that the kernel uses inside them."""

import errno
import socket
import struct
from collections.abc import AsyncIterator

import pytest
import trio
import trio.testing
from tidefs.client.fuse import owners, pruning
from tidefs.client.fuse.device import Device
from tidefs.client.fuse.directory_modes import DirectoryModes
from tidefs.client.fuse.invalidation import KernelCoherence
from tidefs.client.fuse.loop import Loop
from tidefs.client.fuse.nodeids import OTHER_MODES, OTHER_MODES_MAX, node_in
from tidefs.client.fuse.notifications import KernelNotifier
from tidefs.client.fuse.protocol import notify
from tidefs.client.fuse.protocol import structures as s
from tidefs.client.fuse.protocol.opcodes import Opcode
from tidefs.client.fuse.served_mode import ServedMode
from tidefs.client.fuse.st_ino import inode_of
from tidefs.client.modes import mode_named
from tidefs.client.vfs.interface import Caller
from tidefs.fs.attributes import Kind, referral_mark
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.referrals import Contact, Location
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

ROOT, INNER, PLAIN, FILE = 1, 2, 3, 4
OTHER = node_in(OTHER_MODES, 0)
ME = Caller(0, 0, 0, 0)
TRUST_MS = 5_000


class Clusters:
    """Each referral leads to the root of another empty cluster."""

    timeout_ms = None

    def __init__(self) -> None:
        self.errors: list[TideError] = []

    async def locate(self, home, referral):
        return Location(Contact(f"c{referral}", [], False), "root", ROOT)

    def attach(self, location, parent, name):
        pass

    async def open(self, cluster, mode, kernel):
        return MemoryFileSystem(TRUST_MS)

    def is_silent(self, cluster):
        return False

    def is_offline(self, cluster, mode):
        return False

    def report(self, location, error):
        if error:
            self.errors.append(error)


class Kernel:
    """The kernel's end of the device, with file systems in two modes that share their inodes."""

    modes: DirectoryModes
    coherence: KernelCoherence | None

    def __init__(self, end: socket.socket) -> None:
        self._end = end
        self._unique = 0
        self.own, self.other = MemoryFileSystem(TRUST_MS), MemoryFileSystem(TRUST_MS)
        self.other.nodes = self.own.nodes
        self.refusal: TideError | None = None
        self.opened: list[str] = []
        self.clusters = Clusters()
        for parent, name, kind in (
            (ROOT, b"inner", Kind.DIRECTORY),
            (ROOT, b"plain", Kind.DIRECTORY),
            (INNER, b"file", Kind.FILE),
        ):
            self.own.put(parent, name, self.own.new(kind, 0o755, ME))
        self.own.nodes[INNER].caching = "uncached"

    async def open_mode(self, mode, kernel):
        await trio.lowlevel.checkpoint()
        if self.refusal is not None:
            raise self.refusal
        self.opened.append(mode)
        return self.other

    async def ask(self, opcode: Opcode, node: int, arguments: bytes) -> tuple[int, bytes]:
        """Send a request, and return the errno and the body of the reply."""
        self.tell(opcode, node, arguments)
        await trio.testing.wait_all_tasks_blocked(0.001)
        reply = self._end.recv(1 << 17)
        return -s.OUT_HEADER.unpack_from(reply)[1], reply[s.OUT_HEADER.size :]

    async def notification(self) -> bytes:
        await trio.lowlevel.wait_readable(self._end)
        return self._end.recv(1 << 17)

    def tell(self, opcode: Opcode, node: int, arguments: bytes) -> None:
        self._unique += 2
        length = s.IN_HEADER.size + len(arguments)
        header = s.IN_HEADER.pack(length, opcode, self._unique, node, 0, 0, 1 << 23, 0, 0)
        self._end.send(header + arguments)

    async def lookup(self, directory: int, name: bytes) -> tuple[int, int, int]:
        """Return the entry's node ID, inode number and attribute timeout in seconds."""
        number, entry = await self.ask(Opcode.LOOKUP, directory, name + b"\0")
        assert not number
        node, _, _, attributes_s, _, _, inode = struct.unpack_from("=QQQQIIQ", entry)
        return node, inode, attributes_s


@pytest.fixture
def own_mode() -> str:
    """The mode with which the mount starts."""
    return "nfs"


@pytest.fixture
async def kernel(own_mode: str) -> AsyncIterator[Kernel]:
    ours, end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    end.setblocking(False)
    kernel = Kernel(end)
    loop = Loop(Device(ours.fileno()), kernel.own.counters)
    modes = kernel.modes = DirectoryModes(
        loop.dispatcher, ours.fileno(), kernel.open_mode, kernel.clusters
    )
    caches, leases = KernelNotifier(ours.fileno(), loop.dispatcher), mode_named(own_mode).leases
    own = ServedMode(kernel.own, caches, loop.dispatcher, modes=modes, leases=leases)
    modes.add(own_mode, own)
    kernel.coherence = own.coherence
    with ours, end:
        async with trio.open_nursery() as nursery:
            loop.dispatcher.nursery = loop.dispatcher.outliving = nursery
            nursery.start_soon(loop.run)
            yield kernel
            nursery.cancel_scope.cancel()


async def test_the_oldest_inodes_are_pruned_by_their_node_ids(kernel, monkeypatch):
    monkeypatch.setattr(pruning, "KERNEL_INODES_MAX", 1)
    monkeypatch.setattr(owners, "KERNEL_INODES_STEP", 2)
    kernel.modes.by_number[0].caches.can_prune = True
    await kernel.lookup(ROOT, b"inner")
    kernel.other.put(INNER, b"newer", kernel.own.new(Kind.FILE, 0o644, ME))
    await kernel.lookup(OTHER | INNER, b"file")
    await kernel.lookup(OTHER | INNER, b"newer")
    assert await kernel.notification() == notify.prune([OTHER | FILE])


async def test_entries_have_node_ids_of_the_mode_of_their_directory(kernel):
    assert await kernel.lookup(ROOT, b"plain") == (PLAIN, PLAIN, 5)
    for _ in range(2):
        assert await kernel.lookup(ROOT, b"inner") == (OTHER | INNER, INNER, 0)
    assert kernel.opened == ["uncached"]
    kernel.other.looked_up.clear()
    assert await kernel.lookup(OTHER | INNER, b"file") == (OTHER | FILE, FILE, 5)
    assert kernel.other.looked_up == {FILE: 1}
    kernel.own.nodes[INNER].caching = "nfs"
    assert await kernel.lookup(ROOT, b"inner") == (INNER, INNER, 5)
    assert await kernel.lookup(INNER, b"file") == (FILE, FILE, 5)


async def test_a_listing_omits_the_node_id_of_an_entry_in_another_mode(kernel):
    number, opened = await kernel.ask(Opcode.OPENDIR, ROOT, bytes(8))
    (handle,) = struct.unpack_from("=Q", opened)
    asked = s.READ_IN.pack(handle, 0, 4096, 0, 0, 0)
    number, listing = await kernel.ask(Opcode.READDIRPLUS, ROOT, asked)
    assert number == 0
    found, at = {}, 0
    while at < len(listing):
        fields = s.DIRENTPLUS.unpack_from(listing, at)
        node, inode, length = fields[0], fields[-4], fields[-2]
        start = at + s.DIRENTPLUS.size
        found[listing[start : start + length]] = (node, inode)
        at = start + (length + 7 & ~7)
    assert found == {b".": (0, 1), b"..": (0, 1), b"inner": (0, INNER), b"plain": (PLAIN, PLAIN)}


async def test_a_forget_is_routed_to_the_mode_that_answered_the_lookup(kernel):
    await kernel.lookup(ROOT, b"inner")
    await kernel.lookup(OTHER | INNER, b"file")
    assert kernel.own.forgotten == {INNER: 1}, "it was not told of it in this mode"
    pairs = ((OTHER | INNER, 1), (PLAIN, 2), (OTHER | FILE, 3))
    batch = s.BATCH_FORGET_IN.pack(len(pairs)) + b"".join(s.FORGET_ONE.pack(*one) for one in pairs)
    kernel.tell(Opcode.BATCH_FORGET, 0, batch)
    kernel.tell(Opcode.FORGET, OTHER | FILE, s.FORGET_IN.pack(4))
    await trio.testing.wait_all_tasks_blocked(0.001)
    assert kernel.own.forgotten == {INNER: 1, PLAIN: 2}
    assert kernel.other.forgotten == {INNER: 1, FILE: 7}


async def test_a_mode_with_leases_tracks_what_the_kernel_caches(kernel):
    kernel.own.nodes[INNER].caching = "strict"
    await kernel.lookup(ROOT, b"inner")
    strict = kernel.modes.by_number[OTHER_MODES]
    assert strict.coherence is not None
    assert strict.coherence.cached.may_have(INNER)
    kernel.tell(Opcode.FORGET, OTHER | INNER, s.FORGET_IN.pack(1))
    await trio.testing.wait_all_tasks_blocked(0.001)
    assert not strict.coherence.cached.may_have(INNER)


@pytest.mark.parametrize("own_mode", ["strict"])
async def test_a_dentry_is_covered_by_the_lease_of_the_parent_directory(kernel, monkeypatch):
    """A revalidating thread does not hold the directory, so the reply is not cacheable unless the
    thread is tracked."""
    monkeypatch.setattr("tidefs.client.fuse.unprocessed_replies.LOOKUPS_MAX", 0)

    async def name_trust_s():
        _, entry = await kernel.ask(Opcode.LOOKUP, ROOT, b"inner\0")
        return struct.unpack_from("=QQQ", entry)[2]

    for _ in range(2):
        assert [await name_trust_s() for _ in range(3)] == [5, 0, 0]
        assert kernel.coherence.cached.has_name(ROOT, b"inner")
        assert not kernel.coherence.cached.inodes[INNER].attributes
        kernel.tell(Opcode.FORGET, OTHER | INNER, s.FORGET_IN.pack(1))
        assert await name_trust_s() == 0
        kernel.tell(Opcode.FORGET, OTHER | INNER, s.FORGET_IN.pack(3))


async def test_rename_and_link_across_modes_fail_with_exdev(kernel):
    await kernel.lookup(ROOT, b"inner")
    names = b"plain\0new\0"
    for here, there in ((ROOT, OTHER | INNER), (OTHER | INNER, ROOT)):
        renamed = await kernel.ask(Opcode.RENAME, here, s.RENAME_IN.pack(there) + names)
        linked = await kernel.ask(Opcode.LINK, here, s.LINK_IN.pack(there) + b"new\0")
        assert renamed[0] == linked[0] == errno.EXDEV
    renaming = s.RENAME_IN.pack(OTHER | INNER) + b"file\0new\0"
    assert await kernel.ask(Opcode.RENAME, OTHER | INNER, renaming) == (0, b"")
    assert (await kernel.lookup(OTHER | INNER, b"new"))[0] == OTHER | FILE


async def test_a_mode_that_cannot_be_opened_is_logged_and_retried(kernel, caplog):
    kernel.refusal = TideError(Code.IN_USE, "the folder is used by another mount")
    number, _ = await kernel.ask(Opcode.LOOKUP, ROOT, b"inner\0")
    assert number == errno.EOPNOTSUPP
    assert "mode uncached cannot be used on this mount" in caplog.text
    assert "the folder is used by another mount" in caplog.text
    kernel.refusal = None
    assert (await kernel.lookup(ROOT, b"inner"))[0] == OTHER | INNER


async def test_a_referral_beyond_the_last_mode_is_reported_and_not_followed(kernel):
    for number in range(OTHER_MODES_MAX + 1):
        name, referral = b"%d" % number, FILE + 1 + number
        kernel.own.put(ROOT, name, kernel.own.new(Kind.DIRECTORY, 0o755, ME))
        kernel.own.nodes[referral].caching = referral_mark(1)
        node = node_in(OTHER_MODES + number, ROOT) if number < OTHER_MODES_MAX else referral
        assert await kernel.lookup(ROOT, name) == (node, referral, 0)
    [error] = kernel.clusters.errors
    assert "--volume" in error.detail
    numbers = {numbering(FILE) for numbering in kernel.modes.numberings.values()}
    assert len(numbers) == OTHER_MODES_MAX
    assert all(one < 2**53 and inode_of(one) is None for one in numbers)
