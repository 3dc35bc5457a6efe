"""One offline cache and the servers' state machine, without disks or a network.

The emulator, the offline log, the planner, the sender and the state machine are the real ones. File
data is held in memory, and is small enough to be stored in inodes.
"""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import trio
from tidefs.client.coda.disconnected.emulator import Emulator
from tidefs.client.coda.disconnected.inode_numbers import InodeNumbers
from tidefs.client.coda.disconnected.local import local_in
from tidefs.client.coda.disconnected.local_parts import LocalParts
from tidefs.client.coda.disconnected.replies import TreeUpdater
from tidefs.client.coda.planner.plan import Setting
from tidefs.client.coda.reintegration.channel import Channel, Ledger
from tidefs.client.coda.reintegration.pauses import Pauses
from tidefs.client.coda.reintegration.queries import Queries
from tidefs.client.coda.reintegration.sender import Sender
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.leases import Confirm, Nodes
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.fs.round_trip import RoundTrip
from tidefs.metaserver.service.validation import for_log
from tidefs.metaserver.state.entries import LogEntry
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.read_requests import READS

ROUNDS_MAX = 200


class Killed(BaseException):
    """The mount process ends here."""


class Clock:
    def __init__(self, now_ns):
        self.now_ns = now_ns

    def wall_ns(self):
        self.now_ns += 1000
        return self.now_ns

    monotonic_ns = wall_ns


class Servers:
    """The state machine, and its only client's connection."""

    def __init__(self, pairs, session):
        self.state, self.session = State(MemoryKeyValue(pairs)), session
        self.tables, self.clock = self.state.tables, Clock(2 * 10**18)
        self.round_trip = RoundTrip
        self.batches = self.steps = 0
        self.after_batch = lambda: None
        self.kill_at = None
        """The batch at which the mount is killed, and whether that batch arrives."""

    def do(self, request, payload=b""):
        index = self.state.totals.applied_index + 1
        fields = unpack(pack(to_wire(for_log(request))))
        entry = LogEntry(
            index, 1, self.clock.wall_ns(), self.session, 0, index, request.METHOD, fields, payload
        )
        reply, _ = self.state.apply(entry)
        if isinstance(reply, TideError):
            raise reply
        if isinstance(request, Reintegrate):
            self.after_batch()
        return reply

    def read(self, inode):
        return self.tables.inline.get(inode)

    def write(self, inode, data, *, is_append):
        self.do(meta.Publish(inode, 0, len(data), None, 0), data)

    async def call(self, request, payload=()):
        if isinstance(request, Confirm):
            return Nodes(
                [one.attributes() for one in map(self.tables.inodes.get, request.inodes) if one]
            )
        if not isinstance(request, meta.Change):
            return READS[type(request)](self.state, request)[0]
        if isinstance(request, Reintegrate) and request.changes:
            self.batches += 1
            self.steps += len(request.changes)
            if self.kill_at and self.kill_at[0] == self.batches:
                if self.kill_at[1]:
                    self.do(request, b"".join(payload))
                raise Killed
        return self.do(request, b"".join(payload))


class Journal(MemoryKeyValue):
    def commit(self):
        pass

    def reserve(self, *, accepted=False):
        pass

    async def sync(self):
        self.synced = dict(self._items)


class Copy:
    """A closed container."""

    changed = is_append = False
    openings = checksum = 0
    mtime_ns = None
    write_lock = trio.Lock()

    def __init__(self, inode, version, content):
        self.inode, self.version, self.content, self.size = inode, version, content, len(content)
        self.data = SimpleNamespace(end=self.size, bytes=self.size)

    async def sync(self):
        pass


class Cache:
    """An offline mount. It also stands for its containers and its uploads."""

    def __init__(self, servers, pairs):
        self.servers, self.clock = servers, Clock(servers.clock.now_ns + 10**9)
        self.containers = self.mount_session = self
        self.arrivals = SimpleNamespace(refused=lambda numbers, detail: None)
        self.quarantine, self.quarantined = SimpleNamespace(add=self._quarantine), []
        self.ancestors = None
        self.plans, self.before_send = 0, lambda: None
        self._open(pairs)
        self.copies = {
            one.number: Copy(one.number, one.data_version, servers.read(one.number))
            for _, (*_, one) in walk(self.tables)
            if one.kind is Kind.FILE
        }
        self.newest = self.copies.get

    def _open(self, pairs):
        journal = Journal(pairs)
        self.local = local_in(journal)
        self.tables, self.numbers = self.local.tree.tables, InodeNumbers(journal)
        self._emulator = Emulator(
            journal, self.local.parts, self.clock, None, lambda _: None, lambda _: None
        )
        self.do = self._emulator.answer

    def restart(self):
        """Retain only the journal and the containers."""
        self._open(dict(self.local.journal.scan(b"")))

    def read(self, inode):
        return self.copies[inode].content if inode in self.copies else b""

    def write(self, inode, data, *, is_append):
        stored = self._emulator.store(inode, len(data), len(data), None, is_append=is_append)
        self.copies[inode] = Copy(inode, stored.attributes.data_version, data)

    async def reintegrate(self, on_pause):
        """Send the whole log, with a restart after a kill."""
        try:
            await self._send(on_pause)
        except Killed:
            self._open(self.local.journal.synced)
            await self._send(on_pause)

    async def _send(self, on_pause):
        local, queries, pauses = self.local, Queries(self.servers), Pauses(self.local)
        channel = Channel(
            queries, local, Ledger(queries, local, self, self, self.corrected), trio.Lock()
        )
        core = SimpleNamespace(meta=self.servers, clock=self.clock, files={}, metadata=self)
        setting = Setting("host", self.numbers, self.newest)
        sender = Sender(core, local, setting, self, channel, self, pauses, None)
        for _ in range(ROUNDS_MAX):
            await channel.recover()
            if not local.log:
                return
            if not await sender.send(lambda number, change: True):
                assert pauses.causes.description, "the sender is stuck"
                on_pause()
                pauses.causes.resume()
        raise AssertionError("the sender does not terminate")

    async def fetch(self, inode):
        """The sender fails to get the append lock, so only its guards protect a merge."""
        raise TideError(Code.WOULD_BLOCK)

    # --- Uploads

    @asynccontextmanager
    async def prepared(self, plan, remote):
        def data(step):
            theirs = b"" if step.appended_from is None else self.servers.read(step.request.inode)
            return theirs + self.read(step.source)[step.appended_from :]

        uploads = {one.request.inode: (one.request, data(one)) for one in plan.steps if one.source}
        self.plans += 1
        self.before_send()
        yield uploads

    async def read_remote(self, remote, start):
        return self.servers.read(remote.inode)[start:]

    async def read_local(self, inode, start, end):
        return self.read(inode)[start:end]

    async def starts_alike(self, remote, inode, length):
        return self.servers.read(remote.inode)[:length] == self.read(inode)[:length]

    # --- Containers

    def settle(self, copy, version, checksum):
        copy.version = version

    def _quarantine(self, copy):
        self.quarantined.append(self.copies.pop(copy.inode).content)
        return f"aside/{len(self.quarantined) - 1}"

    def corrected(self, anything):
        pass

    review = uncompared = rejects = corrected


def walk(tables, path="", chain=None):
    """Yield each path with its inodes, from the root on."""
    chain = chain or (tables.inodes.get(ROOT),)
    for entry in list(tables.names.listing(chain[-1].number, 0)):
        below = f"{path}{entry.name.decode()}", (*chain, tables.inodes.get(entry.inode))
        yield below
        if below[1][-1].kind is Kind.DIRECTORY:
            yield from walk(tables, f"{below[0]}/", below[1])


def hoarded(servers):
    """The journal of a cache that has the whole tree."""
    journal = Journal()
    refresh(LocalParts(journal, tuple), servers)
    return dict(journal.scan(b""))


def refresh(parts, servers):
    """Let a cache learn the listings of all directories."""
    replies = TreeUpdater(parts)
    for inode in (
        ROOT,
        *(one.number for _, (*_, one) in walk(servers.tables) if one.kind is Kind.DIRECTORY),
    ):
        replies.learn(meta.ReadDirectory(inode, 0, 100), servers.state.listing(inode, 0, 100))
