"""Keeps the commits of both sides reachable when a side has packed its Git references.

A loose reference needs no special handling: its conflict copy is a valid reference. But `git gc`
moves references into the file ``packed-refs``, and a loose file of the same name hides the packed
entry (gitrepository-layout(5)). So the two sides may change one reference in different files, and
Git ignores a conflict copy of ``packed-refs``. Before the first reference is sent, each reference
at risk is unpacked to a loose file, which changes nothing for Git.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import count

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.limits import MIB
from ....fs.messages.meta import Create, CreateUnnamed, Link, MakeDirectory, Publish, Unlink
from ...vfs.core import Core
from ...wholefile import durability
from ...wholefile.container import checksum_of_all, exactly
from ...wholefile.store import Containers
from ..disconnected.conflicts import Conflict, RemoteEntry
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.git_directory import PACKED, REFS, Name, git_directory_of, parse_packed
from ..disconnected.local import Local
from ..disconnected.records import LoggedChange, Origin, entries_of, request_of
from ..disconnected.servers import DisconnectableServers
from ..disconnected.tree import path_of
from ..planner.draft import is_unchanged
from ..planner.placement import CHANGED_TOO, conflict_name_at
from ..planner.units import LocalState
from .channel import Ledger
from .owners import create_inode
from .queries import UNREACHABLE, Queries

READ_MAX_BYTES = 16 * MIB
"""About 200,000 references."""


class GitReferences:
    """Protects each repository once in a session."""

    def __init__(
        self,
        core: Core,
        servers: DisconnectableServers,
        containers: Containers,
        local: Local,
        ledger: Ledger,
        host: str,
    ) -> None:
        self._ledger = ledger
        self._core = core
        self._servers, self._numbers = servers, servers.numbers
        self._containers = containers
        self._log, self._tree = local.log, local.tree
        self._local = local
        self._host = host
        self._time_ns = 0
        self._remote = Queries(core.meta)
        self._protected: set[int] = set()
        self._found: dict[int, tuple[int, list[bytes]] | None] = {}
        """The result of ``git_directory_of``, by directory."""

    def at_risk(self, change: LoggedChange) -> int:
        """The unprotected Git directory whose references a change affects; 0: none."""
        for directory, name in entries_of(request_of(change)):
            if directory not in self._found:
                self._found[directory] = git_directory_of(self._tree, directory)
            git, names = self._found[directory] or (0, [])
            is_new = git not in self._protected and not self._numbers.is_local_only(git)
            if git and is_new and [*names, name][0] in (REFS, PACKED):
                return git
        return 0

    async def protect(self, git: int, time_ns: int) -> None:
        """Protect the references of a repository, which were changed locally at ``time_ns``."""
        self._time_ns = time_ns
        try:
            await self._protect(git)
        except TideError as error:
            if error.code in UNREACHABLE:
                raise
            detail = f"the references of both sides could not be compared ({error}): check them"
            if not error.is_volume_gone:  # or the planner lists all changes
                self._local.conflicts.add(self._conflict(git, (PACKED,), detail))
        self._protected.add(git)

    async def _protect(self, git: int) -> None:
        dentry = git, PACKED
        old, remote = (
            self._log.inode_before(dentry),
            await self._lookup(git, (PACKED,)),
        )
        they_packed = not self._is_unchanged(old, remote)
        we_packed = bool(self._log.trails.at(dentry))
        if not (they_packed or we_packed):
            return
        ours = parse_packed(await self._read_ours(self._tree.find(*dentry) or 0))
        base = parse_packed(await self._read_base(old)) if we_packed else dict(ours)
        theirs = parse_packed(await self._read_theirs(remote))
        loose = dict(self._loose(self._tree.find(git, REFS) or 0, (REFS,)))
        changed = {name for name, value in ours.items() if base.get(name) != value}
        changed |= {name for name, inode in loose.items() if self._log.touches(inode)}
        for name in sorted(changed):
            inode, old = loose.get(name, 0), self._inode_before(git, name)
            value = await self._read_ours(inode) if inode else ours[name]
            before = await self._read_base(old) if old else base.get(name)
            their_file = await self._lookup(git, name)
            their_value = await self._read_theirs(their_file) if their_file else theirs.get(name)
            is_same_file = self._is_unchanged(old, their_file)
            is_untouched = is_same_file and bool(old or not they_packed)
            is_theirs_new = not is_untouched and their_value not in (None, value, before)
            if is_theirs_new and their_file is None and their_value is not None:
                await self._create_theirs(git, name, their_value)
            if inode:
                continue  # the rules for files apply
            if is_theirs_new or (their_file is not None and not is_same_file):
                self._keep_their_file(old)
            if value not in (before, their_value) and (is_theirs_new or they_packed):
                await self._create_ours(
                    git, name, value, {*theirs, *ours}, is_conflict=is_theirs_new
                )

    def _keep_their_file(self, inode: int) -> None:
        """Withdraw the removal of a reference that Git has only packed locally: it is not a
        conflict."""
        for number in list(self._log.trails.of(inode).own):
            change = self._log.change(number)
            request = request_of(change)
            if isinstance(request, Unlink):
                self._tree.mark_incomplete(request.parent)
                self._ledger.settle(self._log.done(number, change))

    # --- local side

    def _loose(self, directory: int, path: Name) -> list[tuple[Name, int]]:
        """The files below a directory."""
        found = []
        for name, inode in self._tree.names(directory):
            known = self._tree.inode(inode)
            if known is not None and known.kind is Kind.DIRECTORY:
                found += self._loose(inode, (*path, name))
            elif known is not None and known.kind is Kind.FILE and not name.endswith(b".lock"):
                found.append(((*path, name), inode))
        return found

    def _inode_before(self, directory: int, name: Name) -> int:
        for part in name:
            directory = self._log.inode_before((directory, part))
        return directory

    async def _read_ours(self, inode: int) -> bytes:
        container = self._containers.newest(inode)
        if container is None:
            return b""
        self._containers.enter(container)
        try:
            return bytes(await exactly(container, 0, min(container.size, READ_MAX_BYTES)))
        finally:
            self._containers.leave(container)

    async def _read_base(self, inode: int) -> bytes:
        """The contents of a file before the local change; empty if they are not stored."""
        base, ancestors = self._log.base(inode), self._containers.ancestors
        if base is None or ancestors is None:
            return b""
        await durability.ancestor(self._containers, inode, base.attributes)
        return await ancestors.read(inode, base.attributes.data_version)

    async def _create_ours(
        self, git: int, name: Name, value: bytes, packed: Collection[Name], *, is_conflict: bool
    ) -> None:
        """Create a reference at the end of the log, after the objects that it needs. ``packed``:
        the packed references of both sides."""
        like, directory = self._tree.tables.inodes.require(git), git
        owner = like.uid, like.gid
        for part in name[:-1]:
            found = self._tree.find(directory, part)
            if not found:
                reply = await self._servers.call(MakeDirectory(directory, part, like.mode, *owner))
                found = reply.attributes.inode
            directory = found
        last = name[-1]
        for attempt in count(1) if is_conflict else ():
            last = conflict_name_at(
                self._tree, (directory, name[-1]), self._host, self._time_ns, attempt
            )
            inode = self._tree.find(directory, last)
            if inode and await self._read_ours(inode) == value:
                return  # an interrupted reintegration has created it
            is_packed = (*name[:-1], last) in packed
            if not (inode or is_packed or await self._lookup(git, (*name[:-1], last))):
                break
        create = Create(directory, last, Kind.FILE, like.mode & 0o666, *owner, 0, True, False)
        made = (await self._servers.call(create)).attributes
        container = self._containers.make(made.inode, made.data_version)
        try:
            container.put(0, [value])
            origin = Origin(made.data_version, 0)
            stored = self._servers.log_writer.store(
                made.inode, len(value), len(value), None, origin
            )
            assert stored is not None, "the log is not empty"
            self._containers.settle(
                container, stored.attributes.data_version, checksum_of_all(value)
            )
            self._containers.prefer(container)
        finally:
            self._containers.leave(container)
        self._servers.mount_session.corrected([directory])
        if is_conflict:
            ours = self._conflict(git, (*name[:-1], last), "")
            conflict = replace(
                self._conflict(git, name, CHANGED_TOO),
                ours=ours.path,
                our_entry=ours.entry,
                their_version=await self._lookup(git, name),
                is_pending=True,
            )
            self._local.conflicts.add(conflict)

    def _conflict(self, git: int, name: Name, detail: str) -> Conflict:
        entry = RemoteEntry(self._numbers.to_remote(git), b"/".join(name))
        path = path_of(self._tree, (git, entry.name))
        return Conflict(ConflictKind.UPDATE_UPDATE, path, "", detail, self._time_ns, entry=entry)

    # --- remote side

    def _is_unchanged(self, inode: int, now: Attributes | None) -> bool:
        """Whether ``now`` is this inode with the contents of its base; 0 matches None."""
        if now is None or now.inode != self._numbers.to_remote(inode):
            return not inode and now is None
        return is_unchanged(LocalState(self._local), self._containers.newest(inode), inode, now)

    async def _lookup(self, git: int, name: Name) -> Attributes | None:
        found = await self._remote.lookup(self._numbers.to_remote(git), name[0])
        for part in name[1:]:
            found = found and await self._remote.lookup(found.inode, part)
        return found

    async def _read_theirs(self, remote: Attributes | None) -> bytes:
        if remote is None or remote.kind is not Kind.FILE or not remote.size:
            return b""
        file = self._core.files.get(remote)
        return b"".join(await self._core.reader.fetch(file, 0, min(remote.size, READ_MAX_BYTES)))

    async def _create_theirs(self, git: int, name: Name, value: bytes) -> None:
        """Create a loose file for a packed remote reference."""
        like, meta = self._tree.tables.inodes.require(git), self._core.meta
        directory, owner = self._numbers.to_remote(git), (like.uid, like.gid)
        for part in name[:-1]:
            found = await self._remote.lookup(directory, part)
            if found is None:
                found = (
                    await create_inode(meta, MakeDirectory(directory, part, like.mode, *owner))
                ).attributes
            directory = found.inode
        request = CreateUnnamed(directory, like.mode & 0o666, *owner, 0, linkable=True)
        made = (await create_inode(meta, request)).attributes
        file = self._core.open_files.open_created(made)
        try:
            await meta.call(Publish(made.inode, 0, len(value), None, 0), [value])
            await meta.call(Link(made.inode, directory, name[-1]))
        except TideError as error:
            if error.code is not Code.EXISTS:  # else Git has just created it
                raise
        finally:
            self._core.open_files.released(file)
