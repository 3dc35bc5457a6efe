"""Litmus tests with a mount that is cut off: B works without servers, and comes back. Pure."""

from collections.abc import Mapping

from .classify import by_example
from .guarantees import cut_off
from .model import Guarantee, Litmus, Outcome
from .steps import (
    A,
    Append,
    B,
    Close,
    CountRecords,
    CutOff,
    Delete,
    File,
    Lock,
    Look,
    Make,
    Open,
    Peek,
    Reconnect,
    Step,
    TryLock,
    TryPeek,
    Write,
)

RECORDS = 20
_SOURCE = "Kistler & Satyanarayanan 1992 (disconnected operation)"
_CONFLICTS = "Kistler & Satyanarayanan 1992; Parker et al. 1983 (versions find conflicts)"

_B_IS_CUT_OFF = Step(B, CutOff())
_B_IS_BACK = Step(B, Reconnect())


def _rewrites(who: int, word: str) -> tuple[Step, ...]:
    """A mount overwrites x and closes it."""
    return (Step(who, Open("x", to_write=True)), Step(who, Write("x", word)), Step(who, Close("x")))


def _litmus(
    name: str,
    question: str,
    source: str,
    files: tuple[File, ...],
    program: tuple[Step, ...],
    outcomes: tuple[Outcome, ...],
    guarantees: Mapping[str, Guarantee],
) -> Litmus:
    """One with two mounts, whose outcomes are all that can be seen."""
    classify = by_example(outcomes)
    return Litmus(name, question, source, 2, files, program, outcomes, classify, guarantees)


CACHED = _litmus(
    name="cut-off-cached",
    question="B has read a file and is cut off. A changes it. What does B read, then and later?",
    source=_SOURCE,
    files=(File("x"),),
    program=(
        Step(B, Peek("x"), "before"),
        _B_IS_CUT_OFF,
        *_rewrites(A, "new"),
        Step(B, Peek("x"), "during"),
        _B_IS_BACK,
        Step(B, Peek("x"), "after"),
    ),
    outcomes=(
        Outcome("new", "B sees the change at once", {"during": "new", "after": "new"}),
        Outcome(
            "old until back",
            "B reads what it had, and the change when it is back",
            {"during": "old", "after": "new"},
        ),
        Outcome("old", "B never sees the change", {"during": "old", "after": "old"}),
    ),
    guarantees=cut_off("old until back", "cached"),
)

MISSING = _litmus(
    name="cut-off-missing",
    question="B knows the name of a file, but has never read it, and is cut off. Can B read it?",
    source=_SOURCE,
    files=(File("x"),),
    program=(
        Step(B, Look("x"), "before"),
        _B_IS_CUT_OFF,
        Step(A, Peek("x"), "by A"),
        Step(B, TryPeek("x"), "during"),
        _B_IS_BACK,
        Step(B, Peek("x"), "after"),
    ),
    outcomes=(
        Outcome("there", "B reads it all the time", {"during": "old", "after": "old"}),
        Outcome(
            "not until back",
            "B is told that it is not here, and reads it when it is back",
            {"during": "not here", "after": "old"},
        ),
    ),
    guarantees=cut_off("not until back", "missing"),
)

BOTH_WRITE = _litmus(
    name="cut-off-both-write",
    question="A and B both change a file while B is cut off. Whose version is there in the end?",
    source=_CONFLICTS,
    files=(File("x"),),
    program=(
        Step(B, Peek("x"), "before"),
        _B_IS_CUT_OFF,
        *_rewrites(A, "A"),
        *_rewrites(B, "B"),
        Step(B, Peek("x"), "during"),
        _B_IS_BACK,
        Step(A, Peek("x"), "x"),
        Step(A, Peek("x", beside=True), "beside"),
    ),
    outcomes=(
        Outcome("only B's", "B's, who wrote last", {"x": "B", "beside": "none"}),
        Outcome("both", "A's, and B's beside it", {"x": "A", "beside": "B"}),
        Outcome("only A's", "A's: what B wrote is lost", {"x": "A", "beside": "none"}),
    ),
    guarantees=cut_off("both", "both"),
)

WRITTEN_AND_REMOVED = _litmus(
    name="cut-off-write-remove",
    question="B is cut off and changes a file that A removes meanwhile. What becomes of it?",
    source=_CONFLICTS,
    files=(File("x"),),
    program=(
        Step(B, Open("x", to_write=True)),
        _B_IS_CUT_OFF,
        Step(A, Delete("x")),
        Step(B, Write("x", "B")),
        Step(B, Close("x")),
        _B_IS_BACK,
        Step(A, Look("x"), "x"),
        Step(A, Peek("x", beside=True), "beside"),
    ),
    outcomes=(
        Outcome("gone", "it is gone, with what B wrote", {"x": "absent", "beside": "none"}),
        Outcome("beside", "B's version is beside its place", {"x": "absent", "beside": "B"}),
        Outcome("back again", "B's version is in its place", {"x": "there", "beside": "none"}),
    ),
    guarantees=cut_off("back again", "removal"),
)

REMOVED_AND_WRITTEN = _litmus(
    name="cut-off-remove-write",
    question="B is cut off and removes a file that A changes meanwhile. Is it there in the end?",
    source=_CONFLICTS,
    files=(File("x"),),
    program=(
        Step(B, Peek("x"), "before"),
        Step(A, Open("x", to_write=True)),
        _B_IS_CUT_OFF,
        Step(B, Delete("x")),
        Step(A, Write("x", "A")),
        Step(A, Close("x")),
        Step(B, Look("x"), "during"),
        _B_IS_BACK,
        Step(B, Look("x"), "after"),
    ),
    outcomes=(
        Outcome("gone", "it is gone", {"during": "absent", "after": "absent"}),
        Outcome(
            "it stays",
            "B does not see it until it is back; then it is there",
            {"during": "absent", "after": "there"},
        ),
    ),
    guarantees=cut_off("it stays", "removal"),
)

BOTH_MAKE = _litmus(
    name="cut-off-both-make",
    question="A and B both make a file of the same name while B is cut off. Which one is there?",
    source=_CONFLICTS,
    files=(),
    program=(
        Step(B, Look("x"), "before"),
        _B_IS_CUT_OFF,
        Step(A, Make("x", "A")),
        Step(B, Make("x", "B")),
        Step(B, Peek("x"), "during"),
        _B_IS_BACK,
        Step(B, Peek("x"), "x"),
        Step(B, Peek("x", beside=True), "beside"),
    ),
    outcomes=BOTH_WRITE.outcomes,
    guarantees=cut_off("both", "both"),
)

BOTH_APPEND = _litmus(
    name="cut-off-both-append",
    question=f"A and B append {RECORDS} records each while B is cut off. Where are they?",
    source=_CONFLICTS,
    files=(File("x", blocks=0),),
    program=(
        Step(B, Peek("x"), "before"),
        _B_IS_CUT_OFF,
        *(
            step
            for who in (A, B)
            for step in (
                Step(who, Open("x", to_append=True)),
                Step(who, Append("x", RECORDS)),
                Step(who, Close("x")),
            )
        ),
        _B_IS_BACK,
        Step(A, CountRecords("x"), "x"),
        Step(A, CountRecords("x", beside=True), "beside"),
    ),
    outcomes=(
        Outcome("in one", "all are in the file", {"x": f"{2 * RECORDS} records", "beside": "none"}),
        Outcome(
            "in two",
            "A's are in the file, and B's in the one beside it",
            {"x": f"{RECORDS} records", "beside": f"{RECORDS} records"},
        ),
        Outcome("one's lost", "half of them", {"x": f"{RECORDS} records", "beside": "none"}),
    ),
    guarantees=cut_off("in two", "both"),
)

LOCKED = _litmus(
    name="cut-off-lock",
    question="A has locked a file, and B is cut off. Does B get the lock, too?",
    source="Gray & Cheriton 1989 (a lock needs who grants it)",
    files=(File("x"),),
    program=(
        Step(B, Peek("x"), "before"),
        Step(A, Open("x", to_write=True)),
        Step(A, Lock("x")),
        _B_IS_CUT_OFF,
        Step(B, Open("x", to_write=True)),
        Step(B, TryLock("x"), "lock"),
        Step(B, Close("x")),
        _B_IS_BACK,
        Step(A, Close("x")),
    ),
    outcomes=(
        Outcome("refused", "B does not get it", {"lock": "refused"}),
        Outcome("both hold it", "A and B both have it", {"lock": "got it"}),
    ),
    guarantees=cut_off("both hold it", "locks"),
)

SLOW_LINK = _litmus(
    name="slow-link",
    question="B has a slow link, fetches a file and changes it. When does A see that?",
    source="Mummert, Ebling & Satyanarayanan 1995 (weak connectivity)",
    files=(File("x"),),
    program=(
        Step(B, CutOff(weak=True)),
        Step(B, Peek("x"), "fetched"),
        *_rewrites(B, "new"),
        Step(A, Peek("x"), "during"),
        _B_IS_BACK,
        Step(A, Peek("x"), "after"),
    ),
    outcomes=(
        Outcome(
            "at once", "A sees it at once", {"fetched": "old", "during": "new", "after": "new"}
        ),
        Outcome(
            "later",
            "A sees it when B has sent it",
            {"fetched": "old", "during": "old", "after": "new"},
        ),
        Outcome(
            "never", "A does not see it at all", {"fetched": "old", "during": "old", "after": "old"}
        ),
    ),
    guarantees=cut_off("later", "weak"),
)

TESTS = (
    CACHED,
    MISSING,
    BOTH_WRITE,
    WRITTEN_AND_REMOVED,
    REMOVED_AND_WRITTEN,
    BOTH_MAKE,
    BOTH_APPEND,
    LOCKED,
    SLOW_LINK,
)
