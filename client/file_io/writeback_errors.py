"""Reports write-back errors once to each open file. Does no I/O.

The rules are those of Linux's errseq_t (Documentation/filesystems/vfs.rst, "Handling errors during
writeback"). Each open file or directory reports an error once, at its next write(2), fsync(2) or
close(2). Linux numbers the errors, and each open file stores the last number that it reported.
Here errors are few and open files many, so each error stores the open files that must still report
it.

An error that has never been reported is also reported by the fsync(2) of a later open, unless the
file has been emptied since. It never fails the write(2) or close(2) of a later open: a program that
saves the file would stop after its truncation. Errors that were never reported are reported at
unmount. An error counts as reported once the user has discarded its change from the salvage store.
"""

import errno
from collections.abc import Callable, Collection, Iterable

from ...fs.errors import Code, TideError
from ..salvage.changes import NoSalvage, Salvage, WriteError, cause_of

_OF_WRITES = frozenset(
    {errno.EIO, errno.ENOSPC, errno.EDQUOT, errno.ESTALE, errno.EACCES, errno.EROFS}
)


def as_write_error(error: TideError) -> TideError:
    """The error of a lost change, for write(2), fsync(2) and close(2). Their callers expect no
    error about names, such as EEXIST."""
    return error if error.errno in _OF_WRITES else TideError(Code.DEVICE_ERROR, cause_of(error))


class _Loss:
    """One error, shared by all affected inodes. ``waiting`` has the open files yet to report it."""

    __slots__ = ("emptied", "error", "inodes", "is_reported", "waiting")

    def __init__(self, inodes: Iterable[int], error: TideError, waiting: Iterable[object]) -> None:
        self.inodes = tuple(inodes)
        self.error = error
        self.waiting = set(waiting)
        self.is_reported = False
        self.emptied: set[int] = set()


class WritebackErrors:
    """The last error of each inode of a mount."""

    def __init__(
        self, open_on: Callable[[Collection[int]], Iterable[object]], salvage: Salvage | None = None
    ) -> None:
        """``open_on`` returns the files and directories that are open on any of the given
        inodes."""
        self._open_on = open_on
        self._salvage = salvage or NoSalvage()
        self._last: dict[int, _Loss] = {}
        self.inodes: Collection[int] = self._last.keys()
        """The inodes that have an error."""

    def add(self, inodes: Collection[int], error: TideError, recorded_for: int = 0) -> None:
        """Record that a change to these inodes was lost. ``recorded_for``: the inode under which
        the salvage store has the change, if that is none of them."""
        for earlier in {self._last[inode] for inode in inodes if inode in self._last}:
            self._is_unreported(earlier)  # while the store still knows what was discarded
        self._salvage.forget_discarded(inodes)
        loss = _Loss([recorded_for] if recorded_for else inodes, error, self._open_on(inodes))
        for inode in inodes:
            self._last[inode] = loss

    def _is_unreported(self, loss: _Loss) -> bool:
        loss.is_reported = loss.is_reported or self._salvage.is_discarded(loss.inodes)
        return not loss.is_reported

    def emptied(self, inode: int) -> None:
        """Record a truncation to 0, after which the contents do not depend on the lost change."""
        if (loss := self._last.get(inode)) is not None:
            loss.emptied.add(inode)

    def raise_unreported(self, inode: int, opened: object, *, syncs: bool = False) -> None:
        """Raise the error of an inode, if ``opened`` must still report it."""
        loss = self._last.get(inode)
        if loss is None:
            return
        is_news = syncs and inode not in loss.emptied and self._is_unreported(loss)
        if is_news or opened in loss.waiting:
            self.reported(inode, opened, loss.error)
            raise loss.error.copy()

    def reported(self, inode: int, opened: object, error: TideError) -> None:
        """Record that a call on ``opened`` fails with ``error``, which may be its pending error."""
        loss = self._last.get(inode)
        if loss is not None and loss.error.code is error.code:
            loss.waiting.discard(opened)
            loss.is_reported = True

    def not_reported(self, inode: int) -> None:
        """Undo the last report, which no application saw because its process had exited."""
        loss = self._last.get(inode)
        if loss is not None:
            loss.is_reported = False

    def closed(self, inode: int, opened: object) -> None:
        """Record that ``opened`` was closed."""
        loss = self._last.get(inode)
        if loss is not None:
            loss.waiting.discard(opened)
            if loss.is_reported and not loss.waiting:
                del self._last[inode]

    def take_unreported(self) -> list[WriteError]:
        """Return the errors that were never reported, and mark them as reported."""
        found = []
        for loss in self._last.values():
            if self._is_unreported(loss):
                loss.is_reported = True
                found.append(WriteError(loss.inodes, loss.error))
        return found

    def export(self) -> list[tuple[list[int], WriteError, bool, set[object]]]:
        """For each error: the inodes whose last error it is, the error, whether it was reported,
        and the open files that must still report it."""
        inodes: dict[_Loss, list[int]] = {}
        for inode, loss in self._last.items():
            inodes.setdefault(loss, []).append(inode)
        return [
            (
                affected,
                WriteError(loss.inodes, loss.error),
                not self._is_unreported(loss),
                loss.waiting,
            )
            for loss, affected in inodes.items()
        ]

    def inherit(
        self, inodes: list[int], error: WriteError, waiting: Iterable[object], *, is_reported: bool
    ) -> None:
        """Adopt one error of a predecessor."""
        loss = _Loss(error.inodes, error.error, waiting)
        loss.is_reported = is_reported
        self._last.update(dict.fromkeys(inodes, loss))
