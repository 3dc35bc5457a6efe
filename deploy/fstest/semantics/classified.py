"""The outcomes of the built-in experiments that have too many observations to list. Does no I/O."""

from .contents import words_of
from .guarantees import MODES, guaranteed
from .model import UNFORESEEN, Litmus, PossibleOutcome, Seen
from .steps import Race


def _whole_or_mixed(seen: Seen) -> str:
    """Classify a read as ``old``, ``new``, ``mixed`` (blocks of both versions), or ``split`` (both
    versions within one block, which a single call wrote)."""
    words = words_of(seen.get("r", ""))
    if words == {"old", "new"}:
        return "split" if "/" in seen["r"] else "mixed"
    return words.pop() if len(words) == 1 else UNFORESEEN


_PUBLISHED = (
    PossibleOutcome("new", "B sees all of the new file", {"r": "new"}),
    PossibleOutcome("old", "B sees all of the old file", {"r": "old"}),
    PossibleOutcome("mixed", "B sees new and old data in one read", {"r": "new x3 old x4"}),
    PossibleOutcome("split", "B sees a part of one write(2)", {"r": "new x3 new/old old x3"}),
)


def _disagreement(seen: Seen) -> str:
    """IRIW: C reads x (r1), then y (r2); D reads y (r3), then x (r4)."""
    r1, r2, r3, r4 = (seen.get(name, "") for name in ("r1", "r2", "r3", "r4"))
    if not {r1, r2, r3, r4} <= {"old", "new"}:
        return UNFORESEEN
    if (r1, r2, r3, r4) == ("new", "old", "new", "old"):
        return "disagree"
    return "nothing seen" if {r1, r2, r3, r4} == {"old"} else "agree"


_ORDERS = (
    PossibleOutcome(
        "agree",
        "C and D observe a consistent order",
        {"r1": "new", "r2": "old", "r3": "new", "r4": "new"},
    ),
    PossibleOutcome(
        "nothing seen",
        "C and D see neither write",
        dict.fromkeys(("r1", "r2", "r3", "r4"), "old"),
    ),
    PossibleOutcome(
        "disagree",
        "C sees x first, D sees y first",
        {"r1": "new", "r2": "old", "r3": "new", "r4": "old"},
    ),
)

_GUARANTEES = {
    "rewrite-in-place": guaranteed(
        uncached=("new | old | mixed | split", "read"),
        nfs=("new | old | mixed | split", "write"),
        strict=("new | old | mixed | split", "read"),
        afs=("new | old", "close"),
    ),
    "rewrite-read-whole": guaranteed(
        uncached=("new | old | mixed | split", "read"),
        nfs=("new | old | mixed | split", "write"),
        strict=("new | old | mixed", "direct"),
        afs=("new | old", "close"),
    ),
    "publish-by-rename": guaranteed(**dict.fromkeys(MODES, ("new | old", "rename"))),
    "iriw": guaranteed(
        uncached=("agree | nothing seen | disagree", "read"),
        nfs=("agree | nothing seen | disagree", "read"),
        strict=("agree | nothing seen", "order"),
        afs=("nothing seen", "read"),
    ),
}


def with_outcomes(test: Litmus) -> Litmus:
    """Complete an experiment whose file has only its race. Others are returned unchanged."""
    if test.name not in _GUARANTEES:
        return test
    if test.name == "iriw":
        test = test._replace(outcomes=_ORDERS, classify=_disagreement, inconclusive="nothing seen")
    else:
        test = test._replace(outcomes=_PUBLISHED, classify=_whole_or_mixed, inconclusive="old")
    names = dict(zip(test.observed, test.outcomes[0].example, strict=True))
    steps = test.steps[len(test.before) :]
    race = Race(tuple(step._replace(seen=names.get(step.seen, "")) for step in steps))
    return test._replace(
        program=(race,), observed=tuple(names.values()), guarantees=_GUARANTEES[test.name]
    )
