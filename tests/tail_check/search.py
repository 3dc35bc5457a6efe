"""Visits every reachable state of a file with an open tail, breadth first."""

import gc
from collections import deque
from itertools import chain
from typing import NamedTuple

from .leader import leader_steps
from .parts import OTHER, first_metadata
from .replicas import replica_steps
from .world import FIRST_DATA, Replica, World, Writer
from .writer import opened, writer_steps

VERSION_MAX = 40
"""Each attempt uses up a version, and only a fault or a call causes another attempt."""


class Bounds(NamedTuple):
    """The writer makes ``calls`` calls of these ``kinds``: log (append and fsync), append, sync,
    overwrite (of uncommitted data) and truncate. The other client makes ``other_calls``, each a
    read or an append.

    Each of the ``faults`` happens at most as often as it is listed. The writer: crash, pause (its
    session expires), drop (a Commit), unclosed (``CloseTail`` fails). A replica: kill, power (of
    its machine, or of its disk alone), down (for good), timeout. The leader: failover, repair (a
    copy to a spare or stale replica).
    """

    calls: int
    kinds: str = "log"
    faults: str = ""
    other_calls: int = 0
    replicas: int = 2
    spares: int = 0


class ViolationError(Exception):
    """Its text has a shortest sequence of steps that leads to the violation."""


def explore(bounds):
    """Return the number of states, or raise ViolationError."""
    gc.disable()  # it would scan millions of tuples, again and again
    try:
        return _Search(bounds).run()
    finally:
        gc.enable()


class _Search:
    def __init__(self, bounds):
        self._bounds = bounds
        self._tails = {}

    def _start(self):
        bounds, metadata = self._bounds, first_metadata()
        replicas = (Replica(1, FIRST_DATA, FIRST_DATA, is_granted=True),) * bounds.replicas
        replicas += (Replica(),) * bounds.spares
        writer, faults = Writer(metadata.file, bounds.calls), tuple(bounds.faults.split())
        return opened(World(metadata, replicas, writer, faults, bounds.other_calls), self._tails)

    def run(self):
        start = self._start()
        parents, queue = {_key(start): None}, deque([start])
        while queue:
            world = queue.popleft()
            try:
                _check(world)
                is_final = True
                for fault, _, after in self._steps(world):
                    is_final = is_final and fault is not None
                    if parents.setdefault(_key(after), entry := (world,)) is entry:
                        queue.append(after)
                _check_progress(world, is_final)
            except AssertionError as error:
                lines = [f"{error}, after:", *self._trace(parents, world)]
                raise ViolationError("\n".join(lines)) from error
        return len(parents)

    def _steps(self, world):
        own = writer_steps(world, self._bounds, self._tails)
        for fault, text, after in chain(own, replica_steps(world), leader_steps(world)):
            if after != world:
                yield fault, text, _observed(_without(after, fault) if fault else after)

    def _trace(self, parents, world):
        lines = [f"  leaves the size {world.metadata.file.size} and {world.history}"]
        lines += (f"  replica {at}: {one[:5]}" for at, one in enumerate(world.replicas))
        while (entry := parents[_key(world)]) is not None:
            text = next(text for _, text, after in self._steps(entry[0]) if after == world)
            lines.insert(0, f"  {text}")
            (world,) = entry
        return lines


def _key(world):
    """Equal for worlds that differ only in the order of the replicas."""
    return world[0], *sorted(world.replicas, key=hash), *world[2:]


def _without(world, fault):
    at = world.faults.index(fault)
    return world._replace(faults=world.faults[:at] + world.faults[at + 1 :])


def _observed(world):
    """The other client sees each size that the gate would show to it."""
    size = world.metadata.file.size
    is_seen = size > world.history.size and OTHER not in world.metadata.hidden_from
    return world.with_history(size=size) if is_seen else world


# --- the invariants


def _check(world):
    """Once the gate is open, the writer may be gone, and any current replica may be the last."""
    if OTHER in world.metadata.hidden_from:
        return
    size, history = world.metadata.file.size, world.history
    for replica in world.current:
        for content in (replica.disk[:size], replica.data[:size]):
            # An overwrite may have replaced a synced letter.
            assert history.synced.issubset(content + content.lower()), "a synced byte is lost"
        for content in (replica.disk[:size], replica.data[:size]):
            is_written = history.written.issuperset(content.ljust(size, b"\0"))
            assert is_written, "a byte appears that nobody wrote"
            assert len(set(content.lower())) == size, "an append appears twice"
    assert size >= history.size, "the size goes back"


def _check_progress(world, is_final):
    """``is_final``: only faults can happen. No step can be undone, so each run ends that way,
    unless it repeats attempts for ever."""
    metadata, writer = world.metadata, world.writer
    if not any(one.is_up for one in world.current):
        return
    assert metadata.chunk.version < VERSION_MAX, "the attempts never end"
    if is_final:
        is_abandoned = metadata.tail is not None and metadata.tail.session not in metadata.sessions
        assert not is_abandoned, "the recovery never ends"
        assert not world.other_waits, "the other client waits for ever"
        assert writer is None or not (writer.owed or writer.has_changes), "the writer never ends"
