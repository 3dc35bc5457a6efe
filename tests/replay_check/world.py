"""Runs one case on two real mounts and the real state machine, and records what the servers show.

The local mount is cut off, makes its calls, and loses its session. The remote mount makes its
calls. Then the local mount returns.
"""

import os
from contextlib import suppress
from copy import deepcopy
from functools import cache
from itertools import groupby
from typing import NamedTuple

import trio
from msgspec.structs import replace
from tidefs.client.modes import MODES
from tidefs.client.salvage.changes import Outcome
from tidefs.client.salvage.store import SalvageStore, StoredSalvage
from tidefs.client.vfs.interface import Caller, LockRange, NewAttributes
from tidefs.client.wholefile.cache_dir import LOST_PREFIX
from tidefs.fs import acl, ids
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import INLINE_MAX_BYTES, LOCK_END, PARKED_RETRY_MS
from tidefs.fs.messages import meta
from tidefs.fs.messages.leases import Claim
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.fs.ports import Ports
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.tests.client.conftest import FakeCluster, FakeMeta, TrioClock, settled, vfs_on
from tidefs.tests.client.fake_chunks import FakeChunks
from tidefs.tests.readers import OWN_GROUP, Access
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

from . import local_disk
from .cases import FULL_CLUSTER, FULL_SALVAGE, LATE_REMOTE, LOST_REPLY
from .local_disk import (
    APPENDS,
    BYSTANDER,
    LONG,
    TREE,
    WORD,
    Data,
    Mode,
    Name,
    bytes_of,
    tokens_of,
)

CALLER = Caller(1000, OWN_GROUP, 7, 0)
HOLDER = 2_000
SYNC_S, MOMENT_S = 0.01, 0.1
"""A sync of the salvage store takes time, and requests take none."""
GARBAGE = "garbage"
INTERRUPTIBLE = (Reintegrate, Claim, meta.Create, meta.Lookup, meta.GetContent, meta.GetAttributes)

assert LONG * WORD > INLINE_MAX_BYTES


class NotBufferedError(Exception):
    """A local call waits for the servers."""


class Moment(NamedTuple):
    """The servers' tree after a change by either side. ``revised``: the inodes whose attributes or
    names the remote side has changed. ``saved``: the tokens that salvage has synced."""

    is_local: bool
    tree: dict
    revised: frozenset = frozenset()
    saved: frozenset = frozenset()


class Report(NamedTuple):
    """What the local mount has given to salvage."""

    outcome: object
    inode: object
    name: Name | None
    tokens: tuple


class Run(NamedTuple):
    """``returned``: the first moment after the outage. ``seen``: the final tree of the local mount.
    ``salvaged``: the tokens on its disk. ``requests``: how many requests the replay has taken.
    ``contested``: the directories that are listed for their lock files, and not in ``reports``."""

    moments: list
    returned: int
    reports: list
    seen: dict
    salvaged: set
    fsck: list
    requests: int
    contested: list


@cache
def tokens_in(data):
    """The tokens of some data. What is no whole token counts as GARBAGE."""
    found = []
    for word, run in groupby(data[at : at + WORD] for at in range(0, len(data), WORD)):
        count, rest = divmod(len(list(run)), LONG if word[-2:-1] == b"L" else 1)
        is_token = word[-3:-2] == b":" and len(word) == WORD and not rest
        found += [word[:-1].decode()] * count if is_token else [GARBAGE]
    return tuple(found)


class Servers(FakeMeta):
    """The metaservers as the local mount reaches them."""

    def __init__(self, world):
        super().__init__(world.cluster, leased=True)
        self._world = world

    async def exchange(self, request, payload=(), *, session=None):
        world = self._world
        await world.is_linked.wait()
        if self.unsent.precedes(request):
            await self.unsent.flush_before(request)
        loses_reply = await world.before_request(request)
        reply = await super().exchange(request, payload, session=session)
        if loses_reply:
            await world.outage()
            raise TideError(Code.SESSION_EXPIRED, "the reply is lost")
        return reply

    def answer(self, request, payload):
        if not isinstance(request, meta.Change):
            return super().answer(request, payload)
        self._world.note_remote()
        answer = super().answer(request, payload)
        if isinstance(request, Reintegrate | meta.Create | meta.Commit):
            self._world.note_local()
        return answer


class Chunkservers(FakeChunks):
    """The chunkservers as the local mount reaches them."""

    def __init__(self, world):
        super().__init__(world.cluster)
        self._world = world

    async def write(self, *arguments, **named):
        await self._world.is_linked.wait()
        if self._world.is_full:
            raise TideError(Code.NO_SPACE)
        self._world.note_remote()
        await super().write(*arguments, **named)
        self._world.note_local()


class Salvage(StoredSalvage):
    """The real store. It also lists what it receives, and what it has synced."""

    def __init__(self, disk, tasks):
        ports = Ports(TrioClock(), SimulatedRandomness("salvage"), disk, None)
        super().__init__(SalvageStore(ports, lambda: "/"), tasks)
        self.changes, self._saved, self._seen = [], set(), 0

    def add(self, change):
        self.saved()
        self.changes.append(change)
        super().add(change)

    def saved(self):
        if not (self._store.is_saving or self.unsaved_writes):
            self._saved.update(*map(_tokens_of_change, self.changes[self._seen :]))
            self._seen = len(self.changes)
        return frozenset(self._saved)


def _tokens_of_change(change):
    return tokens_in(b"".join(data for _, data in change.pieces))


class World:
    """The cluster and the mounts of one case."""

    def __init__(self, case, nursery, cluster, names):
        self.cluster = cluster
        self.is_linked, self.is_full = trio.Event(), False
        self.is_linked.set()
        self._case, self._nursery = case, nursery
        self._disk = CrashDisk(SimulatedRandomness("disk"), latency_s=SYNC_S)
        self._salvage = Salvage(self._disk, nursery)
        self._meta, clock = Servers(self), TrioClock()
        local = self._meta, Chunkservers(self), clock, MODES["strict"], nursery
        self._local = vfs_on(*local, salvage=self._salvage, host="here")
        self._remote = _remote_mount(cluster, nursery)
        nursery.start_soon(self._local.core.write_back.run)
        self._names = dict(names)
        """By inode number, the identities of `local_disk.py`."""
        self._moments, self._revisions = [], {}
        self._remote_calls = list(enumerate(case.remote))
        self._is_remote_busy = False
        self._requests, self._last_request, self._returned = None, None, 0

    async def run(self):
        case, write_back = self._case, self._local.core.write_back
        await self._prepare()
        self.is_linked = trio.Event()
        with trio.move_on_after(MOMENT_S) as waiting:
            for at, call in enumerate((*case.local, *BYSTANDER)):
                inode = await _make(self._local, call, f"L{at}", is_locked=at in case.locked)
                self._names.setdefault(inode, f"L{at}")
        if waiting.cancelled_caught:
            raise NotBufferedError
        self.is_full = case.full == FULL_CLUSTER
        if case.full == FULL_SALVAGE:
            self._disk.capacity_bytes = 0
        if case.interruption == LOST_REPLY and not case.at:
            self._requests = -1
            self.is_linked.set()
        else:
            await self.outage()
        with trio.fail_after(60):
            await write_back.flush()
            await trio.sleep(2 * MOMENT_S)
            await self._make_remote_calls(keeps=0)
            self.is_full = False
            if self._local.core.changes.parked:
                await trio.sleep(2 * PARKED_RETRY_MS / 1000)
            assert not self._local.core.changes.parked, "data waits although there is space"
            await self._salvage.wait_saved()
        return await self._outcome()

    async def _prepare(self):
        """Give the local mount write leases on the whole tree."""
        vfs = self._local
        await _tree_of(vfs, self._names)
        await vfs.core.write_leases._acquire_uncontended(list(self._names))
        vfs.core.write_back.lease_granted()
        await trio.sleep(MOMENT_S)
        if self._case.locked:
            opened = await settled(vfs.open((await _look(vfs, "z/lock")).inode, os.O_RDWR))
            lock = LockRange(True, 0, LOCK_END, HOLDER)
            await settled(vfs.setlk(opened.handle, HOLDER, lock, wait=False, flock=False))
        self._moments.append(Moment(False, self._tree()[0]))

    async def outage(self):
        """End the local mount's session with its locks, and let the remote mount work."""
        if self.is_linked.is_set():
            self.is_linked = trio.Event()
        self._meta.expire_session()
        for holders in self.cluster.leases.values():
            holders.pop(self._meta, None)
        await self._make_remote_calls(keeps=self._case.interruption == LATE_REMOTE)
        self._returned = self._returned or len(self._moments)
        self._requests = self._requests or 0
        self._meta.lose_session()
        self.is_linked.set()

    async def before_request(self, request):
        """Interrupt the replay if this is the chosen request. Returns whether its reply is lost."""
        case = self._case
        if self._requests is None or not isinstance(request, INTERRUPTIBLE):
            return False
        last, self._last_request = self._last_request, type(request)
        is_of_round = last is self._last_request is meta.GetAttributes  # they are sent together
        if is_of_round or not (isinstance(request, Reintegrate) or case.interruption != LOST_REPLY):
            return False
        self._requests += 1
        if case.interruption == LATE_REMOTE and self._requests == case.at:
            self._nursery.start_soon(self._make_remote_calls, 0)
            await trio.sleep(MOMENT_S)  # the call may wait for a lease of the replay
        return case.interruption == LOST_REPLY and self._requests == case.at

    async def _make_remote_calls(self, keeps):
        """All but the last ``keeps`` calls. A late call may find that it is impossible."""
        while len(self._remote_calls) > keeps:
            at, call = self._remote_calls.pop(0)
            self._is_remote_busy = True
            with suppress(TideError, local_disk.ImpossibleError):
                local_disk.step(self._moments[-1].tree, call, "")
                await _make(self._remote, call, f"R{at}")
            self.note_remote()
            self._is_remote_busy = False

    # --- observations

    def note_remote(self):
        if self._is_remote_busy and self._moments:
            self._moments.append(Moment(False, *self._tree()))

    def note_local(self):
        self._moments.append(Moment(True, self._tree()[0], saved=self._salvage.saved()))

    def _tree(self):
        """The servers' tree, and the inodes that were revised since the last call."""
        tree, revised, directories = {}, set(), [ids.ROOT]
        for directory in directories:  # the list grows
            for entry in self.cluster.state.listing(directory, 0, 100).entries:
                found = entry.attributes
                is_file = found.kind is Kind.FILE
                data = self.cluster.content(found.inode) if is_file else None
                entries = dict(self.cluster.state.tables.xattrs.of(found.inode)).get(acl.ACCESS)
                _enter(tree, self._names, directory, entry, data, entries)
                directories += [] if is_file else [found.inode]
                revision = found.change - found.data_version
                if self._revisions.setdefault(found.inode, revision) != revision:
                    self._revisions[found.inode] = revision
                    revised.add(self._names.get(found.inode, found.inode))
        return tree, frozenset(revised)

    async def _outcome(self):
        names, directory, saved = self._names, os.path.dirname(LOST_PREFIX), b""
        for name in self._disk.names(directory) if self._disk.exists(directory) else ():
            file = self._disk.open(f"{directory}/{name}")
            saved += await file.read(0, file.size())
        reports, contested = [], []
        for change in self._salvage.changes:
            parent, name = change.entry or (0, b"")
            entry = Name(names.get(parent, parent), name.decode()) if name else None
            inode = names.get(change.inode, change.inode)
            if change.outcome is Outcome.CONTESTED:
                contested.append(inode)
            else:
                reports.append(Report(change.outcome, inode, entry, _tokens_of_change(change)))
        salvaged = {one for report in reports for one in report.tokens if bytes_of([one]) in saved}
        self._moments.append(Moment(True, self._tree()[0], saved=self._salvage.saved()))
        requests, self._requests = self._requests, None
        seen, fsck = await _tree_of(self._local, names), check(self.cluster.state)
        return Run(
            self._moments, self._returned, reports, seen, salvaged, fsck, requests, contested
        )


def _remote_mount(cluster, nursery):
    servers = FakeMeta(cluster), FakeChunks(cluster)
    return vfs_on(*servers, TrioClock(), MODES["uncached"], nursery, write_back=False)


_TEMPLATES = []


async def _initial(nursery):
    """A new cluster with the initial tree, and the identities of its inodes. The tree is built
    once, because a copy is much faster."""
    if not _TEMPLATES:
        cluster, names = FakeCluster(), {ids.ROOT: local_disk.ROOT}
        vfs = _remote_mount(cluster, nursery)
        for call in TREE:
            names[await _make(vfs, call, call.split()[1])] = call.split()[1]
        for chunk in cluster.chunks.values():
            chunk.receipts.clear()
        _TEMPLATES.append((dict(cluster.state.tables.kv.scan(b"")), cluster, names))
    (items, template, names), cluster = _TEMPLATES[0], FakeCluster()
    cluster.weather.slowest_s = 0
    cluster.state, cluster.chunks = State(MemoryKeyValue(items)), deepcopy(template.chunks)
    cluster.sessions, cluster.version = template.sessions, template.version
    return cluster, names


async def run(case):
    """Raises NotBufferedError."""
    async with trio.open_nursery() as nursery:
        try:
            outcome = await World(case, nursery, *await _initial(nursery)).run()
        except NotBufferedError:
            outcome = None
        nursery.cancel_scope.cancel()
    if outcome is None:
        raise NotBufferedError
    return outcome


def _enter(tree, names, directory, entry, data, encoded_acl):
    inode = names.get(entry.attributes.inode, entry.attributes.inode)
    tree[Name(names.get(directory, directory), entry.name.decode())] = inode
    tree[Mode(inode)] = Access.of(entry.attributes.mode, entry.attributes.gid, encoded_acl)
    if data is not None:
        tree[Data(inode)] = tokens_in(data)


# --- system calls


async def _look(vfs, path):
    found = (await settled(vfs.getattr(ids.ROOT, None))).attributes
    for name in filter(None, path.encode().split(b"/")):
        found = (await settled(vfs.lookup(found.inode, name))).attributes
    return found


async def _entry(vfs, path):
    parent, _, name = path.rpartition("/")
    return (await _look(vfs, parent)).inode, name.encode()


async def _tree_of(vfs, names):
    tree, directories = {}, [ids.ROOT]
    for directory in directories:  # the list grows
        handle, entries = (await settled(vfs.opendir(directory))).handle, []
        while more := await settled(vfs.readdir(handle, entries[-1].cookie if entries else 0)):
            entries += [entry for entry, _ in more]
        vfs.releasedir(handle)
        for entry in entries:
            found, data = (await settled(vfs.lookup(directory, entry.name))).attributes, None
            if found.kind is Kind.FILE:
                handle = (await settled(vfs.open(found.inode, os.O_RDONLY))).handle
                data = bytes(await settled(vfs.read(handle, 0, 1 << 20)))
                await settled(vfs.release(handle))
            else:
                directories.append(found.inode)
            entries = await _acl_of(vfs, found)
            _enter(tree, names, directory, replace(entry, attributes=found), data, entries)
    return tree


async def _acl_of(vfs, found):
    return await settled(vfs.getxattr(found.inode, acl.ACCESS)) if found.has_xattrs else None


async def _make(vfs, call, author, *, is_locked=False):
    """Make a call, and return the inode of its first path. ``is_locked``: by the lock's holder."""

    async def change(inode, method, *arguments):
        """Bind a request to the locks of its process, as `client/fuse/fencing.py` does."""
        if not is_locked:
            return await settled(method(*arguments))
        processes, fail = vfs.locking_processes, lambda: None
        processes.begin_call(processes.by_pid[HOLDER], inode, fail)
        try:
            return await settled(method(*arguments))
        finally:
            processes.end_call(processes.by_pid[HOLDER], fail)

    verb, path, argument = [*call.split(), ""][:3]
    parent, name = await _entry(vfs, path)
    inode = 0
    with suppress(TideError):
        inode = (await _look(vfs, path)).inode
    if verb == "mkdir":
        made = await change(parent, vfs.mkdir, parent, name, int(argument, 8), CALLER)
        return made.attributes.inode
    if verb in ("rm", "rmdir"):
        await change(parent, vfs.unlink if verb == "rm" else vfs.rmdir, parent, name)
    elif verb == "mv":
        await change(parent, vfs.rename, parent, name, *await _entry(vfs, argument), 0)
    elif verb == "ln":
        target = await _entry(vfs, argument)
        await change(target[0], vfs.link, inode, *target)
    elif verb == "acl":
        found = await _look(vfs, path)
        wider = Access.of(found.mode, found.gid, await _acl_of(vfs, found)).with_guest()
        await change(inode, vfs.setxattr, inode, acl.ACCESS, wider.encoded_acl(), 0)
    elif verb in ("chmod", "chgrp"):
        new = {"mode": int(argument, 8)} if verb == "chmod" else {"gid": int(argument)}
        await change(inode, vfs.setattr, inode, NewAttributes(**new), None)
    else:
        flags = os.O_WRONLY | (os.O_APPEND if verb in APPENDS else 0)
        if not inode:
            flags |= os.O_CREAT
            made, opened = await change(parent, vfs.create, parent, name, 0o644, flags, CALLER)
            inode = made.attributes.inode
        else:
            flags |= os.O_TRUNC if verb in ("write", "fill", "empty") else 0
            opened = await change(inode, vfs.open, inode, flags)
        try:
            if data := bytes_of(tokens_of(verb, author)):
                is_split = verb == "write" and author.startswith("L")  # the log merges the pieces
                for start, end in ((0, 1), (1, None)) if is_split else ((0, None),):
                    await change(inode, vfs.write, opened.handle, start, data[start:end])
            await settled(vfs.flush(opened.handle))
        finally:
            await settled(vfs.release(opened.handle))
    return inode
