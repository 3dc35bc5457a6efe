"""Litmus tests of memory models, applied to files: several mounts in parallel, many times. Pure.

The files x and y stand for variables, the mounts for processors.
"""

from .guarantees import MODES, guaranteed
from .model import UNFORESEEN, Litmus, Outcome, Seen
from .steps import (
    A,
    B,
    C,
    D,
    File,
    Race,
    Step,
    adds_one,
    appends,
    closes,
    counts_records,
    locks,
    opens,
    peeks,
    reads,
    reads_number,
    unlocks,
    writes,
)

RECORDS = 20
_XY = (File("x"), File("y"))
_BOTH_OPEN = "Each mount has x and y open, and has read both."
_X_OPEN = "Each mount has the file open."


def _opened(*mounts: int) -> tuple[Step, ...]:
    """Each mount has x and y open, and has read both."""
    return tuple(
        step
        for who in mounts
        for name in ("x", "y")
        for step in (Step(who, opens(name, to_write=True)), Step(who, reads(name)))
    )


STORE_BUFFERING = Litmus(
    name="store-buffering",
    question="A writes x, then reads y; B writes y, then reads x. Can both miss the other's write?",
    source="Lamport 1979; Adve & Gharachorloo 1996 (store buffering, Dekker's algorithm)",
    mounts=2,
    files=_XY,
    before=_opened(A, B),
    setup_description=_BOTH_OPEN,
    program=(
        Race(
            (
                Step(A, writes("x", "new")),
                Step(A, reads("y"), "r1"),
                Step(B, writes("y", "new")),
                Step(B, reads("x"), "r2"),
            )
        ),
    ),
    outcomes=(
        Outcome("both see", "each sees the other's write", {"r1": "new", "r2": "new"}),
        Outcome(
            "one sees",
            "one of them sees the other's write",
            {"r1": "new", "r2": "old"},
            ({"r1": "old", "r2": "new"},),
        ),
        Outcome("none sees", "both miss the other's write", {"r1": "old", "r2": "old"}),
    ),
    guarantees=guaranteed(
        uncached=("both see | one sees", "write"),
        nfs=("both see | one sees | none sees", "read"),
        strict=("both see | one sees", "order"),
        afs=("none sees", "read"),
    ),
    repeats=12,
)

_PASSED = (
    Outcome("both", "B sees the flag and the data", {"flag": "new", "data": "new"}),
    Outcome(
        "too early",
        "B does not see the flag yet",
        {"flag": "old", "data": "old"},
        ({"flag": "old", "data": "new"},),
    ),
    Outcome("flag only", "B sees the flag, but not the data", {"flag": "new", "data": "old"}),
)

MESSAGE_PASSING = Litmus(
    name="message-passing",
    question="A writes data (x), then a flag (y), in open files. Can B see the flag without the"
    " data?",
    source="Lamport 1979; Adve & Gharachorloo 1996 (message passing)",
    mounts=2,
    files=_XY,
    before=_opened(A, B),
    setup_description=_BOTH_OPEN,
    program=(
        Race(
            (
                Step(A, writes("x", "new")),
                Step(A, writes("y", "new")),
                Step(B, reads("y"), "flag"),
                Step(B, reads("x"), "data"),
            )
        ),
    ),
    outcomes=_PASSED,
    guarantees=guaranteed(
        uncached=("both | too early", "write"),
        nfs=("both | too early | flag only", "read"),
        strict=("both | too early", "order"),
        afs=("too early", "read"),
    ),
    repeats=12,
)

MESSAGE_PASSING_CLOSED = Litmus(
    name="message-passing-closed",
    question="A writes and closes data (x), then a flag (y); B opens each. Can B see only the"
    " flag?",
    source="RFC 7530 section 10.3.1 (close-to-open); Adve & Gharachorloo 1996",
    mounts=2,
    files=_XY,
    before=(
        *(Step(B, peeks(name)) for name in ("x", "y")),
        *(Step(A, opens(name, to_write=True)) for name in ("x", "y")),
    ),
    setup_description="B has read both files once; A has both open.",
    program=(
        Race(
            (
                Step(A, writes("x", "new")),
                Step(A, closes("x")),
                Step(A, writes("y", "new")),
                Step(A, closes("y")),
                Step(B, peeks("y"), "flag"),
                Step(B, peeks("x"), "data"),
            )
        ),
    ),
    outcomes=_PASSED,
    guarantees=guaranteed(
        uncached=("both | too early", "write"),
        nfs=("both | too early", "close"),
        strict=("both | too early", "order"),
        afs=("both | too early", "close"),
    ),
    repeats=12,
)


def _disagreement(seen: Seen) -> str:
    """IRIW: C reads x (r1), then y (r2); D reads y (r3), then x (r4)."""
    r1, r2, r3, r4 = (seen.get(name, "") for name in ("r1", "r2", "r3", "r4"))
    if not {r1, r2, r3, r4} <= {"old", "new"}:
        return UNFORESEEN
    if (r1, r2, r3, r4) == ("new", "old", "new", "old"):
        return "disagree"
    return "nothing seen" if {r1, r2, r3, r4} == {"old"} else "agree"


IRIW = Litmus(
    name="iriw",
    question="A writes x, B writes y. Can C and D disagree about which came first?",
    source="Boehm & Adve 2008 (IRIW); Adve & Gharachorloo 1996 (write atomicity)",
    mounts=4,
    files=_XY,
    before=_opened(A, B, C, D),
    setup_description=_BOTH_OPEN,
    program=(
        Race(
            (
                Step(A, writes("x", "new")),
                Step(B, writes("y", "new")),
                Step(C, reads("x"), "r1"),
                Step(C, reads("y"), "r2"),
                Step(D, reads("y"), "r3"),
                Step(D, reads("x"), "r4"),
            )
        ),
    ),
    outcomes=(
        Outcome(
            "agree",
            "C and D observe a consistent order",
            {"r1": "new", "r2": "old", "r3": "new", "r4": "new"},
        ),
        Outcome(
            "nothing seen",
            "C and D see neither write",
            dict.fromkeys(("r1", "r2", "r3", "r4"), "old"),
        ),
        Outcome(
            "disagree",
            "C sees x first, D sees y first",
            {"r1": "new", "r2": "old", "r3": "new", "r4": "old"},
        ),
    ),
    classify=_disagreement,
    guarantees=guaranteed(
        uncached=("agree | nothing seen | disagree", "read"),
        nfs=("agree | nothing seen | disagree", "read"),
        strict=("agree | nothing seen", "order"),
        afs=("nothing seen", "read"),
    ),
    repeats=12,
)

APPENDING = Litmus(
    name="append",
    question=f"A and B append {RECORDS} records each to one file concurrently. Do all survive?",
    source="POSIX write(2) with O_APPEND; open(2), under O_APPEND (NFS does not)",
    mounts=2,
    files=(File("x", blocks=0),),
    before=tuple(Step(who, opens("x", to_append=True)) for who in (A, B)),
    setup_description=_X_OPEN,
    program=(
        Race(
            (
                Step(A, appends("x", RECORDS)),
                Step(A, closes("x")),
                Step(B, appends("x", RECORDS)),
                Step(B, closes("x")),
            )
        ),
        Step(A, counts_records("x"), "r"),
    ),
    outcomes=(
        Outcome("all there", "every record is intact", {"r": f"{2 * RECORDS} records"}),
        Outcome("one's lost", "only the records of one mount survive", {"r": f"{RECORDS} records"}),
        Outcome("torn", "records have overwritten each other", {"r": "torn"}),
    ),
    guarantees=guaranteed(
        uncached=("all there", "append"),
        nfs=("all there", "append"),
        strict=("all there", "append"),
        afs=("all there", "append"),
    ),
    repeats=2,
)

_COUNTED = (
    Outcome("both count", "the number is 2", {"r": "2"}),
    Outcome("one is lost", "the number is 1: an update is lost", {"r": "1"}),
)

LOST_UPDATE = Litmus(
    name="lost-update",
    question="A and B each increment a number in a file, without a lock. Is the result 2?",
    source="Lamport 1979; POSIX has no atomic read-modify-write of a file",
    mounts=2,
    files=(File("x", blocks=0),),
    before=tuple(Step(who, opens("x", to_write=True)) for who in (A, B)),
    setup_description=_X_OPEN,
    program=(
        Race(
            tuple(
                step
                for who in (A, B)
                for step in (Step(who, adds_one("x"), f"by {'AB'[who]}"), Step(who, closes("x")))
            )
        ),
        Step(A, reads_number("x"), "r"),
    ),
    outcomes=_COUNTED,
    guarantees=guaranteed(**dict.fromkeys(MODES, ("both count | one is lost", "no lock"))),
    repeats=6,
)

LOCKED_UPDATE = Litmus(
    name="locked-update",
    question="A and B each increment a number in a file, under a lock. Is the result 2?",
    source="POSIX locks; Gray & Cheriton 1989",
    mounts=2,
    files=(File("x", blocks=0),),
    before=tuple(Step(who, opens("x", to_write=True)) for who in (A, B)),
    setup_description=_X_OPEN,
    program=(
        Race(
            tuple(
                step
                for who in (A, B)
                for step in (
                    Step(who, locks("x")),
                    Step(who, adds_one("x"), f"by {'AB'[who]}"),
                    Step(who, unlocks("x")),
                    Step(who, closes("x")),
                )
            )
        ),
        Step(A, reads_number("x"), "r"),
    ),
    outcomes=_COUNTED,
    guarantees=guaranteed(**dict.fromkeys(MODES, ("both count", "lock"))),
    repeats=6,
)

TESTS = (
    STORE_BUFFERING,
    MESSAGE_PASSING,
    MESSAGE_PASSING_CLOSED,
    IRIW,
    APPENDING,
    LOST_UPDATE,
    LOCKED_UPDATE,
)
