"""The rules of POSIX for the names in a directory tree. Does no I/O.

Every model of a tree derives its nodes from ``ModelInode``, and adds the attributes that it
predicts.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Self

from .....fs.attributes import Kind
from .....fs.errors import Code, TideError
from .....fs.messages.meta import RenameFlags

Name = Any
"""A model uses either text or bytes."""


class TreeRefusedError(TideError):
    """The call must fail with one of ``codes``. POSIX leaves open which; Linux gives the first."""

    def __init__(self, *codes: Code) -> None:
        super().__init__(codes[0])
        self.codes = codes


def _refuse(*reasons: tuple[Code, bool]) -> None:
    if codes := [code for code, applies in reasons if applies]:
        raise TreeRefusedError(*codes)


@dataclass(eq=False, kw_only=True)
class ModelInode:
    """An inode. ``names``: the entries of a directory, in the order of their creation. ``links``:
    the number of its own names. ``mtime_ns``: known only if it was set, with no change since."""

    kind: Kind = field(kw_only=False)
    names: dict[Name, Self] = field(default_factory=dict)
    links: int = 0
    is_root: bool = False
    mtime_ns: int | None = None
    xattrs: dict[bytes, bytes] = field(default_factory=dict)

    @property
    def is_directory(self) -> bool:
        return self.kind is Kind.DIRECTORY

    def expected_links(self) -> int:
        """st_nlink."""
        if self.is_directory and (self.links or self.is_root):
            return 2 + sum(node.is_directory for node in self.names.values())
        return self.links

    def as_directory(self) -> Self:
        """The node, which must be a directory."""
        _refuse((Code.NOT_A_DIRECTORY, not self.is_directory))
        return self

    def find(self, *path: Name) -> Self:
        """The node at a path below this one. Symbolic links are not followed."""
        node = self
        for name in path:
            _refuse((Code.NO_ENTRY, name not in node.as_directory().names))
            node = node.names[name]
        return node

    def walk(self, path: tuple[Name, ...] = ()) -> Iterator[tuple[tuple[Name, ...], Self]]:
        """The node and everything below it, each directory before its entries."""
        yield path, self
        for name in sorted(self.names):
            yield from self.names[name].walk((*path, name))

    def make(self, name: Name, node: Self) -> Self:
        """Give a new node its name in this directory."""
        _refuse((Code.EXISTS, name in self.names))
        self.put(name, node)
        return node

    def link(self, name: Name, node: Self) -> None:
        """link(2)."""
        _refuse((Code.EXISTS, name in self.names), (Code.NOT_PERMITTED, node.is_directory))
        self.put(name, node)

    def unlink(self, name: Name) -> Self:
        """unlink(2)."""
        _refuse((Code.IS_A_DIRECTORY, self.find(name).is_directory))
        return self.take(name)

    def rmdir(self, name: Name) -> Self:
        """rmdir(2)."""
        _refuse((Code.NOT_EMPTY, bool(self.find(name).as_directory().names)))
        return self.take(name)

    def rename(self, name: Name, directory: Self, new_name: Name, flags: int) -> None:
        """renameat2(2)."""
        node = self.find(name)
        there = directory.names.get(new_name)
        _refuse((Code.EXISTS, bool(flags & RenameFlags.NOREPLACE and there)))
        if there is node:
            return
        if flags & RenameFlags.EXCHANGE:
            there = directory.find(new_name)
            _refuse((Code.INVALID, node._contains(directory) or there._contains(self)))
            self.put(name, there)
        else:
            reasons = [(Code.INVALID, node._contains(directory))]
            if there is not None:
                reasons += [
                    (Code.NOT_EMPTY, there._contains(self)),
                    (Code.NOT_A_DIRECTORY, node.is_directory and not there.is_directory),
                    (Code.IS_A_DIRECTORY, there.is_directory and not node.is_directory),
                    (Code.NOT_EMPTY, bool(there.names)),
                ]
            _refuse(*reasons)
            self.take(name)
        directory.put(new_name, node)

    def put(self, name: Name, node: Self) -> None:
        """Point a name at a node, without any check. An existing name retains its position."""
        if name in self.names:
            self.names[name].links -= 1
        self.names[name] = node
        self.mtime_ns = None
        node.links += 1

    def take(self, name: Name) -> Self:
        """Remove a name, without any check."""
        node = self.names.pop(name)
        self.mtime_ns = None
        node.links -= 1
        return node

    def _contains(self, other: Self) -> bool:
        return any(node is other for _, node in self.walk())
