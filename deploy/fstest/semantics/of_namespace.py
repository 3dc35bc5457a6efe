"""Litmus tests of namespace changes, and of a leader failure. Pure."""

from .guarantees import MODES, guaranteed
from .model import Litmus, Outcome
from .steps import (
    A,
    B,
    File,
    KillLeader,
    Step,
    Until,
    closes,
    creates,
    deletes,
    locks,
    looks_up,
    opens,
    peeks,
    renames,
    syncs,
    tries_lock,
    writes,
)

_NAMES_SOURCE = "RFC 1813 section 4.11 (caching); Howard et al. 1988"

CREATE_SEEN = Litmus(
    name="create-seen",
    question="B's lookup of a name has failed. Then A creates the file. Does B find it now?",
    source=_NAMES_SOURCE,
    mounts=2,
    files=(),
    program=(
        Step(B, looks_up("x"), "before"),
        Step(A, creates("x")),
        Step(B, looks_up("x"), "r"),
        Until(B, looks_up("x"), "there"),
    ),
    outcomes=(
        Outcome("there", "B finds it", {"r": "there"}),
        Outcome("not yet", "B still has a stale negative entry", {"r": "absent"}),
    ),
    guarantees=guaranteed(
        uncached=("there", "names"),
        nfs=("there | not yet", "names"),
        strict=("there", "names"),
        afs=("there", "names"),
    ),
)

DELETE_SEEN = Litmus(
    name="delete-seen",
    question="B has looked up a file. Then A deletes it. Does B still find it?",
    source=_NAMES_SOURCE,
    mounts=2,
    files=(File("x"),),
    program=(
        Step(B, looks_up("x"), "before"),
        Step(A, deletes("x")),
        Step(B, looks_up("x"), "r"),
        Until(B, looks_up("x"), "absent"),
    ),
    outcomes=(
        Outcome("gone", "B sees the deletion", {"r": "absent"}),
        Outcome("not yet", "B still has a stale entry", {"r": "there"}),
    ),
    guarantees=guaranteed(
        uncached=("gone", "names"),
        nfs=("gone | not yet", "names"),
        strict=("gone", "names"),
        afs=("gone", "names"),
    ),
)

RENAME_SEEN = Litmus(
    name="rename-seen",
    question="B has looked up both names. Then A renames x to y. Which of them does B find?",
    source="POSIX rename(2); RFC 1813 section 4.11 (caching)",
    mounts=2,
    files=(File("x"),),
    program=(
        Step(B, looks_up("x"), "before x"),
        Step(B, looks_up("y"), "before y"),
        Step(A, renames("x", "y")),
        Step(B, looks_up("x"), "x"),
        Step(B, looks_up("y"), "y"),
        Until(B, looks_up("y"), "there"),
    ),
    outcomes=(
        Outcome("moved", "B finds it by its new name only", {"x": "absent", "y": "there"}),
        Outcome("not yet", "B finds it by its old name only", {"x": "there", "y": "absent"}),
        Outcome("both", "B finds it by both names", {"x": "there", "y": "there"}),
        Outcome("neither", "B finds it by neither name", {"x": "absent", "y": "absent"}),
    ),
    guarantees=guaranteed(
        uncached=("moved", "names"),
        nfs=("moved | not yet | both | neither", "names"),
        strict=("moved", "names"),
        afs=("moved", "names"),
    ),
)

LEADER_DIES = Litmus(
    name="leader-dies",
    question="A has written a file and locked it. The leader is killed. What survives?",
    source="Gray & Cheriton 1989; Burrows 2006 (a lock survives a server failure)",
    mounts=2,
    files=(File("x"),),
    program=(
        Step(A, opens("x", to_write=True)),
        Step(A, writes("x", "new")),
        Step(A, syncs("x")),
        Step(A, closes("x")),
        Step(A, opens("x", to_write=True)),
        Step(A, locks("x")),
        KillLeader(),
        Step(B, peeks("x"), "r"),
        Step(B, opens("x", to_write=True)),
        Step(B, tries_lock("x"), "lock"),
        Step(B, closes("x")),
        Step(A, closes("x")),
    ),
    outcomes=(
        Outcome("all", "A's data and A's lock survive", {"r": "new", "lock": "refused"}),
        Outcome("lock lost", "B gets the lock that A holds", {"r": "new", "lock": "got it"}),
        Outcome("bytes lost", "A's data is lost", {"r": "old", "lock": "refused"}),
        Outcome("all lost", "A's data and lock are lost", {"r": "old", "lock": "got it"}),
    ),
    guarantees=guaranteed(**dict.fromkeys(MODES, ("all", "failover"))),
    kills=True,
)

TESTS = (CREATE_SEEN, DELETE_SEEN, RENAME_SEEN, LEADER_DIES)
