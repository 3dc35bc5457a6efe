"""A directory tree that predicts the result of each call on names and attributes. Pure.

Symbolic links point into a missing directory, so a call that follows one fails with ENOENT.
"""

from dataclasses import dataclass, field, replace
from errno import EEXIST, EINVAL, EISDIR, ENODATA, ENOENT, ENOTDIR, ENOTEMPTY, EPERM
from typing import NamedTuple

Names = tuple[str, ...]
"""A path below the top of the tree."""
FILE, DIRECTORY, SYMLINK = "file", "directory", "symlink"
FILE_MODE, DIRECTORY_MODE = 0o600, 0o700


class Entry(NamedTuple):
    """What a name shows. Attributes that a kind lacks, or that the model does not predict, have
    their default. ``xattr``: the value of the one extended attribute."""

    kind: str
    mode: int = 0
    size: int = 0
    links: int = 0
    mtime_s: int | None = None
    target: str = ""
    xattr: bytes | None = None

    def matches(self, found: "Entry") -> bool:
        """Whether ``found`` has every attribute that this entry predicts."""
        return self == (found._replace(mtime_s=None) if self.mtime_s is None else found)


class Call(NamedTuple):
    """``verb``: a method of Tree. ``other``: the new name. ``number``: the other argument."""

    verb: str
    path: Names
    other: Names = ()
    number: int = 0


class RefusedError(Exception):
    """The call must fail with one of ``errors``. POSIX leaves open which, if several apply."""

    def __init__(self, *errors: int) -> None:
        super().__init__(errors)
        self.errors = frozenset(errors)


def target_of(number: int) -> str:
    """The target of a symbolic link."""
    return f"missing/{number}"


@dataclass(frozen=True)
class Tree:
    """One state of the tree. Each call returns the next state, or raises RefusedError."""

    names: dict[Names, int] = field(default_factory=dict)
    inodes: dict[int, Entry] = field(default_factory=dict)

    def after(self, call: Call) -> "Tree":
        """The state after the call."""
        paths = (call.path, call.other) if call.other else (call.path,)
        if errors := [error for path in paths if (error := self._error_of_parent(path))]:
            raise RefusedError(*errors, *[ENOENT] * (bool(call.other) and not self.kind(call.path)))
        changed: Tree = getattr(self, f"_{call.verb}")(call)
        return changed

    def kind(self, path: Names) -> str:
        """The kind of an entry; empty if it is missing."""
        if not path:
            return DIRECTORY
        return self.inodes[self.names[path]].kind if path in self.names else ""

    def entry(self, path: Names) -> Entry:
        """What an existing name shows."""
        inode = self.names[path]
        entry = self.inodes[inode]
        links = 0 if entry.kind == DIRECTORY else [*self.names.values()].count(inode)
        return entry._replace(links=links)

    def listing(self, path: Names) -> list[str]:
        """The sorted names in a directory."""
        return sorted(names[-1] for names in self.names if names[:-1] == path)

    def differences(self, found: dict[Names, Entry]) -> list[Names]:
        """The paths at which ``found`` contradicts this state."""
        return [
            path
            for path in sorted({*self.names, *found})
            if not (path in self.names and path in found and self.entry(path).matches(found[path]))
        ]

    def _error_of_parent(self, path: Names) -> int:
        kinds = (self.kind(path[:depth]) for depth in range(1, len(path)))
        return next((ENOTDIR if one == FILE else ENOENT for one in kinds if one != DIRECTORY), 0)

    def _add(self, path: Names, entry: Entry) -> "Tree":
        if path in self.names:
            raise RefusedError(EEXIST)
        live = {inode: self.inodes[inode] for inode in self.names.values()}
        inode = max(live, default=0) + 1
        return Tree(self.names | {path: inode}, live | {inode: entry})

    def _existing(self, path: Names) -> Entry:
        if path not in self.names:
            raise RefusedError(ENOENT)
        return self.inodes[self.names[path]]

    def _followed(self, path: Names) -> Entry:
        if self.kind(path) == SYMLINK:
            raise RefusedError(ENOENT)
        return self._existing(path)

    def _with(self, path: Names, entry: Entry) -> "Tree":
        return replace(self, inodes=self.inodes | {self.names[path]: entry})

    def _without(self, path: Names) -> "Tree":
        return replace(self, names={one: inode for one, inode in self.names.items() if one != path})

    def _moved(self, moves: dict[Names, Names]) -> "Tree":
        def moved(path: Names) -> Names:
            tops = (top for top in moves if _is_within(path, top))
            return next((moves[top] + path[len(top) :] for top in tops), path)

        return replace(self, names={moved(path): inode for path, inode in self.names.items()})

    def _create(self, call: Call) -> "Tree":
        if call.path not in self.names:
            return self._create_exclusive(call)
        if self._followed(call.path).kind == DIRECTORY:
            raise RefusedError(EISDIR)
        return self

    def _create_exclusive(self, call: Call) -> "Tree":
        return self._add(call.path, Entry(FILE, FILE_MODE))

    def _mkdir(self, call: Call) -> "Tree":
        return self._add(call.path, Entry(DIRECTORY, DIRECTORY_MODE))

    def _symlink(self, call: Call) -> "Tree":
        return self._add(call.path, Entry(SYMLINK, target=target_of(call.number)))

    def _link(self, call: Call) -> "Tree":
        is_directory = self._existing(call.path).kind == DIRECTORY
        if errors := [EPERM] * is_directory + [EEXIST] * (call.other in self.names):
            raise RefusedError(*errors)
        return replace(self, names=self.names | {call.other: self.names[call.path]})

    def _unlink(self, call: Call) -> "Tree":
        if self._existing(call.path).kind == DIRECTORY:
            raise RefusedError(EISDIR, EPERM)
        return self._without(call.path)

    def _rmdir(self, call: Call) -> "Tree":
        if self._existing(call.path).kind != DIRECTORY:
            raise RefusedError(ENOTDIR)
        if self.listing(call.path):
            raise RefusedError(ENOTEMPTY, EEXIST)
        return self._without(call.path)

    def _rename(self, call: Call) -> "Tree":
        is_directory = self._existing(call.path).kind == DIRECTORY
        if self.names[call.path] == self.names.get(call.other):
            return self
        replaced = self.kind(call.other)
        errors = [EINVAL] * _is_within(call.other, call.path)
        errors += [ENOTEMPTY, EEXIST] * bool(self.listing(call.other))
        if replaced and is_directory != (replaced == DIRECTORY):
            errors.append(ENOTDIR if is_directory else EISDIR)
        if errors:
            raise RefusedError(*errors)
        return self._without(call.other)._moved({call.path: call.other})

    def _rename_noreplace(self, call: Call) -> "Tree":
        self._existing(call.path)
        if call.other in self.names:
            raise RefusedError(EEXIST)
        return self._rename(call)

    def _rename_exchange(self, call: Call) -> "Tree":
        self._existing(call.path)
        self._existing(call.other)
        if call.path == call.other:
            return self
        if _is_within(call.path, call.other) or _is_within(call.other, call.path):
            raise RefusedError(EINVAL)
        return self._moved({call.path: call.other, call.other: call.path})

    def _chmod(self, call: Call) -> "Tree":
        return self._with(call.path, self._followed(call.path)._replace(mode=call.number))

    def _utimens(self, call: Call) -> "Tree":
        entry = self._followed(call.path)
        if entry.kind == DIRECTORY:
            return self
        return self._with(call.path, entry._replace(mtime_s=call.number))

    def _truncate(self, call: Call) -> "Tree":
        entry = self._followed(call.path)
        if entry.kind == DIRECTORY:
            raise RefusedError(EISDIR)
        return self._with(call.path, entry._replace(size=call.number, mtime_s=None))

    def _setxattr(self, call: Call) -> "Tree":
        return self._with(call.path, self._followed(call.path)._replace(xattr=b"%d" % call.number))

    def _removexattr(self, call: Call) -> "Tree":
        entry = self._followed(call.path)
        if entry.xattr is None:
            raise RefusedError(ENODATA)
        return self._with(call.path, entry._replace(xattr=None))


def _is_within(path: Names, top: Names) -> bool:
    return path[: len(top)] == top
