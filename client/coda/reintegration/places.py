"""Where things of this machine are on the servers, and where they go when others are in the way."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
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
from ..disconnected.conflicts import Conflict, Conflicts
from ..disconnected.conflicts import Kind as Why
from ..disconnected.inode_numbers import Numbers
from ..disconnected.records import NewFile
from ..disconnected.tree import Tree
from .attributes import may_still_write, with_old_bytes
from .conflict_names import conflict_name
from .git_directory import git_directory_of
from .remote import Remote

NOWHERE = 0
"""Stands for a directory that is not known."""
MADE_AGAIN = "others have removed this directory; it was made again for what was changed in it here"


class Made(NamedTuple):
    """What has a name of this machine on the servers, or a telling ``name``. ``is_new``: it was
    made just then."""

    attributes: Attributes
    name: bytes
    is_new: bool


IsSame = Callable[[Attributes], Awaitable[bool]]
"""Whether something that others have made will do."""


class Places:
    """Finds them, makes them, and writes the list of conflicts. ``now_ns``: the time of the change
    that is being carried out."""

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
        """``commit``: writes the list to the disk."""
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

    # --- the list

    def report(self, why: Why, path: str, detail: str, ours: str = "", base: str = "") -> None:
        """Put a conflict on the list. ``base``: see ``Conflict``."""
        self._conflicts.add(Conflict(why, path, ours, detail, self.now_ns, base))

    def is_kept(self, path: str) -> bool:
        """Whether bytes of this file are in the cache folder, for people."""
        return any(one.path == path and one.ours for _, one in self._conflicts.all())

    def path(self, directory: int, name: bytes) -> str:
        """The path of a name, for people."""
        above = self._tree.path(directory).rstrip("/")
        return f"{above}/{name.decode(errors='backslashreplace')}"

    def path_of(self, inode: int) -> str:
        """The path of an inode as the changes up to now have left it."""
        return "/" if inode == self._tree.top else self.path(*self.place(inode))

    # --- what is known

    def place(self, inode: int) -> tuple[int, bytes]:
        """The directory and name of an inode as the changes up to now have left it."""
        base = self._log.base(inode)
        if base is not None and base.parent:
            return base.parent, base.name
        found = self._refused.get(inode) or self._tree.place(inode)
        return found or (NOWHERE, f"inode {inode}".encode())

    def refused(self, inode: int, place: tuple[int, bytes]) -> None:
        """An inode could not be created, which had this place here."""
        self._refused[inode] = place

    def before(self, inode: int, now: Attributes) -> Attributes:
        """An inode as it was before others could change it; ``now``, if that is not known."""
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
        """The servers have an inode of this machine like this, after a change of this machine.
        ``bytes_too``: its bytes are those of this machine, too."""
        attributes = replace(attributes, inode=inode)
        base = self._log.base(inode)
        if base is not None and not bytes_too:
            attributes = with_old_bytes(attributes, base.attributes)
        if self._log.touches(inode):
            self._log.rebase(attributes, place, xattrs)
        else:
            self._tree.adopt(attributes)

    def may_be_sent(self, inode: int, at: int, count: int) -> None:
        """Bytes that were appended to a file are about to be sent: see ``ChangeLog``."""
        self._log.may_be_sent(inode, at, count)
        self._commit()

    def sends_as(self, file: NewFile) -> None:
        """A new file is about to get its name: see ``ChangeLog``."""
        self._log.sends_as(file)
        self._commit()

    def learn_directory(self, directory: int, now: Attributes, own: int = 1) -> None:
        """The same for a directory in which this machine has changed ``own`` names. If others have
        changed some, too, it is not known completely any more."""
        if not self._log.rebase_directory(directory, now, own):
            self._tree.not_complete(directory)

    async def lost_name(self, inode: int) -> None:
        """An inode has lost a name already, as this machine wants. If that was its last one, no
        answer says so."""
        known = self._tree.inode(inode)
        now = await self._remote.attributes(inode)
        if now is not None:
            self.learn(inode, now)
        elif known is not None and not known.links:
            self.learn(inode, known.attributes())

    async def were_done(self, directory: int, changes: int = 1) -> None:
        """So many changes of names in it were made already, which are what this machine wants: its
        own ones whose answer was lost, or the same ones by others."""
        now = await self._remote.attributes(directory)
        if now is not None:
            self.learn_directory(directory, now, changes)

    # --- directories

    async def home(self, directory: int) -> int:
        """The servers' number of a directory in which a name will be changed. If others have
        removed it, it is made again. ACCESS_DENIED: they have taken away the permission."""
        if directory == NOWHERE:
            raise TideError(Code.INVALID, "nobody knows where it was")
        now = await self._remote.attributes(directory)
        if now is not None:
            self.check_writable(directory, now)
            return now.inode
        if directory == ROOT:
            raise TideError(Code.STALE_HANDLE, "the root directory")
        return await self.make_again(directory, *self.place(directory))

    def check_writable(self, directory: int, now: Attributes) -> None:
        """ACCESS_DENIED if others have taken away the permission to change names in it."""
        if not may_still_write(self.before(directory, now), now):
            raise TideError(
                Code.ACCESS_DENIED,
                f"others have taken away the permission to change {self.path_of(directory)}",
            )

    async def make_again(self, directory: int, parent: int, name: bytes) -> int:
        """Others have removed a directory: make it under this name. Its number on the servers."""
        home = await self.home(parent)
        path = self.path(parent, name)
        there = await self._remote.lookup(home, self._log.name_there(parent, name))
        if there is None:
            self.report(Why.UPDATE_REMOVE, path, MADE_AGAIN, path)
            self._commit()  # once it exists, nobody can tell that it was removed
        if there is None or there.kind is not Kind.DIRECTORY:
            known = self._tree.inode(directory)
            mode, uid, gid = (0o700, 0, 0) if known is None else (known.mode, known.uid, known.gid)

            async def make(free: bytes) -> Attributes:
                reply = await self._meta.call(MakeDirectory(home, free, mode, uid, gid))
                return reply.attributes

            there, free, _ = await self.made(parent, home, name, make, is_directory)
            if free != name:
                self.report(Why.UPDATE_REMOVE, path, MADE_AGAIN, self.path(parent, free))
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
        """Make something under a name of this machine, or under a telling name if others have used
        it. What is there already and ``is_same`` will do."""
        for attempt in count():
            free = self.conflict_name(parent, name, attempt) if attempt else name
            there = await self._remote.lookup(home, free)
            if there is not None and not await is_same(there):
                continue
            made = Made(there or await make(free), free, is_new=there is None)
            self._log.renamed(parent, name, free)
            if not made.is_new:
                await self.were_done(parent)
            return made
        raise AssertionError("there is always a next name")

    def conflict_name(self, parent: int, name: bytes, attempt: int, reserved: int = 0) -> bytes:
        """A name for this machine's version of a file: see `conflict_names.py`."""
        date = datetime.fromtimestamp(self.now_ns // 10**9, UTC).date().isoformat()
        is_ref = git_directory_of(self._tree, parent) is not None
        return conflict_name(name, self._host, date, attempt, reserved=reserved, is_ref=is_ref)

    def removed(self, parent: int, name: bytes) -> None:
        """A name of this machine was removed from the servers."""
        self.moved(parent, name, "")

    def moved(self, parent: int, name: bytes, path: str) -> None:
        """What had a name of this machine is at ``path`` now."""
        there = self._log.name_there(parent, name)
        if there != name:
            self._conflicts.moved(self.path(parent, there), path)
            self._log.renamed(parent, name, name)


async def is_directory(there: Attributes) -> bool:
    """Two directories under one name are one."""
    return there.kind is Kind.DIRECTORY
