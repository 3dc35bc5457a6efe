"""Litmus tests of offline work: mount B disconnects, works offline, and reconnects. Pure."""

from functools import partial

from .guarantees import offline_guarantee
from .model import Litmus, Outcome
from .steps import (
    A,
    B,
    File,
    Step,
    appends,
    closes,
    counts_records,
    deletes,
    disconnects,
    locks,
    looks_up,
    makes,
    opens,
    peeks,
    reconnects,
    tries_lock,
    tries_peek,
    writes,
)

RECORDS = 20
_SOURCE = "Kistler & Satyanarayanan 1992 (disconnected operation)"
_CONFLICTS = "Kistler & Satyanarayanan 1992; Parker et al. 1983 (versions detect conflicts)"

_B_DISCONNECTS = Step(B, disconnects())
_B_RECONNECTS = Step(B, reconnects())


def _rewrites(who: int, word: str) -> tuple[Step, ...]:
    """A mount overwrites x and closes it."""
    return (
        Step(who, opens("x", to_write=True)),
        Step(who, writes("x", word)),
        Step(who, closes("x")),
    )


_litmus = partial(Litmus, mounts=2)

CACHED = _litmus(
    name="cut-off-cached",
    question="B has read a file and goes offline. A changes it. What does B read, then and later?",
    source=_SOURCE,
    files=(File("x"),),
    program=(
        Step(B, peeks("x"), "before"),
        _B_DISCONNECTS,
        *_rewrites(A, "new"),
        Step(B, peeks("x"), "during"),
        _B_RECONNECTS,
        Step(B, peeks("x"), "after"),
    ),
    outcomes=(
        Outcome("new", "B sees the change at once", {"during": "new", "after": "new"}),
        Outcome(
            "old until back",
            "B reads its cached version, and the change after reconnecting",
            {"during": "old", "after": "new"},
        ),
        Outcome("old", "B never sees the change", {"during": "old", "after": "old"}),
    ),
    guarantees=offline_guarantee("old until back", "cached"),
)

MISSING = _litmus(
    name="cut-off-missing",
    question="B has looked up a file but never read it, and goes offline. Can B read it?",
    source=_SOURCE,
    files=(File("x"),),
    program=(
        Step(B, looks_up("x"), "before"),
        _B_DISCONNECTS,
        Step(A, peeks("x"), "by A"),
        Step(B, tries_peek("x"), "during"),
        _B_RECONNECTS,
        Step(B, peeks("x"), "after"),
    ),
    outcomes=(
        Outcome("there", "B can read it throughout", {"during": "old", "after": "old"}),
        Outcome(
            "not until back",
            "the read fails while B is offline, and succeeds after reconnecting",
            {"during": "not here", "after": "old"},
        ),
    ),
    guarantees=offline_guarantee("not until back", "missing"),
)

BOTH_WRITE = _litmus(
    name="cut-off-both-write",
    question="A and B both change a file while B is offline. Which version survives?",
    source=_CONFLICTS,
    files=(File("x"),),
    program=(
        Step(B, peeks("x"), "before"),
        _B_DISCONNECTS,
        *_rewrites(A, "A"),
        *_rewrites(B, "B"),
        Step(B, peeks("x"), "during"),
        _B_RECONNECTS,
        Step(A, peeks("x"), "x"),
        Step(A, peeks("x", beside=True), "beside"),
    ),
    outcomes=(
        Outcome("only B's", "only B's version, the last one written", {"x": "B", "beside": "none"}),
        Outcome("both", "A's version, with B's as a conflict copy", {"x": "A", "beside": "B"}),
        Outcome("only A's", "only A's version: B's write is lost", {"x": "A", "beside": "none"}),
    ),
    guarantees=offline_guarantee("both", "both"),
)

WRITTEN_AND_REMOVED = _litmus(
    name="cut-off-write-remove",
    question="B is offline and changes a file that A removes meanwhile. What becomes of it?",
    source=_CONFLICTS,
    files=(File("x"),),
    program=(
        Step(B, opens("x", to_write=True)),
        _B_DISCONNECTS,
        Step(A, deletes("x")),
        Step(B, writes("x", "B")),
        Step(B, closes("x")),
        _B_RECONNECTS,
        Step(A, looks_up("x"), "x"),
        Step(A, peeks("x", beside=True), "beside"),
    ),
    outcomes=(
        Outcome(
            "gone", "the file is deleted, and B's write is lost", {"x": "absent", "beside": "none"}
        ),
        Outcome("beside", "B's version is a conflict copy", {"x": "absent", "beside": "B"}),
        Outcome(
            "back again", "B's version has the original name", {"x": "there", "beside": "none"}
        ),
    ),
    guarantees=offline_guarantee("back again", "removal"),
)

REMOVED_AND_WRITTEN = _litmus(
    name="cut-off-remove-write",
    question="B is offline and removes a file that A changes meanwhile. Does the file survive?",
    source=_CONFLICTS,
    files=(File("x"),),
    program=(
        Step(B, peeks("x"), "before"),
        Step(A, opens("x", to_write=True)),
        _B_DISCONNECTS,
        Step(B, deletes("x")),
        Step(A, writes("x", "A")),
        Step(A, closes("x")),
        Step(B, looks_up("x"), "during"),
        _B_RECONNECTS,
        Step(B, looks_up("x"), "after"),
    ),
    outcomes=(
        Outcome("gone", "the file is deleted", {"during": "absent", "after": "absent"}),
        Outcome(
            "it stays",
            "the file reappears for B after reconnecting",
            {"during": "absent", "after": "there"},
        ),
    ),
    guarantees=offline_guarantee("it stays", "removal"),
)

BOTH_MAKE = _litmus(
    name="cut-off-both-make",
    question="A and B both create a file of the same name while B is offline. Which survives?",
    source=_CONFLICTS,
    files=(),
    program=(
        Step(B, looks_up("x"), "before"),
        _B_DISCONNECTS,
        Step(A, makes("x", "A")),
        Step(B, makes("x", "B")),
        Step(B, peeks("x"), "during"),
        _B_RECONNECTS,
        Step(B, peeks("x"), "x"),
        Step(B, peeks("x", beside=True), "beside"),
    ),
    outcomes=BOTH_WRITE.outcomes,
    guarantees=offline_guarantee("both", "both"),
)

BOTH_APPEND = _litmus(
    name="cut-off-both-append",
    question=f"A and B append {RECORDS} records each while B is offline. Where are they?",
    source=_CONFLICTS,
    files=(File("x", blocks=0),),
    program=(
        Step(B, peeks("x"), "before"),
        _B_DISCONNECTS,
        *(
            step
            for who in (A, B)
            for step in (
                Step(who, opens("x", to_append=True)),
                Step(who, appends("x", RECORDS)),
                Step(who, closes("x")),
            )
        ),
        _B_RECONNECTS,
        Step(A, counts_records("x"), "x"),
        Step(A, counts_records("x", beside=True), "beside"),
    ),
    outcomes=(
        Outcome("in one", "all are in the file", {"x": f"{2 * RECORDS} records", "beside": "none"}),
        Outcome(
            "in two",
            "A's are in the file, and B's in a conflict copy",
            {"x": f"{RECORDS} records", "beside": f"{RECORDS} records"},
        ),
        Outcome(
            "one's lost",
            "half of the records are lost",
            {"x": f"{RECORDS} records", "beside": "none"},
        ),
    ),
    guarantees=offline_guarantee("in one", "merged"),
)

LOCKED = _litmus(
    name="cut-off-lock",
    question="A has locked a file, and B is offline. Does B get the lock, too?",
    source="Gray & Cheriton 1989 (a lock needs a reachable server)",
    files=(File("x"),),
    program=(
        Step(B, peeks("x"), "before"),
        Step(A, opens("x", to_write=True)),
        Step(A, locks("x")),
        _B_DISCONNECTS,
        Step(B, opens("x", to_write=True)),
        Step(B, tries_lock("x"), "lock"),
        Step(B, closes("x")),
        _B_RECONNECTS,
        Step(A, closes("x")),
    ),
    outcomes=(
        Outcome("refused", "B does not get it", {"lock": "refused"}),
        Outcome("both hold it", "A and B both have it", {"lock": "got it"}),
    ),
    guarantees=offline_guarantee("both hold it", "locks"),
)

SLOW_LINK = _litmus(
    name="slow-link",
    question="B has a slow link, fetches a file and changes it. When does A see that?",
    source="Mummert, Ebling & Satyanarayanan 1995 (weak connectivity)",
    files=(File("x"),),
    program=(
        Step(B, disconnects(weak=True)),
        Step(B, peeks("x"), "fetched"),
        *_rewrites(B, "new"),
        Step(A, peeks("x"), "during"),
        _B_RECONNECTS,
        Step(A, peeks("x"), "after"),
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
    guarantees=offline_guarantee("later", "weak"),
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
