"""The conflict list: offline changes that could not be applied as they were made. Does no I/O.

A conflict loses no data. The remote version stays in place, and the local version is stored beside
it under a descriptive name, or described in the list. An entry remains until the user resolves it.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum

import msgspec
from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.codec import pack, unpack
from ....metaserver.state import keys
from ....metaserver.state.kv import KeyValue
from ..tree import records
from ..tree.tree import DEPTH_MAX, Tree, decoded
from .file_sets import SUFFIXES


class Kind(StrEnum):
    """The local operation, and the concurrent remote operation."""

    UPDATE_UPDATE = "update/update"
    UPDATE_REMOVE = "update/remove"
    REMOVE_UPDATE = "remove/update"
    NAME_NAME = "name/name"
    MOVED = "moved/moved"
    REFUSED = "refused"
    DAMAGED = "damaged"


LOST = "a file that was lost when this machine stopped"


class RemoteEntry(msgspec.Struct, array_like=True, frozen=True):
    """A directory entry, with the remote inode number of the directory. If the servers have refused
    to create the parent, ``directory`` is the nearest existing ancestor and ``name`` is a relative
    path."""

    directory: int
    name: bytes


def entry_by_path(tree: Tree, inode: int) -> RemoteEntry:
    """The path of a file from the mount point, or from its highest cached ancestor. Its directories
    may be lost too."""
    names: list[bytes] = []
    while inode != tree.mounted and len(names) < DEPTH_MAX and (entry := tree.entry(inode)):
        inode, name = entry
        names.append(name)
    return RemoteEntry(inode, b"/".join(reversed(names)))


class Action(StrEnum):
    """The kinds of refused changes that can be applied again."""

    WRITE = "write"
    MKDIR = "mkdir"
    SYMLINK = "symlink"
    REMOVE = "remove"
    MOVE = "move"


class Redo(msgspec.Struct, array_like=True, frozen=True):
    """A refused change. ``mode``, ``uid`` and ``gid``: of a new inode. ``link``: the target of a
    symbolic link. ``to``: the destination of a rename. ``replaces``: the inode that the rename
    replaces. ``mtime_ns``: the mtime of written data; None: not recorded."""

    action: str
    mode: int = 0
    uid: int = 0
    gid: int = 0
    link: bytes = b""
    to: RemoteEntry | None = None
    replaces: Attributes | None = None
    mtime_ns: int | None = None


class Conflict(msgspec.Struct, array_like=True, frozen=True):
    """One conflict. ``path``: the local path of the file or directory. ``ours``: the path of the
    local version; empty if there is none; relative to the cache directory (no leading slash) if the
    servers refused it. ``detail``: a description for the user.

    Paths in the mount are for display, and can become stale. Directory entries and versions
    identify the files, by remote inode numbers. Records of release 0.2 and records of damage have
    only paths.
    """

    kind: str
    path: str
    ours: str
    detail: str
    time_ns: int
    """When the local change was made."""
    base: str = ""
    """The path of the common ancestor in the cache directory; empty if it was not stored."""
    unused: str = ""
    """Some existing journals have a string in this position."""
    entry: RemoteEntry | None = None
    """The name in conflict."""
    their_version: Attributes | None = None
    our_entry: RemoteEntry | None = None
    """The remote entry that holds the local version. Equal to ``entry`` if the remote version was
    removed."""
    our_version: Attributes | None = None
    companions: list[bytes] = []
    """The suffixes of the files that form a set with each version, such as ``-wal``."""
    redo: Redo | None = None
    is_pending: bool = False
    """Later changes in the log may still modify the local version."""
    is_moved: bool = False
    """A later change in the log has renamed or removed the local version."""
    their_digest: int = 0
    our_digest: int = 0
    """Digests of the versions of the companions, or of a directory's contents; 0: not recorded."""
    has_own_work: bool = False
    """``their_version`` is another locally written file, which another client has moved."""
    is_edited: bool = False
    """A change of the local version was logged after the conflict was listed."""
    has_shared_work: bool = False
    """The local version is, or contains, something that this machine has only moved."""
    until: int = 0
    """The end of the log when the conflict was listed."""
    moved_change: int = 0
    """The number of the change, if it was refused because its volume has moved."""
    is_repository: bool = False
    """The versions are control directories, and the local one is inside the remote one."""

    @property
    def paths_affected(self) -> list[str]:
        """The directories above ``path``, and ``path`` itself if its change was refused."""
        path = f"{self.path}/" if self.kind == Kind.REFUSED else self.path
        return [path[:at] or "/" for at, character in enumerate(path) if character == "/"]

    @property
    def kept(self) -> str:
        """The file in the cache directory that holds the local version; empty if there is none."""
        return "" if self.our_entry or self.ours.startswith("/") else self.ours


class Conflicts:
    """All unresolved conflicts, by number. A number is never used twice."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv
        packed = kv.get(records.NEXT_CONFLICT)
        self._next = 1 if packed is None else int(unpack(packed))
        self._index: dict[tuple[object, ...], dict[int, None]] = {}
        """The numbers of the conflicts, by each of their ``_index_keys``."""
        self._bases: Counter[str] = Counter()
        for number, conflict in self.all():
            self._next = max(self._next, number + 1)
            self._enter(number, conflict)
        self.watchers: list[Callable[[int, Conflict], None]] = []
        """Each is called with every new conflict."""

    def all(self, after: int = 0) -> Iterator[tuple[int, Conflict]]:
        """The conflicts with higher numbers than ``after``, the oldest first."""
        for key, packed in self._kv.scan(records.CONFLICT, keys.numbered(records.CONFLICT, after)):
            yield keys.last_number(key), decoded(Conflict, packed)

    @property
    def is_empty(self) -> bool:
        """Whether no conflict is unresolved."""
        return not self._index

    def bases(self) -> set[str]:
        """The common ancestors that are needed."""
        return set(self._bases) - {""}

    def get(self, number: int) -> Conflict | None:
        """The conflict with this number."""
        packed = self._kv.get(keys.numbered(records.CONFLICT, number))
        return None if packed is None else decoded(Conflict, packed)

    def add(self, conflict: Conflict, also: Iterable[str] = ()) -> int:
        """Add a conflict and return its number. ``also``: files in the cache directory that it
        reports in addition to ``ours``."""
        for path in {conflict.kept, *also} - {""}:
            self._kv.put(records.REPORTED + path.encode(), b"")
        number = self._superseded(conflict)
        if not number:
            number = self._next
            self._next = self._next + 1
        elif (earlier := self.get(number)) and _are_about_attributes(earlier, conflict):
            # Whoever repeats a chmod must know of the ACL that was to precede it.
            causes = dict.fromkeys(f"{earlier.detail}; {conflict.detail}".split("; "))
            conflict = replace(conflict, detail="; ".join(causes))
        self.put(number, conflict)
        for watcher in self.watchers:
            watcher(number, conflict)
        return number

    def _superseded(self, new: Conflict) -> int:
        """The conflict that a new one replaces; 0: none. It is the same conflict (a change was
        applied twice), the refusal to which the quarantined data belongs, or an earlier save of the
        same file that the next save has turned into a backup."""
        wanted = [_identity(new)]
        if new.kept and new.kind == Kind.REFUSED:
            wanted.append(_identity(replace(new, ours="")))
        if new.our_entry is not None:
            wanted.append(("moved", new.entry))
        return next((number for key in wanted for number in self._index.get(key, ())), 0)

    def has_version(self, path: str) -> bool:
        """Whether a conflict on this path has a local version."""
        return ("version", path) in self._index

    def affecting(self, path: str) -> list[Conflict]:
        """The conflicts with this path among their ``paths_affected``."""
        return [conflict for _, conflict in self._find("affects", path)]

    def with_remote_companion(self, entry: RemoteEntry) -> list[Conflict]:
        """The conflicts whose remote version can have a companion at this entry."""
        return [conflict for _, conflict in self._find("companion", entry)]

    def put(self, number: int, conflict: Conflict) -> None:
        """Store a conflict under a number."""
        self.resolved(number)
        self._kv.put(keys.numbered(records.CONFLICT, number), pack(conflict))
        self._enter(number, conflict)

    def resolved(self, number: int) -> bool:
        """Remove a conflict. Return whether it existed."""
        conflict = self.get(number)
        if conflict is None:
            return False
        self._kv.put(records.NEXT_CONFLICT, pack(self._next))
        for key in _index_keys(conflict):
            del self._index[key][number]
            if not self._index[key]:
                del self._index[key]
        self._bases[conflict.base] -= 1
        if not self._bases[conflict.base]:
            del self._bases[conflict.base]
        return self._kv.delete(keys.numbered(records.CONFLICT, number))

    def _enter(self, number: int, conflict: Conflict) -> None:
        for key in _index_keys(conflict):
            self._index.setdefault(key, {})[number] = None
        self._bases[conflict.base] += 1

    def _find(self, *key: object) -> list[tuple[int, Conflict]]:
        found = ((number, self.get(number)) for number in self._index.get(key, ()))
        return [(number, conflict) for number, conflict in found if conflict is not None]

    # --- later changes in the log

    def moved(self, copy: RemoteEntry, to: RemoteEntry | None, path: str) -> None:
        """Record the new entry and path of a local version; None and empty: it was removed."""
        for number, conflict in self._find("copy", copy):
            self.put(number, replace(conflict, ours=path, our_entry=to, is_moved=True))

    def edited(self, copy: RemoteEntry) -> None:
        """Record that a program has changed the local version at this entry."""
        for number, conflict in self._find("copy", copy):
            if not conflict.is_edited:
                self.put(number, replace(conflict, is_edited=True))

    def replaced(self, copy: RemoteEntry, version: Attributes) -> None:
        """Record that a local change has replaced the conflict copy with this inode."""
        for number, conflict in self._find("copy", copy):
            self.put(number, replace(conflict, our_version=version, is_pending=True))

    def sent(self, version: Attributes) -> None:
        """Record the version that results from applying all logged changes of an inode."""
        for number, conflict in self._find("inode", version.inode):
            self.put(number, replace(conflict, our_version=version))

    def pending(self) -> list[int]:
        """The conflicts with ``is_pending``."""
        return list(self._index.get(("pending",), ()))

    # --- files in the cache directory

    def reported(self) -> list[str]:
        """The quarantined files that conflicts have reported."""
        return [key[len(records.REPORTED) :].decode() for key, _ in self._kv.scan(records.REPORTED)]

    def correct(self, reported: Iterable[str], exists: Callable[[str], bool]) -> None:
        """After a machine crash, mark the reported files (``reported``) that did not reach stable
        storage as lost."""
        for path in reported:
            if exists(path):
                continue
            for number, conflict in list(self.all()):
                detail = re.sub(rf"{re.escape(path)}\b", LOST, conflict.detail)
                if detail != conflict.detail:
                    ours = "" if conflict.ours == path else conflict.ours
                    left = replace(conflict, ours=ours, detail=detail)
                    self.put(number, left)

    def unreported_files(self, paths: Iterable[str]) -> list[str]:
        """The quarantined files that no conflict has reported, because the process or the machine
        crashed in between."""
        unreported = {records.REPORTED + path.encode(): path for path in paths}
        for key, _ in list(self._kv.scan(records.REPORTED)):
            if unreported.pop(key, None) is None:
                self._kv.delete(key)  # the user has removed the file
        return sorted(unreported.values())


def _identity(conflict: Conflict) -> tuple[object, ...]:
    return (
        "same",
        conflict.kind,
        conflict.path,
        conflict.entry,
        conflict.ours,
        conflict.moved_change,
    )


def _are_about_attributes(*conflicts: Conflict) -> bool:
    return all(one.kind == Kind.UPDATE_UPDATE and not one.ours for one in conflicts)


def _index_keys(conflict: Conflict) -> Iterator[tuple[object, ...]]:
    yield _identity(conflict)
    yield from (("affects", path) for path in dict.fromkeys(conflict.paths_affected))
    if conflict.ours:
        yield "version", conflict.path
    if (main := conflict.entry) is not None and conflict.our_entry not in (None, main):
        for suffix in {*SUFFIXES, *conflict.companions}:  # a journal can appear at any time
            yield "companion", RemoteEntry(main.directory, main.name + suffix)
    if conflict.is_moved:
        yield "moved", conflict.entry
    elif conflict.our_entry is not None:
        yield "copy", conflict.our_entry
    if conflict.is_pending:
        yield ("pending",)
        if conflict.our_version is not None:
            yield "inode", conflict.our_version.inode
