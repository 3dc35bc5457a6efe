"""The model tree: the result that a correct file system gives for each operation. Does no I/O.

One client (or one of its tasks) owns a tree, so the results are exact. Paths are tuples of names
below the tree's root. Failures are TideErrors with the code that the real file system must return.
"""

from dataclasses import dataclass, field

from tidefs.deploy.fstest.stress.checkers import tree
from tidefs.deploy.fstest.stress.checkers.tree import TreeRefusedError
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.errors import Code
from tidefs.fs.messages.meta import XattrFlags

from .file_model import FileModel

Path = tuple[bytes, ...]


@dataclass(eq=False)
class Node(tree.ModelInode):
    """One inode. ``inode`` is learnt at the first observation and must not change afterwards."""

    mode: int
    target: bytes = b""
    file: FileModel = field(default_factory=FileModel)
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


class Tree:
    """A directory and all below it."""

    def __init__(self, mode: int = 0o755) -> None:
        self.root = Node(Kind.DIRECTORY, mode, is_root=True)

    # --- reading -------------------------------------------------------------------------------

    def find(self, path: Path) -> Node:
        """The node at a path. Errors: NO_ENTRY, NOT_A_DIRECTORY."""
        return self.root.find(*path)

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
        return self._parent(path).make(path[-1], node)

    def link(self, path: Path, new_path: Path) -> None:
        node = self.find(path)
        self._parent(new_path).link(new_path[-1], node)

    def unlink(self, path: Path) -> None:
        self._parent(path).unlink(path[-1])

    def rmdir(self, path: Path) -> None:
        self._parent(path).rmdir(path[-1])

    def rename(self, path: Path, new_path: Path, flags: int) -> None:
        self._parent(path).rename(path[-1], self._parent(new_path), new_path[-1], flags)

    def set_xattr(self, path: Path, name: bytes, value: bytes, flags: int) -> None:
        """setxattr(2). Errors: EXISTS with CREATE, NO_ATTRIBUTE with REPLACE."""
        node = self.find(path)
        if flags & XattrFlags.CREATE and name in node.xattrs:
            raise TreeRefusedError(Code.EXISTS)
        if flags & XattrFlags.REPLACE and name not in node.xattrs:
            raise TreeRefusedError(Code.NO_ATTRIBUTE)
        node.xattrs[name] = value

    def get_xattr(self, path: Path, name: bytes) -> bytes:
        """getxattr(2). Errors: NO_ATTRIBUTE."""
        node = self.find(path)
        if name not in node.xattrs:
            raise TreeRefusedError(Code.NO_ATTRIBUTE)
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
        return self.find(path[:-1]).as_directory()
