"""Decides whether a request of a merge or a replay gives data readers whom its author has excluded.
Does no I/O.

A user can read a file who passes every directory on the path to one of its names, and the file's
own permissions. The gate compares those users on the servers, after the request, with those in the
author's view. What a view does not know counts as exposure.

Reintegration (`coda/planner/views.py`) and the replay rule (`modlog/views.py`) supply the views.
The view of the servers puts a guard on each inode that the gate reads, the *fence* of the request.
The gate reads no further than it must, so the fence of a public file is empty.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple, Protocol

from .permissions import Permissions

UNKNOWN = Permissions(True, 0, -1, -1, None)
"""Protects no data, and no other permissions can take its place."""
OPENED = "another client gave more users access to it"


class View(Protocol):
    """One state of the tree."""

    def permissions(self, inode: int) -> Permissions: ...

    def directories(self, inode: int) -> Sequence[int] | None:
        """Those of the names of an inode; empty for the top directory. None: they are unknown."""
        ...


class Objection(NamedTuple):
    """``protector``: the inode whose protection the request would lack."""

    cause: str
    protector: int


class _Audience(NamedTuple):
    """Those who can read an inode. ``directory``: only by a name in that one; 0: by any name."""

    view: View
    inode: int
    own: Permissions
    directory: int = 0

    def starts(self) -> Sequence[int | None]:
        found = [self.directory] if self.directory else self.view.directories(self.inode)
        return [None] if found is None else list(dict.fromkeys(found)) or [0]

    def upwards(self, directory: int | None) -> Iterator[tuple[Permissions, int]]:
        passed = set()
        while directory and directory not in passed:
            passed.add(directory)
            yield self.view.permissions(directory), directory
            above = self.view.directories(directory)
            directory = None if above is None else next(iter(above), 0)
        if directory != 0:
            yield UNKNOWN, self.inode

    def exceeds(self, other: _Audience) -> int:
        """An inode that excludes users from ``other`` who may belong to this audience; 0: none."""
        if not self.own.readers and self.own.uid == other.own.uid:
            return 0
        barriers = []
        for start in other.starts():
            path = [(other.own, other.inode), *other.upwards(start)]
            barriers.append({one: at for one, at in reversed(path) if self._passes(self.own, one)})
            if not barriers[-1]:
                return 0
        for start in self.starts():
            if all(lacking := [self._lacks(start, barrier) for barrier in barriers]):
                return lacking[0]
        return 0

    def _lacks(self, start: int | None, barriers: dict[Permissions, int]) -> int:
        for protection, _ in self.upwards(start):
            barriers = {one: at for one, at in barriers.items() if self._passes(protection, one)}
            if not barriers:
                return 0
        return next(iter(barriers.values()))

    @staticmethod
    def _passes(protection: Permissions, barrier: Permissions) -> bool:
        return barrier is UNKNOWN or protection.exceeds(barrier)


class PrivacyGate(NamedTuple):
    """Each method returns None if a request may apply as it is. An inode that only its owner can
    read always passes, so a caller can restrict a new inode instead of refusing it.

    ``author``: the tree on which the change was made. ``unseen`` returns why an inode, or one below
    it, is not as the author saw it; empty if all are. ``ends``: the tree that the servers are
    expected to have after all changes, and that of the author.
    """

    servers: View
    author: View
    unseen: Callable[[int], str]
    ends: tuple[View, View] | None = None

    def data(
        self,
        inode: int,
        *,
        holder: int = 0,
        own: Permissions | None = None,
        directory: int = 0,
        is_chosen: bool = True,
    ) -> Objection | None:
        """The data of a file goes to its own inode, or to that of ``holder``. For a new inode,
        ``own`` and ``directory`` describe it. ``is_chosen``: the author has put the file there."""
        holder = holder or inode
        after = _Audience(self.servers, holder, own or self.servers.permissions(holder), directory)
        is_final = self.ends and not _beyond(after, _of(self.ends[1], inode))
        chosen = directory if is_chosen else 0
        protector = 0 if is_final else _beyond(after, _of(self.author, inode, chosen))
        return _objection(protector or self._ends_exposed(inode, holder, own))

    def permissions(self, inode: int, own: Permissions, meant: Permissions) -> Objection | None:
        """An inode gets the permissions ``own``, where its author has got ``meant``."""
        if not own.exceeds(self.servers.permissions(inode)):
            return None
        if cause := self.unseen(inode):
            return Objection(cause, inode)
        after = _Audience(self.servers, inode, own)
        protector = _beyond(after, _Audience(self.author, inode, meant))
        return _objection(protector or self._ends_exposed(inode, inode))

    def name(self, inode: int, source: int, target: int) -> Objection | None:
        """An inode gets a name in ``target``. ``source``: the directory of its present name; 0: of
        any. A move is also refused if it was to hide the inode, and would not."""
        if source == target:
            return None
        after = _of(self.servers, inode, target)
        meant = _of(self.author, inode, target)
        before = after._replace(directory=source)
        protector = after.exceeds(meant)
        if opens(self.servers, inode, source, target):
            if cause := self.unseen(inode):
                return Objection(cause, inode)
            return _objection(protector or self._ends_exposed(inode, inode))
        if protector and not before.exceeds(meant._replace(directory=source)):
            return _objection(protector)
        return None

    def hides(self, inode: int, target: int) -> bool:
        """Whether its author has taken readers from an inode by a move to ``target``, or later."""
        now = _of(self.servers, inode)
        meant = now._replace(view=self.author, directory=target)
        return bool(now.exceeds(meant) or (self.ends and now.exceeds(_of(self.ends[1], inode))))

    def _ends_exposed(self, inode: int, holder: int, own: Permissions | None = None) -> int:
        if self.ends is None:
            return 0
        servers, author = self.ends
        after = _Audience(servers, holder, own or servers.permissions(holder))
        return _beyond(after, _of(author, inode))


def opens(view: View, inode: int, source: int, target: int) -> bool:
    """Whether a name in ``target`` has readers that the one in ``source`` (0: any) lacks."""
    return source != target and bool(_of(view, inode, target).exceeds(_of(view, inode, source)))


def _of(view: View, inode: int, directory: int = 0) -> _Audience:
    return _Audience(view, inode, view.permissions(inode), directory)


def _beyond(after: _Audience, meant: _Audience) -> int:
    """Like ``exceeds``, but no directory excuses the inode's own permissions: it may be opened."""
    is_wider = after.own.exceeds(meant.own)
    return meant.inode if is_wider else after.exceeds(meant)


def _objection(protector: int) -> Objection | None:
    return Objection(OPENED, protector) if protector else None
