"""Executes the steps of one mount in a litmus test, with real system calls."""

import errno
import fcntl
import mmap
import os
from contextlib import suppress
from pathlib import Path

from ....fs.limits import KIB
from . import contents
from .links import Link
from .model import ERROR_PREFIX
from .steps import (
    BLOCK_BYTES,
    NAMES,
    Action,
    AddOne,
    Append,
    Close,
    CountRecords,
    Create,
    Delete,
    Disconnect,
    File,
    Lock,
    Lookup,
    Make,
    Map,
    MapSync,
    Number,
    Open,
    Peek,
    Publish,
    Read,
    Reconnect,
    Rename,
    Size,
    Store,
    Sync,
    TryLock,
    TryPeek,
    Unlock,
    Unmap,
    Write,
)

NUMBER_BYTES = 8
READ_BYTES = 1_020 * KIB
"""The size of one read(2): as much as `strict` reads atomically, more than any test file."""
NOT_HERE = "not here"
"""The observation for a file that is unavailable offline."""
NONE = "none"
"""The observation for a conflict copy that does not exist."""


class Actor:
    """Executes actions in ``directory``, the test directory as seen through one mount."""

    def __init__(self, who: int, directory: Path, files: tuple[File, ...], link: Link) -> None:
        self._who = who
        self._path = directory
        self._link = link
        self._directory = -1
        self._block_bytes = {file.name: file.block_bytes for file in files}
        self._open: dict[str, int] = {}
        self._maps: dict[str, mmap.mmap] = {}

    def prepare(self, files: tuple[File, ...]) -> None:
        """Create the directory and the files that exist before the first step."""
        self._path.mkdir()
        for file in files:
            block = contents.block(file.word, file.block_bytes)
            (self._path / file.name).write_bytes(block * file.blocks)

    def enter(self) -> None:
        """Open the directory, so that a step looks up only its own name and not a whole path."""
        self._directory = os.open(self._path, os.O_PATH | os.O_DIRECTORY)

    def do(self, action: Action) -> str:
        """Execute an action. Returns its observation, or the error of a failed call."""
        try:
            return self._do(action)
        except OSError as error:
            return f"{ERROR_PREFIX}{error.strerror or error}"

    def close(self) -> None:
        """Close everything, and ignore errors."""
        for mapping in self._maps.values():
            mapping.close()
        self._maps.clear()
        for descriptor in (*self._open.values(), self._directory):
            with suppress(OSError):
                os.close(descriptor)
        self._open.clear()
        self._directory = -1

    def _opened(self, name: str, flags: int) -> int:
        return os.open(name, flags, 0o644, dir_fd=self._directory)

    def _do(self, action: Action) -> str:
        match action:
            case Lookup() | Size() | Create() | Make() | Publish() | Rename() | Delete():
                return self._do_to_name(action)
            case Map() | Store() | MapSync() | Unmap():
                return self._do_to_mapping(action)
            case Lock() | TryLock() | Unlock():
                return self._lock(action)
            case Peek() | TryPeek() | Number() | CountRecords():
                return self._read_file(action)
            case Disconnect() | Reconnect():
                return self._do_to_link(action)
            case _:
                return self._do_to_open_file(action)

    def _do_to_name(self, action: Lookup | Size | Create | Make | Publish | Rename | Delete) -> str:
        match action:
            case Lookup(name):
                try:
                    os.stat(name, dir_fd=self._directory)
                except FileNotFoundError:
                    return "absent"
                return "there"
            case Size(name):
                size = os.stat(name, dir_fd=self._directory).st_size / self._block_bytes[name]
                return f"{size:g} block{'' if size == 1 else 's'}"
            case Create(name):
                flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
                os.close(self._opened(name, flags))
            case Make(name, word):
                with open(self._opened(name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), "wb") as file:
                    file.write(contents.block(word, BLOCK_BYTES))
            case Publish(name, word, blocks):
                new = self._opened(f"{name}.new", os.O_WRONLY | os.O_CREAT | os.O_EXCL)
                with open(new, "wb") as file:
                    file.write(contents.block(word, self._block_bytes[name]) * blocks)
                self._rename(f"{name}.new", name)
            case Rename(old, new_name):
                self._rename(old, new_name)
            case Delete(name):
                os.unlink(name, dir_fd=self._directory)
        return ""

    def _rename(self, old: str, new: str) -> None:
        os.rename(old, new, src_dir_fd=self._directory, dst_dir_fd=self._directory)

    def _do_to_open_file(self, action: Open | Close | Write | Read | Sync | Append | AddOne) -> str:
        name = action.file
        match action:
            case Open():
                append = os.O_APPEND | os.O_WRONLY if action.to_append else 0
                flags = append or (os.O_RDWR if action.to_write else os.O_RDONLY)
                self._open[name] = self._opened(name, flags)
            case Close():
                os.close(self._open.pop(name))
            case Write():
                size = self._block_bytes[name]
                block = contents.block(action.word, size)
                for number in range(action.first, action.first + action.blocks):
                    os.pwrite(self._open[name], block, number * size)
            case Read():
                return contents.described(_all(self._open[name]), self._block_bytes[name])
            case Sync():
                os.fsync(self._open[name])
            case Append():
                for number in range(action.records):
                    os.write(self._open[name], contents.record(NAMES[self._who], number))
            case AddOne():
                number = int(os.pread(self._open[name], NUMBER_BYTES, 0) or b"0")
                os.pwrite(self._open[name], b"%0*d" % (NUMBER_BYTES, number + 1), 0)
                return f"{number} to {number + 1}"
        return ""

    def _read_file(self, action: Peek | TryPeek | Number | CountRecords) -> str:
        direct = os.O_DIRECT if isinstance(action, Peek) and action.direct else 0
        name = action.file
        if isinstance(action, Peek | CountRecords) and action.beside:
            name = self._beside(action.file)
            if not name:
                return NONE
        try:
            data = self._content(name, direct)
        except OSError as error:
            if isinstance(action, TryPeek) and error.errno == errno.ENONET:
                return NOT_HERE
            raise
        match action:
            case Peek(name) | TryPeek(name):
                return contents.described(data, self._block_bytes.get(name, BLOCK_BYTES))
            case Number():
                return str(int(data or b"0"))
            case CountRecords():
                return contents.counted(data)

    def _content(self, name: str, flags: int) -> bytes:
        descriptor = self._opened(name, os.O_RDONLY | flags)
        try:
            return _all(descriptor)
        finally:
            os.close(descriptor)

    def _beside(self, name: str) -> str:
        """Return the name of the conflict copy of a file (`client/coda/disconnected/conflicts.py`);
        empty if there is none."""
        names = (other for other in os.listdir(self._path) if other.startswith(f"{name} (conflict"))
        return next(names, "")

    def _do_to_mapping(self, action: Map | Store | MapSync | Unmap) -> str:
        name = action.file
        match action:
            case Map():
                self._maps[name] = mmap.mmap(self._open[name], self._block_bytes[name])
            case Store():
                size = self._block_bytes[name]
                self._maps[name][:size] = contents.block(action.word, size)
            case MapSync():
                self._maps[name].flush()
            case Unmap():
                self._maps.pop(name).close()
        return ""

    def _do_to_link(self, action: Disconnect | Reconnect) -> str:
        match action:
            case Disconnect(weak):
                self._link.cut(weak=weak)
            case Reconnect():
                self._link.join()
        return ""

    def _lock(self, action: Lock | TryLock | Unlock) -> str:
        descriptor = self._open[action.file]
        match action:
            case Lock():
                fcntl.flock(descriptor, fcntl.LOCK_EX)
            case Unlock():
                fcntl.flock(descriptor, fcntl.LOCK_UN)
            case TryLock():
                try:
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    return "refused"
                return "got it"
        return ""


def _all(descriptor: int) -> bytes:
    """The whole content of an open file."""
    pieces: list[bytes] = []
    with mmap.mmap(-1, READ_BYTES) as memory:  # page-aligned, as O_DIRECT requires
        while length := os.preadv(descriptor, [memory], len(pieces) * READ_BYTES):
            pieces.append(memory[:length])
            if length < READ_BYTES:
                break
    return b"".join(pieces)
