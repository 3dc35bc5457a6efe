"""Decides whether mounts of a mode that caches have kept close-to-open. Pure.

What others do need not be seen at once, but: who opens a file after it was closed reads what was
closed, or what came later; names and attributes are no older than the mode says; and what a mount
did itself it sees at once.

The first two say *when* an operation may take effect on the servers: a write at any moment from its
call until the close that covers it has returned, an answer at any moment since the open that it
rests on. With these as the bounds of a call, a history must be linearizable, as in other modes: see
``linearizability.py``. What a mount reads of its own and has not closed yet says nothing about the
servers, and is left out there; here it is checked that it is the newest that the mount wrote.
"""

from collections.abc import Iterator
from math import inf

from .linearizability import PERHAPS, Operation
from .objects import OK, Read, Write

TRUST_MIN_S, TRUST_MAX_S = 3.0, 60.0
"""Names and attributes are believed for so long: see ``docs/reference/modes.md``."""
CLOCKS_DIFFER = 0.02
"""That much of a time may be wrong, by who counts it."""


class Written:
    """One register was written ``through`` a mount, and is that one's own until it may be lost. It
    is on the servers from some moment between ``called`` and ``published`` on; infinity: nobody
    knows whether it ever gets there."""

    __slots__ = ("called", "mount", "published", "register", "returned", "through", "value")

    def __init__(self, mount: int, register: str, value: int, called: float) -> None:
        self.mount = self.through = mount
        self.register = register
        self.value = value
        self.called = called
        self.returned = self.published = inf


class Book:
    """What all mounts did, by moments in seconds of which no two are equal."""

    def __init__(self, *, clocks_jump: bool = False) -> None:
        """``clocks_jump``: so nobody knows for how long something has not changed."""
        self._clocks_jump = clocks_jump
        self._last_s = 0.0
        self._written: dict[str, list[Written]] = {}
        self._cuts: list[tuple[str, float, float]] = []
        self._read: list[Operation] = []
        self.wrong: list[str] = []
        """What contradicts what the same mount did before."""

    def moment(self, now_s: float) -> float:
        """A new one."""
        self._last_s = max(now_s, self._last_s + 1e-9)
        return self._last_s

    # --- writing -------------------------------------------------------------------------------

    def write(self, mount: int, register: str, value: int, called: float) -> Written:
        """It is being written: set ``returned`` when that is so."""
        written = Written(mount, register, value, called)
        self._written.setdefault(register, []).append(written)
        return written

    def forget(self, written: Written) -> None:
        """It was refused, and came to nothing."""
        self._written[written.register].remove(written)

    def cut(self, prefix: str, called: float, returned: float) -> None:
        """The file with registers of this prefix was truncated, wherever. What was being written
        meanwhile may have been sent twice: ``docs/reference/posix.md``, known exceptions."""
        self._cuts.append((prefix, called, returned))

    def publish(self, mount: int, prefix: str, called: float, returned: float) -> None:
        """What the mount wrote to registers of this prefix before ``called`` is on the servers."""
        for written in self._unpublished(mount, prefix):
            if written.returned < called:
                written.published = returned

    def lose(self, mount: int, prefix: str = "") -> None:
        """What it wrote and did not publish may be there or not, at any time later."""
        for written in self._unpublished(mount, prefix):
            written.mount = 0  # so it is nobody's own any more

    def _unpublished(self, mount: int, prefix: str) -> Iterator[Written]:
        for register, found in self._written.items():
            if register.startswith(prefix):
                yield from (each for each in found if (each.mount, each.published) == (mount, inf))

    # --- reading -------------------------------------------------------------------------------

    def read(
        self, mount: int, register: str, value: object, since: float, called: float, now: float
    ) -> None:
        """It was ``value``, which is to be that of some moment since ``since``."""
        all_of_it = self._written.get(register, [])
        sources = [each for each in all_of_it if each.value == value]
        own = [each for each in all_of_it if each.mount == mount and each.returned < called]
        last = max(own, key=lambda each: each.called, default=None)
        if last is not None and sources and all(_is_before(each, last) for each in sources):
            self.wrong.append(
                f"{register} was {value} at {now:.6f} s for mount {mount},"
                f" which wrote {last.value} at {last.called:.6f} s"
            )
        elif all(each.through != mount or each.published < called for each in sources):
            self._read.append(Operation(f"mount {mount}", Read(register), since, now, value))

    def trusted_since(self, prefix: str, now: float) -> float:
        """Of which moment an answer about names or attributes may be that is given ``now``: it was
        believed for as long as nothing had changed, within bounds."""
        changes = [
            (each.called, each.returned)
            for register, found in self._written.items()
            if register.startswith(prefix)
            for each in found
        ]
        last_s = inf
        for called, _ in changes:
            asked_s = max((now + called) / 2, now - TRUST_MAX_S)
            asked_s = max(called, min(asked_s, now - TRUST_MIN_S))
            later = [each for each in changes if each[0] > called and each[1] < asked_s]
            if not later:
                last_s = min(last_s, asked_s)
        last_s = min(last_s, now - (TRUST_MAX_S if self._clocks_jump else TRUST_MIN_S))
        return max(0.0, last_s - CLOCKS_DIFFER * (now - last_s))

    # --- judging -------------------------------------------------------------------------------

    def operations(self) -> list[Operation]:
        """What must be linearizable."""
        found = [*self._read]
        for written in (each for several in self._written.values() for each in several):
            what = Write(written.register, written.value)
            operation = Operation(f"mount {written.mount}", what, written.called)
            if written.published < inf:
                operation = operation._replace(returned=written.published, answer=OK)
            found.append(operation)
            if self._may_be_sent_twice(written):
                found.append(operation._replace(answer=PERHAPS))
        return _with_moments_of_their_own(found)

    def _may_be_sent_twice(self, written: Written) -> bool:
        return any(
            written.register.startswith(prefix)
            and called < written.published
            and written.called < returned
            for prefix, called, returned in self._cuts
        )


def _is_before(first: Written, second: Written) -> bool:
    """Whether the second is newer, whenever each of them reached the servers."""
    own = first.mount == second.mount and first.returned < second.called
    return own or first.published < second.called


def _with_moments_of_their_own(operations: list[Operation]) -> list[Operation]:
    """Several answers may rest on one open, and several writes on one close: in a history no two
    moments are equal."""
    step = 1e-12
    return [
        each._replace(
            called=each.called - at * step,
            returned=None if each.returned is None else each.returned + at * step,
        )
        for at, each in enumerate(operations)
    ]
