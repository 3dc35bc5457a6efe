"""A lock that is nearly free when uncontended."""

import trio


class QuickLock:
    """A first-come, first-served lock like ``trio.Lock``, or a semaphore with several ``permits``.

    If a permit is free, ``async with`` proceeds immediately. The locks of trio first let all other
    tasks run, and each such pass of the event loop costs about 60 us; a synced write needed five.
    The lock is not owned by a task, so a request can hold it until its reply is read.
    """

    __slots__ = ("_free", "_queue")

    def __init__(self, permits: int = 1) -> None:
        self._free = permits
        self._queue: trio.lowlevel.ParkingLot | None = None

    def locked(self) -> bool:
        """Whether all permits are taken."""
        return not self._free

    @property
    def waiting(self) -> int:
        """The number of tasks that wait for a permit."""
        return 0 if self._queue is None else len(self._queue)

    def acquire_nowait(self) -> None:
        """Take a permit. The caller has checked that one is free."""
        assert self._free
        self._free -= 1

    def release(self) -> None:
        """Release a permit, passing it to the longest-waiting task if there is one."""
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
