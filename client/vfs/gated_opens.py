"""Passes the opens of a vfs through its ``OpenGate``."""

import os
from functools import partial

from ..servers.maybe_awaitable import MaybeAwaitable
from ..servers.open_gate import OpenGate
from .core import Core
from .files import FileOperations
from .interface import Caller, Known, OpenedFile


class GatedOpens:
    """Has the methods of ``FileOperations`` that open a file."""

    def __init__(self, operations: FileOperations, core: Core, gate: OpenGate) -> None:
        self._operations = operations
        self._gate = gate
        self._files = core.files
        self._directories = core.open_files.directories
        gate.serve(self)

    def written(self) -> tuple[list[int], list[int]]:
        """Implements ``UsedFiles``."""
        return (
            [file.inode for file in self._files.all_open() if file.writers],
            [file.inode for file in self._files.modified()],
        )

    def reading(self) -> list[int]:
        """Implements ``UsedFiles``. A mapping holds its file open: the kernel sends RELEASE only
        when the last reference ends (libfuse, ``fuse_lowlevel_ops.release``)."""
        files = [file.inode for file in self._files.all_open() if not file.writers]
        return files + [
            directory.inode for directory in self._directories.all() if directory.is_in_use
        ]

    def open(
        self, inode: int, flags: int, *, kill_privileges: bool = False
    ) -> MaybeAwaitable[OpenedFile]:
        writes = bool(flags & (os.O_ACCMODE | os.O_TRUNC))
        if not (writes or self._gate.is_switching):
            return self._operations.open(inode, flags, kill_privileges=kill_privileges)
        opener = partial(self._operations.open, inode, flags, kill_privileges=kill_privileges)
        return self._gate.admit(inode, opener, writes=writes)

    def create(
        self, parent: int, name: bytes, mode: int, flags: int, caller: Caller
    ) -> MaybeAwaitable[tuple[Known, OpenedFile]]:
        opener = partial(self._operations.create, parent, name, mode, flags, caller)
        return self._gate.admit(parent, opener, writes=True)

    def tmpfile(
        self, parent: int, mode: int, flags: int, caller: Caller
    ) -> MaybeAwaitable[tuple[Known, OpenedFile]]:
        opener = partial(self._operations.tmpfile, parent, mode, flags, caller)
        return self._gate.admit(parent, opener, writes=True)
