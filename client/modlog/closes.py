"""The closed files that travel with the write-back log, each at its position in the log. Pure.

A change feed thus shows a close after the data of its file, and before the changes that followed.
"""

from collections import deque
from collections.abc import Callable, Collection, Mapping

from ...fs.limits import FEED_CLOSES_MAX
from ...fs.messages.modlog import BatchedClose


class LoggedCloses:
    """The closes of one mount that wait for earlier changes."""

    def __init__(self, is_written: Callable[[int], bool]) -> None:
        """``is_written``: whether a file is open for writing again. Its next close replaces the
        logged one."""
        self._is_written = is_written
        self._waiting: deque[tuple[int, int]] = deque()
        """The number of changes before each close, and its inode."""
        self._in_batch: list[BatchedClose] = []

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, position: int, inode: int) -> None:
        """Log a close after the first ``position`` changes."""
        self._waiting.append((position, inode))

    def begin_batch(self, first: int, count: int) -> None:
        """Select the closes for ``count`` changes from the position ``first`` on."""
        waiting, selected = self._waiting, self._in_batch
        while waiting and waiting[0][0] <= first + count and len(selected) < FEED_CLOSES_MAX:
            position, inode = waiting.popleft()
            selected.append(BatchedClose(max(0, position - first), inode))

    def for_request(self) -> list[BatchedClose]:
        """The closes to send with the batch now."""
        return [one for one in self._in_batch if not self._is_written(one.inode)]

    def end_batch(self, refused: Collection[int], *, is_last: bool) -> list[int]:
        """Finish an applied batch. The servers have ignored the closes of the files with a
        ``refused`` change. ``is_last``: the log is empty. Returns the files that no batch will
        report."""
        inodes = [one.inode for one in self._in_batch if one.inode in refused]
        self._in_batch = []
        if is_last:
            inodes += [inode for _, inode in self._waiting]
            self._waiting.clear()
        return inodes

    def take_all(self) -> list[int]:
        """Remove and return all files, because the log has lost its changes."""
        inodes = [one.inode for one in self._in_batch] + [inode for _, inode in self._waiting]
        self._in_batch = []
        self._waiting.clear()
        return inodes

    def renumber(self, numbers: Mapping[int, int]) -> None:
        """Translate the numbers of inodes that the log creates."""
        self._waiting = deque((at, numbers.get(inode, inode)) for at, inode in self._waiting)
        self._in_batch = [
            BatchedClose(one.before, numbers.get(one.inode, one.inode)) for one in self._in_batch
        ]
