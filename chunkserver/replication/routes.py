"""Chooses how writes reach the other replicas: along the chain, or directly. Pure.

In a chain each server sends the data once, which suits large writes (GFS, section 3.2). The primary
sends a small synchronous write directly to all other replicas, which avoids two hops in series.

All replicas apply writes in the same order, and a write on one route could overtake an earlier
write on the other. The route of a chunk therefore changes only while no write to it is in flight.
"""


class _Route:
    __slots__ = ("count", "direct")

    def __init__(self, direct: bool) -> None:
        self.direct = direct
        self.count = 0


class Routes:
    """The routes of all chunks with writes that other replicas have not answered yet."""

    def __init__(self) -> None:
        self._routes: dict[int, _Route] = {}

    def begin(self, handle: int, *, direct: bool) -> bool:
        """Register a write whose preferred route is ``direct``. Return whether it is sent
        directly."""
        route = self._routes.setdefault(handle, _Route(direct))
        route.count += 1
        return route.direct

    def end(self, handle: int) -> None:
        """Unregister a write after all replicas have answered or failed."""
        route = self._routes[handle]
        route.count -= 1
        if not route.count:
            del self._routes[handle]
