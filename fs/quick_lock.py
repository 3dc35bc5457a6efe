"""A lock that costs next to nothing while it is free."""

import trio


class QuickLock:
    """As ``trio.Lock``, or as ``trio.Semaphore`` with several ``places``: first come, first served.

    But if there is a place, ``async with`` goes on at once. Those of trio let all other tasks run
    before, and each such turn of the event loop costs some 60 us: a synced write took five. And it
    belongs to no task, so a request can hold it until its reply is read.
    """

    __slots__ = ("_free", "_queue")

    def __init__(self, places: int = 1) -> None:
        self._free = places
        self._queue: trio.lowlevel.ParkingLot | None = None

    def locked(self) -> bool:
        """Whether all places are taken."""
        return not self._free

    @property
    def waiting(self) -> int:
        """How many tasks wait for a place."""
        return 0 if self._queue is None else len(self._queue)

    def acquire_nowait(self) -> None:
        """Take a place. The caller has checked that there is one."""
        assert self._free
        self._free -= 1

    def release(self) -> None:
        """Give a place back, or to the task that has waited longest."""
        if self._queue:
            self._queue.unpark()
        else:
            self._free += 1

    async def __aenter__(self) -> None:
        if self._free:
            self._free -= 1
            return
        if self._queue is None:
            self._queue = trio.lowlevel.ParkingLot()
        await self._queue.park()

    async def __aexit__(self, *_: object) -> None:
        self.release()
