"""Enumerates the pairs of histories, and their faults. Does no I/O.

Two reductions keep the number small:

- *Independence.* All calls of a pair are connected: each affects another, or depends on one. A
  pair that falls into unrelated parts adds nothing to those parts, because every case has an
  unrelated program anyway.
- *Symmetry.* Histories of two remote calls count once if they differ only in their order, or in
  what they write, apart from binary data. Pairs that are interrupted get them all.
"""

from contextlib import suppress
from functools import cache
from itertools import combinations
from typing import NamedTuple

from .local_disk import (
    CALLS,
    INITIAL,
    WITH_CHUNKS,
    Data,
    ImpossibleError,
    Mode,
    Name,
    is_binary,
    play,
    step,
)

LOCAL_MAX, REMOTE_MAX = 3, 2
FAULTY_CALLS_MAX = 4
"""Pairs with up to this many calls also get a lost lock and full disks."""
INTERRUPTED_CALLS_MAX = 3
"""Pairs with up to this many calls are also interrupted at each request."""

FULL_CLUSTER, FULL_SALVAGE = "chunkservers", "salvage"
LATE_REMOTE, LOST_REPLY = "late remote", "lost reply"


class Case(NamedTuple):
    """``locked``: the positions of the local calls whose process loses a lock. ``full``: the disks
    without space. ``interruption``: what happens at the request number ``at`` of the replay. The
    request 0 is a batch from before the outage."""

    local: tuple[str, ...]
    remote: tuple[str, ...] = ()
    locked: tuple[int, ...] = ()
    full: str = ""
    interruption: str = ""
    at: int = 0


def _histories(length, side, calls):
    """The steps of each possible history, the shorter ones first."""
    found = [()]
    for steps in found:  # the list grows
        for call in calls if len(steps) < length else ():
            with suppress(ImpossibleError):
                tree = steps[-1].after if steps else INITIAL
                found.append((*steps, step(tree, call, f"{side}{len(steps)}")))
    return found


@cache
def _remote_histories(calls, *, are_distinct):
    """The calls and the footprints of each. ``are_distinct``: see "Symmetry"."""
    found = {}
    for steps in _histories(REMOTE_MAX, "R", calls):
        found.setdefault(_appearance(steps) if are_distinct and steps[1:] else _calls(steps), steps)
    return [(_calls(steps), _footprints(steps)) for steps in found.values()]


def _appearance(steps):
    """All that a returning mount can learn of a history, except which text was written."""
    tree = steps[-1].after
    names = {key: inode for key, inode in tree.items() if type(key) is Name}
    new = {inode: key for key, inode in names.items() if Mode(inode) not in INITIAL}
    revised = {one for step in steps if not step.writes for one in step.subjects}
    return frozenset(
        (
            key.name,
            new.get(key.directory, key.directory),
            None if inode in new else (inode, inode in revised),
            tree[Mode(inode)],
            tree.get(Data(inode)) == INITIAL.get(Data(inode)),
            any(map(is_binary, tree.get(Data(inode), ()))),
        )
        for key, inode in names.items()
    )


def _remotes_for(local, calls):
    return _remote_histories(calls, are_distinct=len(local) + REMOTE_MAX > INTERRUPTED_CALLS_MAX)


def _calls(steps):
    return tuple(one.call for one in steps)


def _footprints(steps):
    return [(one.affects, one.depends_on) for one in steps]


def _is_connected(footprints):
    reached, rest = footprints[:1], footprints[1:]
    for affects, depends_on in reached:  # the list grows
        near = [one for one in rest if one[0] & depends_on or one[1] & affects]
        reached += near
        rest = [one for one in rest if one not in near]
    return not rest


def variants(local, remote):
    """The cases of a pair, without interruptions."""
    yield Case(local, remote)
    if len(local) + len(remote) > FAULTY_CALLS_MAX:
        return
    # With a remote call, the process that loses its lock makes one call.
    for count in range(1, 2 if remote else len(local) + 1):
        for locked in combinations(range(len(local)), count):
            yield Case(local, remote, locked)
    if any(call.startswith(WITH_CHUNKS) for call in local):
        yield Case(local, remote, full=FULL_CLUSTER)
    if len(local) + len(remote) < FAULTY_CALLS_MAX:
        yield Case(local, remote, () if remote else (0,), FULL_SALVAGE)


def is_interrupted(case):
    is_short = len(case.local) + len(case.remote) <= INTERRUPTED_CALLS_MAX
    return is_short and not case.full and not (case.locked and case.remote)


def all_cases(part=0, parts=1, calls=CALLS):
    """One of ``parts`` shares of the complete enumeration."""
    for steps in _histories(LOCAL_MAX, "L", calls)[1 + part :: parts]:
        footprints = _footprints(steps)
        for remote, theirs in _remotes_for(steps, calls):
            if _is_connected(footprints + theirs):
                yield from variants(_calls(steps), remote)


def random_case(random, calls=CALLS):
    """A case of the complete enumeration. Short pairs are more likely than there."""
    ends = 1, len(calls), len(calls), None, None, None  # the shorter histories come first
    while True:
        local = tuple(random.choices(calls, k=random.choice((1, 2, 2, 3, 3, 3, 3))))
        remote, theirs = random.choice(_remotes_for(local, calls)[: random.choice(ends)])
        with suppress(ImpossibleError):
            if _is_connected(_footprints(play(INITIAL, local, "L")) + theirs):
                return random.choice(list(variants(local, remote)))
