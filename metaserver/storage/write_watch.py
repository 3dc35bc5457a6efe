"""Tells this process whether its reads of the working copy have returned what it has written.

The working copy is read back before it is synced. If the kernel fails a write-back and evicts the
page, such a read returns the old bytes without an error (``File.check_write_back``). So whatever is
derived from the state leaves the process only after a check that *follows* the read. There are
three exits: frames (``Ports.may_send``), log records (``ready_loop.py``), and copies of the state,
which wait for a sync (``trust.py``).
"""

import trio

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk, File


class WorkingCopyLostError(TideError):
    """The working copy may return wrong data. All that was derived from it must be discarded."""


class WriteWatch:
    """Watches the files of all open working copies of one server. A loss lasts until ``reset``."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._files: list[File] = []
        self._lost = trio.Event()
        self.loss: WorkingCopyLostError | None = None

    def add(self, path: str, *, create: bool = False) -> File:
        """Watch a file, from before its first write. The result is only for ``remove``: Linux
        reports an error once to each open file, so a sync in a thread could hide it from a
        check."""
        file = self._disk.open(path, create=create)
        self._files.append(file)
        return file

    def remove(self, file: File) -> None:
        """Stop watching a file, after its last read."""
        self.is_intact()
        self._files.remove(file)
        file.close()

    def is_intact(self) -> bool:
        """Whether all earlier reads were right. This does no I/O."""
        try:
            for file in self._files:
                file.check_write_back()
        except TideError as error:
            self.lose(error.detail)
        return self.loss is None

    def check(self) -> None:
        """Raise ``WorkingCopyLostError`` unless all earlier reads were right."""
        if not self.is_intact():
            assert self.loss is not None
            raise self.lose(self.loss.detail)

    def lose(self, cause: str) -> WorkingCopyLostError:
        """Record a loss, and return an error with the first cause."""
        if self.loss is None:
            self.loss = WorkingCopyLostError(Code.CORRUPT, f"the working copy has failed: {cause}")
            self._lost.set()
        return WorkingCopyLostError(Code.CORRUPT, self.loss.detail)

    async def raise_when_lost(self) -> None:
        """Wait for a loss, and raise it."""
        await self._lost.wait()
        self.check()

    def reset(self) -> None:
        """Forget a loss. All copies are closed, and all that was read from them is discarded."""
        assert not self._files
        self.loss = None
        self._lost = trio.Event()
