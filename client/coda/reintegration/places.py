"""Maps local entries to remote ones, chooses conflict names, and records conflicts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from datetime import UTC, datetime
from itertools import count
from typing import NamedTuple

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind, was_only_marked
from ....fs.errors import Code, TideError
from ....fs.ids import ROOT
from ....fs.messages.meta import MakeDirectory
from ...servers.interface import MetaServers
from ..disconnected.change_log import ChangeLog
from ..disconnected.conflicts import Action, Conflict, Conflicts, Place, Redo
from ..disconnected.conflicts import Kind as Why
from ..disconnected.git_directory import git_directory_of
from ..disconnected.inode_numbers import Numbers
from ..disconnected.records import NewFile
from ..disconnected.tree import DEPTH_MAX, Tree
from .attributes import may_still_write, with_old_bytes
from .conflict_names import conflict_name
from .owners import create_inode
from .remote import Remote

NOWHERE = 0
"""Stands for an unknown directory."""
MADE_AGAIN = "another client removed this directory; it was recreated for the local changes in it"
_FINAL = frozenset({Code.OVER_QUOTA, Code.ACCESS_DENIED, Code.NOT_PERMITTED})
"""The refusals after which a change is not retried."""


class Made(NamedTuple):
    """The remote inode for a local entry, under its own ``name`` or a conflict name. ``is_new``: it
    was just created. ``theirs``: the inode under the original name, if a conflict name was
    needed."""

    attributes: Attributes
    name: bytes
    is_new: bool
    theirs: Attributes | None = None


IsSame = Callable[[Attributes], Awaitable[bool]]
"""Whether an existing remote inode is equivalent to the one to be created."""


class Places:
    """Finds and creates remote entries, and writes the conflict list. ``now_ns``: the time of the
    change that is being applied."""

    def __init__(
        self,
        meta: MetaServers,
        remote: Remote,
        tree: Tree,
        log: ChangeLog,
        numbers: Numbers,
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
        why: Why,
        place: tuple[int, bytes],
        detail: str,
        *,
        theirs: Attributes | None = None,
        ours: Made | None = None,
        logged: bytes = b"",
        kept: str = "",
        base: str = "",
        companions: Iterable[bytes] = (),
        redo: Redo | None = None,
    ) -> None:
        """Record a conflict. ``place``: the local number of the directory, and the name.

        ``theirs``: the remote version; by default ``ours.theirs``. ``ours``: the local version as
        stored on the servers, in the same directory. Both have remote inode numbers. ``logged``:
        instead of ``ours``, the name that a logged change will give the local version. ``kept``:
        that version in the cache directory; see ``report_kept``. For the rest see ``Conflict``. The
        versions of ``logged`` and ``companions`` are recorded when the log is empty.
        """
        name, suffixes = logged if ours is None else ours.name, list(companions)
        copy = (place[0], name) if name else None
        theirs = theirs or (ours.theirs if ours else None)
        has_own_work = why != Why.REFUSED and self._is_own_work(theirs, place)
        if has_own_work:
            detail += "; the remote file was written on this machine under another name"
        conflict = Conflict(
            *(why, self.path(*place), kept if copy is None else self.path(*copy), detail),
            time_ns=self.now_ns,
            base=base,
            place=self.there(place),
            their_version=theirs,
            our_place=None if copy is None else self.there(copy),
            our_version=None if ours is None else ours.attributes,
            companions=suffixes,
            redo=redo,
            is_pending=bool(name or suffixes),
            has_own_work=has_own_work,
        )
        self._conflicts.add(conflict)

    def _is_own_work(self, theirs: Attributes | None, place: tuple[int, bytes]) -> bool:
        """Whether another client has moved to this entry a file that this mount wrote elsewhere."""
        if theirs is None or theirs.kind is not Kind.FILE:
            return False
        inode = self._numbers.here(theirs.inode)
        is_elsewhere = place not in (self.place(inode), *self._tree.names_of(inode))
        return is_elsewhere and self._tree.was_written_here(inode, theirs.data_version)

    def report_kept(
        self,
        place: tuple[int, bytes],
        detail: str,
        inode: int,
        kept: str,
        replaces: Attributes | None,
    ) -> None:
        """Record a refused save. The data of ``inode`` is quarantined in ``kept``
        (``Uploads.keep``), and belongs at ``place``. ``replaces``: the remote version that it
        replaces (see ``based_on``); None: the file is new."""
        redo = self.redo(Action.WRITE, inode) if kept else None
        self.report(Why.REFUSED, place, detail, theirs=replaces, kept=kept, redo=redo)

    def redo(self, action: Action, inode: int) -> Redo | None:
        """How to recreate a local inode; None if it has since been removed."""
        known = self._tree.inode(inode)
        if known is None:
            return None
        return Redo(action, known.mode, known.uid, known.gid, mtime_ns=known.mtime_ns)

    def based_on(self, inode: int) -> Attributes | None:
        """The remote version on which the local changes are based, with the remote inode number."""
        base = self._log.base(inode)
        return None if base is None else replace(base.attributes, inode=self._numbers.there(inode))

    def there(self, place: tuple[int, bytes]) -> Place:
        """Convert a local entry to the form that a conflict records."""
        directory, name = place
        for _ in range(DEPTH_MAX):
            if not self._numbers.is_only_here(directory):
                break
            directory, above = self.place(directory)
            name = above + b"/" + name
        return Place(self._numbers.there(directory), name)

    def is_kept(self, inode: int) -> bool:
        """Whether a conflict holds the local version of a file."""
        return self._conflicts.has_version(self.path_of(inode))

    def path(self, directory: int, name: bytes) -> str:
        """The path of an entry, for display."""
        above = self._tree.path(directory).rstrip("/")
        return f"{above}/{name.decode(errors='backslashreplace')}"

    def path_of(self, inode: int) -> str:
        """The path of an inode after the changes applied so far."""
        return self.path(*self.place_of(inode))

    def place_of(self, inode: int) -> tuple[int, bytes]:
        """Like ``place``, but the top directory is its own parent, with an empty name."""
        return (inode, b"") if inode == self._tree.top else self.place(inode)

    # --- tracking the remote state

    def place(self, inode: int) -> tuple[int, bytes]:
        """The directory and name of an inode after the changes applied so far."""
        base = self._log.base(inode)
        if base is not None and base.parent:
            return base.parent, base.name
        found = self._refused.get(inode) or self._tree.place(inode)
        return found or (NOWHERE, f"inode {inode}".encode())

    def refused(self, inode: int, place: tuple[int, bytes]) -> None:
        """Remember the local entry of an inode whose creation was refused."""
        self._refused[inode] = place

    def accepted(self, place: tuple[int, bytes]) -> None:
        """Record that a file whose creation was refused now exists on the servers."""
        self._conflicts.accepted(self.path(*place), self.there(place))

    def before(self, inode: int, now: Attributes) -> Attributes:
        """The attributes of an inode before any remote change; ``now`` if they are unknown."""
        base = self._log.base(inode)
        if base is not None and was_only_marked(base.attributes, now):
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
        place: tuple[int, bytes] | None = None,
        *,
        bytes_too: bool = False,
        xattrs: dict[bytes, bytes] | None = None,
    ) -> None:
        """Record the remote attributes of an inode after a local change was applied. ``bytes_too``:
        the remote data equals the local data."""
        if place is not None and (name := self._log.name_there(*place)) != place[1]:
            self._conflicts.replaced(self.there((place[0], name)), attributes)
        attributes = replace(attributes, inode=inode)
        base = self._log.base(inode)
        if base is not None and not bytes_too:
            attributes = with_old_bytes(attributes, base.attributes)
        if self._log.touches(inode):
            self._log.rebase(attributes, place, xattrs)
        else:
            self._tree.adopt(attributes)

    def may_be_sent(self, inode: int, at: int, count: int) -> None:
        """Record that appended data is about to be sent: see ``ChangeLog``."""
        self._log.may_be_sent(inode, at, count)
        self._commit()

    def sends_as(self, file: NewFile) -> None:
        """Record that a new file is about to get its name: see ``ChangeLog``."""
        self._log.sends_as(file)
        self._commit()

    def learn_directory(self, directory: int, now: Attributes, own: int = 1) -> None:
        """Record the remote attributes of a directory after this mount changed ``own`` entries. If
        other clients changed entries too, mark it as incomplete."""
        if not self._log.rebase_directory(directory, now, own):
            self._tree.not_complete(directory)

    async def lost_name(self, inode: int) -> None:
        """Update an inode whose name is already removed, as the local change intends. No reply
        reports the removal of a last name."""
        known = self._tree.inode(inode)
        now = await self._remote.attributes(inode)
        if now is not None:
            self.learn(inode, now)
        elif known is not None and not known.links:
            self.learn(inode, known.attributes())

    async def were_done(self, directory: int, changes: int = 1) -> None:
        """Account for entry changes that are already in effect: this mount's own, whose reply was
        lost, or identical changes by other clients."""
        now = await self._remote.attributes(directory)
        if now is not None:
            self.learn_directory(directory, now, changes)

    # --- directories

    async def home(self, directory: int) -> int:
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
        return await self.make_again(directory, *self.place(directory))

    def check_writable(self, directory: int, now: Attributes) -> None:
        """Raise ACCESS_DENIED if another client has revoked write permission on the directory."""
        if not may_still_write(self.before(directory, now), now):
            raise TideError(
                Code.ACCESS_DENIED,
                f"another client revoked the permission to change {self.path_of(directory)}",
            )

    async def make_again(self, directory: int, parent: int, name: bytes) -> int:
        """Recreate a remotely removed directory under this name. Return its remote number."""
        home = await self.home(parent)
        place = parent, name
        there = await self._remote.lookup(home, self._log.name_there(parent, name))
        # A directory that the servers never had is already listed as refused.
        was_removed = there is None and not self._numbers.is_only_here(directory)
        number = 0
        if was_removed:
            path, at = self.path(*place), self.there(place)
            early = Conflict(Why.UPDATE_REMOVE, path, path, MADE_AGAIN, self.now_ns)
            number = self._conflicts.add(replace(early, place=at, our_place=at))
            self._commit()  # once it exists, the removal can no longer be detected
        if there is None or there.kind is not Kind.DIRECTORY:
            known = self._tree.inode(directory)
            mode, uid, gid = (0o700, 0, 0) if known is None else (known.mode, known.uid, known.gid)

            async def make(free: bytes) -> Attributes:
                reply = await create_inode(self._meta, MakeDirectory(home, free, mode, uid, gid))
                return reply.attributes

            try:
                made = await self.made(parent, home, name, make, is_directory)
            except TideError as error:
                if error.code in _FINAL and self._conflicts.resolved(number):
                    detail = f"another client removed it, and it cannot be recreated: {error}"
                    self.report(Why.REFUSED, place, detail, redo=self.redo(Action.MKDIR, directory))
                raise
            there = made.attributes
            if was_removed or made.name != name:
                self.report(Why.UPDATE_REMOVE, place, MADE_AGAIN, ours=made)
        self._numbers.add(directory, there.inode)
        self._tree.not_complete(directory)
        self.learn(directory, there, (parent, name), bytes_too=True)
        return there.inode

    # --- names

    async def made(
        self,
        parent: int,
        home: int,
        name: bytes,
        make: Callable[[bytes], Awaitable[Attributes]],
        is_same: IsSame,
    ) -> Made:
        """Create an inode under a local name, or under a conflict name if that is taken. An
        existing inode for which ``is_same`` holds is reused."""
        theirs = None
        for attempt in count():
            free = self.conflict_name(parent, name, attempt) if attempt else name
            there = await self._remote.lookup(home, free)
            copy = self._numbers.here(there.inode) if there is not None and attempt else 0
            if copy and self._log.may_have_taken(copy, parent, free):
                continue  # the copy of an earlier conflict, which the log removes or moves
            if there is not None and not await is_same(there):
                theirs = theirs or there
                continue
            made = Made(there or await make(free), free, is_new=there is None, theirs=theirs)
            self._log.renamed(parent, name, free)
            if not made.is_new:
                await self.were_done(parent)
            return made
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
        there = self._log.name_there(parent, name)
        if there != name:
            new = (None, "") if to is None else (self.there(to), self.path(*to))
            self._conflicts.moved(self.there((parent, there)), *new)
            self._log.renamed(parent, name, name)


async def is_directory(there: Attributes) -> bool:
    """Whether an inode is a directory: two directories under one name are merged."""
    return there.kind is Kind.DIRECTORY
