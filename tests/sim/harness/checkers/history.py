"""Records the calls and results of callers, in the order of the simulator's single event loop."""

from typing import Any

from tidefs.deploy.fstest.stress.checkers.linearizability import NEVER, Operation

from .byte_objects import needs_chunks
from .lives import Lives
from .objects import only_looks


class History:
    """Operations of all callers of one run."""

    def __init__(self) -> None:
        self._moment = 0
        self._operations: dict[float, Operation] = {}
        self.lives = Lives(only_looks, needs_chunks)

    def call(self, client: str, what: Any) -> int:
        """Record a call and return its number. It is pending until ``returned`` is called."""
        moment = self._next_moment()
        self._operations[moment] = Operation(client, what, moment)
        return moment

    def returned(self, number: int, answer: Any, moment: int | None = None) -> None:
        """Record the result. ``moment``: an earlier return time, for a result that is learnt
        late."""
        operation = self._operations[number]
        assert operation.answer is NEVER, operation
        returned = self._next_moment() if moment is None else moment
        self._operations[number] = operation._replace(returned=returned, answer=answer)

    def passed(self) -> int:
        """Return a timestamp for a later call of ``returned``."""
        return self._next_moment()

    def happened_since(self, moment: float, client: str, what: Any, answer: Any) -> None:
        """Record an operation that no caller requested, and that happened between ``moment`` and
        now."""
        called = moment + 0.5
        while called in self._operations:
            called += 0.001
        self._operations[called] = Operation(client, what, called, self._next_moment(), answer)

    @property
    def now(self) -> float:
        """The timestamp of the latest event."""
        return self._moment

    def came_to_nothing(self, number: int) -> None:
        """Remove an operation that had no effect, and whose error reveals nothing about the
        object."""
        del self._operations[number]

    def operations(self) -> list[Operation]:
        """The operations in call order."""
        return [self._operations[called] for called in sorted(self._operations)]

    def _next_moment(self) -> int:
        self._moment += 1
        self.lives.look(self._moment)
        return self._moment
