"""The model tree: the result that a correct file system gives for each operation. Pure.

One client (or one of its tasks) owns a tree, so the results are exact. Paths are tuples of names
below the tree's root. Failures are TideErrors with the code that the real file system must return.
"""

from dataclasses import dataclass, field
from typing import NoReturn

from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import RenameFlags, XattrFlags

from .file_model import FileModel

Path = tuple[bytes, ...]


@dataclass(eq=False)
class Node:
    """One inode. ``inode`` is learnt at the first observation and must not change afterwards."""

    kind: Kind
    mode: int
    links: int = 1
    names: dict[bytes, "Node"] = field(default_factory=dict)
    target: bytes = b""
    file: FileModel = field(default_factory=FileModel)
    xattrs: dict[bytes, bytes] = field(default_factory=dict)
    mtime_ns: int | None = None  # known only if set explicitly, with no write since
    inode: int | None = None

    def see(self, seen: Attributes) -> str | None:
        """Describe why the observed attributes are wrong, or return None."""
        if self.inode is None:
            self.inode = seen.inode
        for what, wanted, got in (
            ("inode", self.inode, seen.inode),
            ("kind", self.kind, seen.kind),
            ("mode", self.mode, seen.mode),
            ("links", self.expected_links(), seen.links),
            ("mtime_ns", self.mtime_ns or seen.mtime_ns, seen.mtime_ns),
        ):
            if wanted != got:
                return f"{what} is {got}, expected {wanted}"
        if self.kind is Kind.FILE:
            return self.file.see_size(seen.size)
        if self.kind is Kind.DIRECTORY and seen.size != len(self.names):
            return f"the directory's size is {seen.size}, expected {len(self.names)}"
        return None

    def expected_links(self) -> int:
        if self.kind is Kind.DIRECTORY:
            below = sum(node.kind is Kind.DIRECTORY for node in self.names.values())
            return 2 + below if self.links else 0
        return self.links


class Tree:
    """A directory and all below it."""

    def __init__(self, mode: int = 0o755) -> None:
        self.root = Node(Kind.DIRECTORY, mode)

    # --- reading -------------------------------------------------------------------------------

    def find(self, path: Path) -> Node:
        """The node at a path. Errors: NO_ENTRY, NOT_A_DIRECTORY."""
        node = self.root
        for name in path:
            if node.kind is not Kind.DIRECTORY:
                _fail(Code.NOT_A_DIRECTORY, path)
            if name not in node.names:
                _fail(Code.NO_ENTRY, path)
            node = node.names[name]
        return node

    def paths(self) -> list[tuple[Path, Node]]:
        """Everything below the root, parents first, in order of names."""
        found: list[tuple[Path, Node]] = []
        todo: list[tuple[Path, Node]] = [((), self.root)]
        while todo:
            path, node = todo.pop()
            for name in sorted(node.names):
                below = ((*path, name), node.names[name])
                found.append(below)
                todo.append(below)
        return found

    # --- changing ------------------------------------------------------------------------------

    def make(self, path: Path, node: Node) -> Node:
        """Add a new node under a new name. Errors: EXISTS."""
        parent = self._parent(path)
        if path[-1] in parent.names:
            _fail(Code.EXISTS, path)
        parent.names[path[-1]] = node
        _touch(parent)
        return node

    def link(self, path: Path, new_path: Path) -> None:
        """link(2). Errors: NOT_PERMITTED for directories."""
        node = self.find(path)
        parent = self._parent(new_path)
        if new_path[-1] in parent.names:
            _fail(Code.EXISTS, new_path)
        if node.kind is Kind.DIRECTORY:
            _fail(Code.NOT_PERMITTED, path)
        parent.names[new_path[-1]] = node
        node.links += 1
        _touch(parent)

    def unlink(self, path: Path) -> None:
        """unlink(2). Errors: IS_A_DIRECTORY."""
        node = self.find(path)
        if node.kind is Kind.DIRECTORY:
            _fail(Code.IS_A_DIRECTORY, path)
        self._take_out(path)

    def rmdir(self, path: Path) -> None:
        """rmdir(2). Errors: NOT_A_DIRECTORY, NOT_EMPTY."""
        node = self.find(path)
        if node.kind is not Kind.DIRECTORY:
            _fail(Code.NOT_A_DIRECTORY, path)
        if node.names:
            _fail(Code.NOT_EMPTY, path)
        self._take_out(path)

    def rename(self, path: Path, new_path: Path, flags: int) -> None:
        """rename(2); EXISTS with NOREPLACE, NO_ENTRY with EXCHANGE of something missing."""
        parent, new_parent = self._parent(path), self._parent(new_path)
        node = self.find(path)
        there = new_parent.names.get(new_path[-1])
        if flags & RenameFlags.NOREPLACE and there is not None:
            _fail(Code.EXISTS, new_path)
        if flags & RenameFlags.EXCHANGE and there is None:
            _fail(Code.NO_ENTRY, new_path)
        if path == new_path[: len(path)] and path != new_path:
            _fail(Code.INVALID, new_path)
        if new_path == path[: len(new_path)] and path != new_path:
            _fail(Code.INVALID if flags & RenameFlags.EXCHANGE else Code.NOT_EMPTY, new_path)
        if there is node:
            return
        if flags & RenameFlags.EXCHANGE:
            assert there is not None
            parent.names[path[-1]], new_parent.names[new_path[-1]] = there, node
        else:
            if there is not None:
                _check_replaceable(node, there, new_path)
                self._take_out(new_path)
            del parent.names[path[-1]]
            new_parent.names[new_path[-1]] = node
        _touch(parent)
        _touch(new_parent)

    def set_xattr(self, path: Path, name: bytes, value: bytes, flags: int) -> None:
        """setxattr(2). Errors: EXISTS with CREATE, NO_ATTRIBUTE with REPLACE."""
        node = self.find(path)
        if flags & XattrFlags.CREATE and name in node.xattrs:
            _fail(Code.EXISTS, path)
        if flags & XattrFlags.REPLACE and name not in node.xattrs:
            _fail(Code.NO_ATTRIBUTE, path)
        node.xattrs[name] = value

    def get_xattr(self, path: Path, name: bytes) -> bytes:
        """getxattr(2). Errors: NO_ATTRIBUTE."""
        node = self.find(path)
        if name not in node.xattrs:
            _fail(Code.NO_ATTRIBUTE, path)
        return node.xattrs[name]

    def remove_xattr(self, path: Path, name: bytes) -> None:
        """removexattr(2). Errors: NO_ATTRIBUTE."""
        self.get_xattr(path, name)
        del self.find(path).xattrs[name]

    # --- faults --------------------------------------------------------------------------------

    def files(self) -> list[FileModel]:
        """The data model of every file; a file with hard links appears once."""
        found = {id(node): node.file for _, node in self.paths() if node.kind is Kind.FILE}
        return list(found.values())

    def _parent(self, path: Path) -> Node:
        parent = self.find(path[:-1])
        if parent.kind is not Kind.DIRECTORY:
            _fail(Code.NOT_A_DIRECTORY, path)
        return parent

    def _take_out(self, path: Path) -> None:
        parent = self._parent(path)
        node = parent.names.pop(path[-1])
        node.links -= 1
        _touch(parent)


def _check_replaceable(node: Node, there: Node, path: Path) -> None:
    if node.kind is Kind.DIRECTORY and there.kind is not Kind.DIRECTORY:
        _fail(Code.NOT_A_DIRECTORY, path)
    if node.kind is not Kind.DIRECTORY and there.kind is Kind.DIRECTORY:
        _fail(Code.IS_A_DIRECTORY, path)
    if there.names:
        _fail(Code.NOT_EMPTY, path)


def _touch(parent: Node) -> None:
    parent.mtime_ns = None


def _fail(code: Code, path: Path) -> NoReturn:
    raise TideError(code, (b"/" + b"/".join(path)).decode("utf-8", "backslashreplace"))
