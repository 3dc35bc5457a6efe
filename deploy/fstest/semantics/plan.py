"""Distributes the tests of one mode among its mounts, so that their waits overlap. Does no I/O.

A mount serves one test at a time. Its round trips are counted per mount, and in mode ``nfs`` any
change that it detects makes it revalidate its negative entries. Two tests on one mount would
therefore change each other's results. Tests overlap on disjoint pairs of mounts instead.
"""

from collections.abc import Sequence
from typing import NamedTuple

from .model import Litmus
from .steps import NAMES, Until

PAIR = 2


class Share(NamedTuple):
    """Tests that run in sequence on the mounts with these indexes, in a directory of their own."""

    directory: str
    mounts: range
    tests: Sequence[Litmus]


class ModePlan(NamedTuple):
    """The work of one mode. The ``pairs`` run concurrently, and ``wide`` runs after them: its tests
    need more than two mounts."""

    mode: str
    pairs: Sequence[Share]
    wide: Share

    @property
    def shares(self) -> list[Share]:
        """The shares that have tests."""
        return [share for share in (*self.pairs, self.wide) if share.tests]

    @property
    def mounts(self) -> int:
        """The number of mounts."""
        return len(self.wide.mounts)


def plan_of(mode: str, tests: Sequence[Litmus], *, overlap: bool) -> ModePlan:
    """Plan the tests of a mode. The plan does not depend on timing, so a test has the same
    predecessors in every run. Tests that may wait come first: other modes use the CPU meanwhile."""
    narrow = [test for test in tests if test.mounts <= PAIR]
    count = max(test.mounts for test in tests)
    if overlap and sum(map(_may_wait, narrow)) > 1:
        count = len(NAMES)
    narrow.sort(key=lambda test: not _may_wait(test))
    everyone = range(count)
    width = max(count // PAIR, 1) if overlap else 1
    pairs = [
        Share(f"{mode}-{at + 1}", everyone[at * PAIR : (at + 1) * PAIR], narrow[at::width])
        for at in range(width)
    ]
    wide = [test for test in tests if test.mounts > PAIR]
    return ModePlan(
        mode, [pair for pair in pairs if pair.tests], Share(f"{mode}-all", everyone, wide)
    )


def _may_wait(test: Litmus) -> bool:
    return any(isinstance(part, Until) for part in test.program)
