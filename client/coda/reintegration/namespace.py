"""Maps local entries to remote ones, chooses conflict names, and records conflicts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from datetime import UTC, datetime
from itertools import count
from typing import NamedTuple

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind, was_only_invalidated
from ....fs.errors import Code, TideError
from ....fs.ids import ROOT
from ....fs.messages.meta import MakeDirectory
from ...servers.interface import MetaServers
from ..disconnected.conflicts import Action, Conflict, Conflicts, Redo, RemoteEntry
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.git_directory import git_directory_of
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.offline_log import OfflineLog
from ..disconnected.records import Extent, NewFile
from ..disconnected.tree import DEPTH_MAX, Tree
from .attributes import may_still_write, with_base_data
from .conflict_names import conflict_name
from .owners import create_inode
from .remote import Remote

NOWHERE = 0
"""Stands for an unknown directory."""
RECREATED = "another client removed this directory; it was recreated for the local changes in it"
_FINAL = frozenset({Code.OVER_QUOTA, Code.ACCESS_DENIED, Code.NOT_PERMITTED})
"""The refusals after which a change is not retried."""


class Created(NamedTuple):
    """The remote inode for a local entry, under its own ``name`` or a conflict name. ``is_new``: it
    was just created. ``theirs``: the inode under the original name, if a conflict name was
    needed."""

    attributes: Attributes
    name: bytes
    is_new: bool
    theirs: Attributes | None = None


IsSame = Callable[[Attributes], Awaitable[bool]]
"""Whether an existing remote inode is equivalent to the one to be created."""


class RemoteNamespace:
    """Finds and creates remote entries, and writes the conflict list. ``now_ns``: the time of the
    change that is being applied."""

    def __init__(
        self,
        meta: MetaServers,
        remote: Remote,
        tree: Tree,
        log: OfflineLog,
        numbers: InodeNumbers,
        conflicts: Conflicts,
        host: str,
        commit: Callable[[], None],
    ) -> None:
        """``commit`` writes the conflict list to the disk."""
        self.now_ns = 0
        self._meta = meta
        self._remote = remote
        self._tree = tree
        self._log = log
        self._numbers = numbers
        self._conflicts = conflicts
        self._host = host
        self._commit = commit
        self._refused: dict[int, tuple[int, bytes]] = {}

    # --- the conflict list

    def report(
        self,
        kind: ConflictKind,
        dentry: tuple[int, bytes],
        detail: str,
        *,
        theirs: Attributes | None = None,
        ours: Created | None = None,
        logged: bytes = b"",
        kept: str = "",
        base: str = "",
        companions: Iterable[bytes] = (),
        redo: Redo | None = None,
    ) -> None:
        """Record a conflict. ``entry``: the local number of the directory, and the name.

        ``theirs``: the remote version; by default ``ours.theirs``. ``ours``: the local version as
        stored on the servers, in the same directory. Both have remote inode numbers. ``logged``:
        instead of ``ours``, the name that a logged change will give the local version. ``kept``:
        that version in the cache directory; see ``report_quarantined``. For the rest see
        ``Conflict``. The versions of ``logged`` and ``companions`` are recorded when the log is
        empty.
        """
        name, suffixes = logged if ours is None else ours.name, list(companions)
        copy = (dentry[0], name) if name else None
        theirs = theirs or (ours.theirs if ours else None)
        has_own_work = kind != ConflictKind.REFUSED and self._is_own_work(theirs, dentry)
        if has_own_work:
            detail += "; the remote file was written on this machine under another name"
        conflict = Conflict(
            *(kind, self.path(*dentry), kept if copy is None else self.path(*copy), detail),
            time_ns=self.now_ns,
            base=base,
            entry=self.to_remote(dentry),
            their_version=theirs,
            our_entry=None if copy is None else self.to_remote(copy),
            our_version=None if ours is None else ours.attributes,
            companions=suffixes,
            redo=redo,
            is_pending=bool(name or suffixes),
            has_own_work=has_own_work,
        )
        self._conflicts.add(conflict)

    def _is_own_work(self, theirs: Attributes | None, dentry: tuple[int, bytes]) -> bool:
        """Whether another client has moved to this entry a file that this mount wrote elsewhere."""
        if theirs is None or theirs.kind is not Kind.FILE:
            return False
        inode = self._numbers.to_local(theirs.inode)
        is_elsewhere = dentry not in (self.entry(inode), *self._tree.names_of(inode))
        return is_elsewhere and self._tree.was_written_locally(inode, theirs.data_version)

    def report_quarantined(
        self,
        dentry: tuple[int, bytes],
        detail: str,
        inode: int,
        kept: str,
        replaces: Attributes | None,
    ) -> None:
        """Record a refused save. The data of ``inode`` is quarantined in ``kept``
        (``Uploads.quarantine``), and belongs at ``entry``. ``replaces``: the remote version that it
        replaces (see ``based_on``); None: the file is new."""
        redo = self.redo(Action.WRITE, inode) if kept else None
        self.report(ConflictKind.REFUSED, dentry, detail, theirs=replaces, kept=kept, redo=redo)

    def redo(self, action: Action, inode: int) -> Redo | None:
        """How to recreate a local inode; None if it has since been removed."""
        known = self._tree.inode(inode)
        if known is None:
            return None
        return Redo(action, known.mode, known.uid, known.gid, mtime_ns=known.mtime_ns)

    def based_on(self, inode: int) -> Attributes | None:
        """The remote version on which the local changes are based, with the remote inode number."""
        base = self._log.base(inode)
        return (
            None if base is None else replace(base.attributes, inode=self._numbers.to_remote(inode))
        )

    def to_remote(self, dentry: tuple[int, bytes]) -> RemoteEntry:
        """Convert a local entry to the form that a conflict records."""
        directory, name = dentry
        for _ in range(DEPTH_MAX):
            if not self._numbers.is_local_only(directory):
                break
            directory, above = self.entry(directory)
            name = above + b"/" + name
        return RemoteEntry(self._numbers.to_remote(directory), name)

    def is_kept(self, inode: int) -> bool:
        """Whether a conflict holds the local version of a file."""
        return self._conflicts.has_version(self.path_of(inode))

    def path(self, directory: int, name: bytes) -> str:
        """The path of an entry, for display."""
        above = self._tree.path(directory).rstrip("/")
        return f"{above}/{name.decode(errors='backslashreplace')}"

    def path_of(self, inode: int) -> str:
        """The path of an inode after the changes applied so far."""
        return self.path(*self.entry_of(inode))

    def entry_of(self, inode: int) -> tuple[int, bytes]:
        """Like ``entry``, but the top directory is its own parent, with an empty name."""
        return (inode, b"") if inode == self._tree.top else self.entry(inode)

    # --- tracking the remote state

    def entry(self, inode: int) -> tuple[int, bytes]:
        """The directory and name of an inode after the changes applied so far."""
        base = self._log.base(inode)
        if base is not None and base.parent:
            return base.parent, base.name
        found = self._refused.get(inode) or self._tree.entry(inode)
        return found or (NOWHERE, f"inode {inode}".encode())

    def refused(self, inode: int, dentry: tuple[int, bytes]) -> None:
        """Remember the local entry of an inode whose creation was refused."""
        self._refused[inode] = dentry

    def accepted(self, dentry: tuple[int, bytes]) -> None:
        """Record that a file whose creation was refused now exists on the servers."""
        self._conflicts.accepted(self.path(*dentry), self.to_remote(dentry))

    def before(self, inode: int, now: Attributes) -> Attributes:
        """The attributes of an inode before any remote change; ``now`` if they are unknown."""
        base = self._log.base(inode)
        if base is not None and was_only_invalidated(base.attributes, now):
            self._log.rebase(replace(now, inode=inode))
            return now
        if base is not None:
            return base.attributes
        known = self._tree.inode(inode)
        return now if known is None else known.attributes()

    def learn(
        self,
        inode: int,
        attributes: Attributes,
        dentry: tuple[int, bytes] | None = None,
        *,
        data_too: bool = False,
        xattrs: dict[bytes, bytes] | None = None,
    ) -> None:
        """Record the remote attributes of an inode after a local change was applied. ``data_too``:
        the remote data equals the local data."""
        if dentry is not None and (name := self._log.remote_name(*dentry)) != dentry[1]:
            self._conflicts.replaced(self.to_remote((dentry[0], name)), attributes)
        attributes = replace(attributes, inode=inode)
        base = self._log.base(inode)
        if base is not None and not data_too:
            attributes = with_base_data(attributes, base.attributes)
        if self._log.touches(inode):
            self._log.rebase(attributes, dentry, xattrs)
        else:
            self._tree.adopt(attributes)

    def may_be_sent(self, inode: int, *sent: Extent) -> None:
        """Record that appended data is about to be sent: see ``OfflineLog``."""
        self._log.may_be_sent(inode, *sent)
        self._commit()

    def sends_as(self, file: NewFile) -> None:
        """Record that a new file is about to get its name: see ``OfflineLog``."""
        self._log.sends_as(file)
        self._commit()

    def learn_directory(self, directory: int, now: Attributes, own: int = 1) -> None:
        """Record the remote attributes of a directory after this mount changed ``own`` entries. If
        other clients changed entries too, mark it as incomplete."""
        if not self._log.rebase_directory(directory, now, own):
            self._tree.mark_incomplete(directory)

    async def lost_name(self, inode: int) -> None:
        """Update an inode whose name is already removed, as the local change intends. No reply
        reports the removal of a last name."""
        known = self._tree.inode(inode)
        now = await self._remote.attributes(inode)
        if now is not None:
            self.learn(inode, now)
        elif known is not None and not known.links:
            self.learn(inode, known.attributes())

    async def note_already_applied(self, directory: int, changes: int = 1) -> None:
        """Account for entry changes that are already in effect: this mount's own, whose reply was
        lost, or identical changes by other clients."""
        now = await self._remote.attributes(directory)
        if now is not None:
            self.learn_directory(directory, now, changes)

    # --- directories

    async def writable_directory(self, directory: int) -> int:
        """The remote number of a directory in which an entry will be changed. The directory is
        recreated if it was removed remotely. ACCESS_DENIED: write permission was revoked."""
        if directory == NOWHERE:
            raise TideError(Code.INVALID, "its directory is unknown, or outside this mount")
        now = await self._remote.attributes(directory)
        if now is not None:
            self.check_writable(directory, now)
            return now.inode
        if directory == ROOT:
            raise TideError(Code.STALE_HANDLE, "the root directory")
        return await self.recreate(directory, *self.entry(directory))

    def check_writable(self, directory: int, now: Attributes) -> None:
        """Raise ACCESS_DENIED if another client has revoked write permission on the directory."""
        if not may_still_write(self.before(directory, now), now):
            raise TideError(
                Code.ACCESS_DENIED,
                f"another client revoked the permission to change {self.path_of(directory)}",
            )

    async def recreate(self, directory: int, parent: int, name: bytes) -> int:
        """Recreate a remotely removed directory under this name. Return its remote number."""
        remote_directory = await self.writable_directory(parent)
        dentry = parent, name
        remote = await self._remote.lookup(remote_directory, self._log.remote_name(parent, name))
        # A directory that the servers never had is already listed as refused.
        was_removed = remote is None and not self._numbers.is_local_only(directory)
        number = 0
        if was_removed:
            path, at = self.path(*dentry), self.to_remote(dentry)
            early = Conflict(ConflictKind.UPDATE_REMOVE, path, path, RECREATED, self.now_ns)
            number = self._conflicts.add(replace(early, entry=at, our_entry=at))
            self._commit()  # once it exists, the removal can no longer be detected
        if remote is None or remote.kind is not Kind.DIRECTORY:
            known = self._tree.inode(directory)
            mode, uid, gid = (0o700, 0, 0) if known is None else (known.mode, known.uid, known.gid)

            async def make(free: bytes) -> Attributes:
                reply = await create_inode(
                    self._meta, MakeDirectory(remote_directory, free, mode, uid, gid)
                )
                return reply.attributes

            try:
                created = await self.create_or_reuse(
                    parent, remote_directory, name, make, is_directory
                )
            except TideError as error:
                if error.code in _FINAL and self._conflicts.resolved(number):
                    detail = f"another client removed it, and it cannot be recreated: {error}"
                    self.report(
                        ConflictKind.REFUSED,
                        dentry,
                        detail,
                        redo=self.redo(Action.MKDIR, directory),
                    )
                raise
            remote = created.attributes
            if was_removed or created.name != name:
                self.report(ConflictKind.UPDATE_REMOVE, dentry, RECREATED, ours=created)
        self._numbers.add(directory, remote.inode)
        self._tree.mark_incomplete(directory)
        self.learn(directory, remote, (parent, name), data_too=True)
        return remote.inode

    # --- names

    async def create_or_reuse(
        self,
        parent: int,
        remote_directory: int,
        name: bytes,
        make: Callable[[bytes], Awaitable[Attributes]],
        is_same: IsSame,
    ) -> Created:
        """Create an inode under a local name, or under a conflict name if that is taken. An
        existing inode for which ``is_same`` holds is reused."""
        theirs = None
        for attempt in count():
            free = self.conflict_name(parent, name, attempt) if attempt else name
            remote = await self._remote.lookup(remote_directory, free)
            copy = self._numbers.to_local(remote.inode) if remote is not None and attempt else 0
            if copy and self._log.may_have_taken(copy, parent, free):
                continue  # the copy of an earlier conflict, which the log removes or moves
            if remote is not None and not await is_same(remote):
                theirs = theirs or remote
                continue
            created = Created(
                remote or await make(free), free, is_new=remote is None, theirs=theirs
            )
            self._log.renamed(parent, name, free)
            if not created.is_new:
                await self.note_already_applied(parent)
            return created
        raise AssertionError("there is always a next name")

    def conflict_name(self, parent: int, name: bytes, attempt: int, reserved: int = 0) -> bytes:
        """A name for the local version of a file: see `conflict_names.py`."""
        is_ref = git_directory_of(self._tree, parent) is not None
        # Git may have packed an earlier copy of the same day, which a file of its name would hide.
        form = "%Y-%m-%d-%H%M%S" if is_ref else "%Y-%m-%d"
        date = datetime.fromtimestamp(self.now_ns // 10**9, UTC).strftime(form)
        return conflict_name(name, self._host, date, attempt, reserved=reserved, is_ref=is_ref)

    def moved(self, parent: int, name: bytes, to: tuple[int, bytes] | None) -> None:
        """Record that a local entry has moved to the remote entry ``to``; None: it was removed."""
        remote = self._log.remote_name(parent, name)
        if remote != name:
            new = (None, "") if to is None else (self.to_remote(to), self.path(*to))
            self._conflicts.moved(self.to_remote((parent, remote)), *new)
            self._log.renamed(parent, name, name)


async def is_directory(remote: Attributes) -> bool:
    """Whether an inode is a directory: two directories under one name are merged."""
    return remote.kind is Kind.DIRECTORY
