"""Checks that mounts of a caching mode provide close-to-open consistency. Does no I/O.

Changes by other mounts need not be visible at once, but: an open after a close reads the closed
data or newer data; names and attributes are no older than the mode allows; and a mount sees its own
changes at once.

The first two rules bound *when* an operation may take effect on the servers: a write between its
call and the return of the close that covers it, a read at any time since the open that it depends
on. With these intervals, a history must be linearizable, as in other modes: see
``linearizability.py``. A read of a mount's own unclosed data reveals nothing about the servers and
is omitted from that history; this module checks that it returns the mount's newest write.
"""

from collections.abc import Iterator
from itertools import groupby
from math import inf
from operator import itemgetter
from typing import NamedTuple

from .linearizability import PERHAPS, Operation
from .register import OK, Read, Write

TTL_MIN_S = 3.0
TTL_MAX_S = 60.0
"""The bounds of the time to live of names and attributes: see ``docs/spec/modes.md``."""
CLOCK_ERROR = 0.02
"""The relative error allowed for a duration, depending on the clock that measures it."""


class RecordedWrite:
    """A write of one register ``through`` a mount, which owns the write until it may be lost. It
    reaches the servers between ``called`` and ``published``; infinity means that it may never reach
    them."""

    __slots__ = ("called", "mount", "published", "register", "returned", "tag", "through", "value")

    def __init__(self, mount: int, register: str, value: int, called: float, tag: int) -> None:
        self.tag = tag
        self.mount = self.through = mount
        self.register = register
        self.value = value
        self.called = called
        self.returned = self.published = inf


class MissedWrite(NamedTuple):
    """A read that returned older data than its own mount had written. ``tags``: those of the older
    write, the mount's write and the read."""

    text: str
    tags: tuple[int, int, int]


class CloseToOpenHistory:
    """The operations of all mounts, with distinct timestamps in seconds. A ``tag`` is passed on to
    the ``Operation``."""

    def __init__(self, *, clocks_jump: bool = False) -> None:
        """``clocks_jump``: clocks are stepped, so the time since the last change is unknown."""
        self._clocks_jump = clocks_jump
        self._last_s = 0.0
        self._written: dict[str, list[RecordedWrite]] = {}
        self._truncations: list[tuple[str, float, float]] = []
        self._read: list[Operation] = []
        self.missed: list[MissedWrite] = []
        """The results that contradict earlier operations of the same mount."""

    def timestamp(self, now_s: float) -> float:
        """Return a new, unique timestamp."""
        self._last_s = max(now_s, self._last_s + 1e-9)
        return self._last_s

    # --- writing -------------------------------------------------------------------------------

    def write(
        self, mount: int, register: str, value: int, called: float, tag: int = 0
    ) -> RecordedWrite:
        """Record the start of a write. The caller sets ``returned`` when the write returns."""
        written = RecordedWrite(mount, register, value, called, tag)
        self._written.setdefault(register, []).append(written)
        return written

    def forget(self, written: RecordedWrite) -> None:
        """Remove a write that was refused and had no effect."""
        self._written[written.register].remove(written)

    def truncate(self, prefix: str, called: float, returned: float) -> None:
        """Record a truncation, on any mount, of the file with registers of this prefix. Concurrent
        writes may have been sent twice: ``docs/spec/modes.md``, mode nfs."""
        self._truncations.append((prefix, called, returned))

    def publish(self, mount: int, prefix: str, called: float, returned: float) -> None:
        """What the mount wrote to registers of this prefix before ``called`` is on the servers."""
        for written in self._unpublished(mount, prefix):
            if written.returned < called:
                written.published = returned

    def lose(self, mount: int, prefix: str = "") -> None:
        """Record that the mount's unpublished writes may take effect at any later time, or
        never."""
        for written in self._unpublished(mount, prefix):
            written.mount = 0  # no mount owns the write any more

    def _unpublished(self, mount: int, prefix: str) -> Iterator[RecordedWrite]:
        for register, found in self._written.items():
            if register.startswith(prefix):
                yield from (each for each in found if (each.mount, each.published) == (mount, inf))

    # --- reading -------------------------------------------------------------------------------

    def read(
        self,
        mount: int,
        register: str,
        value: object,
        since: float,
        called: float,
        now: float,
        tag: int = 0,
    ) -> None:
        """Record a read of ``value``, which must have been current at some time since ``since``."""
        writes = self._written.get(register, [])
        sources = [each for each in writes if each.value == value]
        own = [each for each in writes if each.mount == mount and each.returned < called]
        last = max(own, key=lambda each: each.called, default=None)
        if last is not None and sources and all(_is_before(each, last) for each in sources):
            text = (
                f"{register} was {value} at {now:.6f} s for mount {mount},"
                f" which wrote {last.value} at {last.called:.6f} s"
            )
            self.missed.append(MissedWrite(text, (sources[0].tag, last.tag, tag)))
        elif all(each.through != mount or each.published < called for each in sources):
            self._read.append(Operation(f"mount {mount}", Read(register), since, now, value, tag))

    def cached_since(self, prefix: str, now: float) -> float:
        """The earliest time that a result about names or attributes returned ``now`` may reflect.
        The time to live equals the time since the last change, within bounds."""
        changes = sorted(
            (each.called, each.returned)
            for register, found in self._written.items()
            if register.startswith(prefix)
            for each in found
        )
        last_s = next_change_s = inf
        for called, same_call in groupby(reversed(changes), key=itemgetter(0)):
            asked_s = max((now + called) / 2, now - TTL_MAX_S)
            asked_s = max(called, min(asked_s, now - TTL_MIN_S))
            if next_change_s >= asked_s:
                last_s = min(last_s, asked_s)
            next_change_s = min(next_change_s, *(returned for _, returned in same_call))
        last_s = min(last_s, now - (TTL_MAX_S if self._clocks_jump else TTL_MIN_S))
        return max(0.0, last_s - CLOCK_ERROR * (now - last_s))

    # --- checking ------------------------------------------------------------------------------

    def operations(self) -> list[Operation]:
        """The history that must be linearizable."""
        found = [*self._read]
        for written in (each for several in self._written.values() for each in several):
            what = Write(written.register, written.value)
            operation = Operation(f"mount {written.mount}", what, written.called, tag=written.tag)
            if written.published < inf:
                operation = operation._replace(returned=written.published, answer=OK)
            found.append(operation)
            if self._may_be_sent_twice(written):
                found.append(operation._replace(answer=PERHAPS))
        return _with_distinct_timestamps(found)

    def _may_be_sent_twice(self, written: RecordedWrite) -> bool:
        return any(
            written.register.startswith(prefix)
            and called < written.published
            and written.called < returned
            for prefix, called, returned in self._truncations
        )


def _is_before(first: RecordedWrite, second: RecordedWrite) -> bool:
    """Whether the second is newer, whenever each of them reached the servers."""
    own = first.mount == second.mount and first.returned < second.called
    return own or first.published < second.called


def _with_distinct_timestamps(operations: list[Operation]) -> list[Operation]:
    """Make all timestamps distinct, as a history requires. Several reads may depend on one open,
    and several writes on one close."""
    step = 1e-12
    return [
        each._replace(
            called=each.called - at * step,
            returned=None if each.returned is None else each.returned + at * step,
        )
        for at, each in enumerate(operations)
    ]
