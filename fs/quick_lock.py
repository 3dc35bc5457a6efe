"""A lock that costs next to nothing while it is free."""

import trio


class QuickLock:
    """As ``trio.Lock``, or as ``trio.Semaphore`` with several ``places``: first come, first served.

    But if there is a place, ``async with`` goes on at once. Those of trio let all other tasks run
    before, and each such turn of the event loop costs some 60 us: a synced write took five.
    """

    __slots__ = ("_places",)

    def __init__(self, places: int = 1) -> None:
        self._places = trio.Lock() if places == 1 else trio.Semaphore(places)

    def locked(self) -> bool:
        """Whether the only place is taken."""
        assert isinstance(self._places, trio.Lock)
        return self._places.locked()

    @property
    def waiting(self) -> int:
        """How many tasks wait for a place."""
        return self._places.statistics().tasks_waiting

    async def __aenter__(self) -> None:
        try:
            self._places.acquire_nowait()
        except trio.WouldBlock:
            await self._places.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._places.release()
