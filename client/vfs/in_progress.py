"""Counts operations in progress, and lets callers wait for them to finish."""

from collections.abc import Collection

import trio


class InProgress:
    """How many operations of one kind are in progress for each inode."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        self.inodes: Collection[int] = self._counts.keys()
        """The inodes with an operation in progress."""
        self._ended = trio.lowlevel.ParkingLot()

    def begins(self, inode: int) -> None:
        self._counts[inode] = self._counts.get(inode, 0) + 1

    def ends(self, inode: int) -> None:
        self._counts[inode] -= 1
        if not self._counts[inode]:
            del self._counts[inode]
            self._ended.unpark_all()

    def is_none(self, inode: int) -> bool:
        """Whether no operation is in progress for the inode."""
        return inode not in self._counts

    async def wait_none(self, inode: int) -> None:
        """Wait until no operation is in progress for the inode."""
        while inode in self._counts:
            await self._ended.park()

    async def wait_idle(self) -> None:
        """Wait until no operation is in progress for any inode."""
        while self._counts:
            await self._ended.park()
