"""Creates a tree in a local directory, and reads the tree of a real directory."""

import errno
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from .....fs.attributes import Kind
from .....fs.limits import MIB
from .model.calls import is_modelled_xattr
from .model.trees import (
    ROOT_PATH,
    ComparedInode,
    ComparedTree,
    Inode,
    Listing,
    SparseContent,
    content_of,
)

_FORMATS = {
    Kind.FILE: stat.S_IFREG,
    Kind.DIRECTORY: stat.S_IFDIR,
    Kind.SYMLINK: stat.S_IFLNK,
    Kind.FIFO: stat.S_IFIFO,
    Kind.SOCKET: stat.S_IFSOCK,
    Kind.CHARACTER_DEVICE: stat.S_IFCHR,
    Kind.BLOCK_DEVICE: stat.S_IFBLK,
}
_KINDS = {bits: kind for kind, bits in _FORMATS.items()}


def create(tree: ComparedTree, top: Path) -> None:
    """Create ``top`` with the files of a tree. OSError."""
    inodes = []
    for relative, entry in tree.paths.items():
        path = _below(top, relative)
        if isinstance(entry, Inode):
            _create_inode(path, entry)
            inodes.append((path, entry))
        else:
            os.link(_below(top, entry), path, follow_symlinks=False)
    for path, inode in reversed(inodes):  # a directory's mode can forbid changes below it
        _set_attributes(path, inode)


def _below(top: Path, relative: bytes) -> bytes:
    return bytes(top) + relative.removeprefix(ROOT_PATH)


def _create_inode(path: bytes, inode: Inode) -> None:
    node = inode.node
    if node.kind is Kind.DIRECTORY:
        os.mkdir(path, stat.S_IRWXU)
    elif node.kind is Kind.SYMLINK:
        os.symlink(node.content, path)
    elif node.kind is Kind.FILE:
        content = content_of(inode.edits)
        with open(path, "xb") as file:
            for offset, piece in content.pieces():
                file.seek(offset)
                file.write(piece)
            file.truncate(content.size)
    else:
        os.mknod(path, _FORMATS[node.kind], node.device)


def _set_attributes(path: bytes, inode: Inode) -> None:
    node = inode.node
    found = os.lstat(path)
    for name, value in node.xattrs:
        os.setxattr(path, name, value, follow_symlinks=False)
    if (found.st_uid, found.st_gid) != (node.uid, node.gid):
        os.lchown(path, node.uid, node.gid)
    if node.kind is not Kind.SYMLINK:
        os.chmod(path, node.mode)
    os.utime(path, ns=(inode.mtime_ns, inode.mtime_ns), follow_symlinks=False)


def read(top: Path) -> Listing:
    """The listing of ``top``. Files that their owner may not read are made readable. OSError."""
    listing: Listing = {}
    first_paths: dict[int, bytes] = {}
    waiting = [ROOT_PATH]
    while waiting:
        relative = waiting.pop()
        found = os.lstat(path := _below(top, relative))
        if first_paths.setdefault(found.st_ino, relative) != relative:
            listing[relative] = first_paths[found.st_ino]
            continue
        listing[relative] = _node(path, found)
        if stat.S_ISDIR(found.st_mode):
            waiting += [relative + b"/" + name for name in sorted(os.listdir(path), reverse=True)]
    return listing


def _node(path: bytes, found: os.stat_result) -> ComparedInode:
    kind = _KINDS[stat.S_IFMT(found.st_mode)]
    mode = stat.S_IMODE(found.st_mode)
    needed = {Kind.FILE: stat.S_IRUSR, Kind.DIRECTORY: stat.S_IRUSR | stat.S_IXUSR}.get(kind, 0)
    if needed & ~mode:
        os.chmod(path, mode | needed)
    names = sorted(map(os.fsencode, os.listxattr(path))) if needed else []
    xattrs = tuple((name, os.getxattr(path, name)) for name in names if is_modelled_xattr(name))
    content = b""
    if kind is Kind.SYMLINK:
        content = os.readlink(path)
    elif kind is Kind.FILE:
        content = _content(path).digest()
    return ComparedInode(kind, mode, found.st_uid, found.st_gid, found.st_rdev, xattrs, content)


def _content(path: bytes) -> SparseContent:
    with open(path, "rb", buffering=0) as file:
        content = SparseContent(file.seek(0, os.SEEK_END))
        for start, end in _data_ranges(file.fileno()):
            for offset in range(start, end, MIB):
                content.write(offset, os.pread(file.fileno(), min(MIB, end - offset), offset))
    return content


def _data_ranges(descriptor: int) -> Iterator[tuple[int, int]]:
    end = 0
    while True:
        try:
            start = os.lseek(descriptor, end, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:  # lseek(2): no data follows
                return
            raise
        end = os.lseek(descriptor, start, os.SEEK_HOLE)
        yield start, end
