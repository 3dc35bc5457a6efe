"""Builds the classifiers that map the observations of a run to an outcome name. Pure."""

from collections.abc import Callable, Mapping

from .contents import words_of
from .model import UNFORESEEN, Outcome, Seen

Classify = Callable[[Seen], str]


def by(name: str, outcomes: Mapping[str, str]) -> Classify:
    """Classify by the observation of one step."""
    return lambda seen: outcomes.get(seen.get(name, ""), UNFORESEEN)


def table(names: tuple[str, ...], rows: Mapping[tuple[str, ...], str]) -> Classify:
    """Classify by the observations of several steps."""
    return lambda seen: rows.get(tuple(seen.get(name, "") for name in names), UNFORESEEN)


def by_example(outcomes: tuple[Outcome, ...]) -> Classify:
    """Classify as the first outcome whose example observations all match."""

    def classify(seen: Seen) -> str:
        for outcome in outcomes:
            if outcome.example.items() <= seen.items():
                return outcome.name
        return UNFORESEEN

    return classify


def whole_or_mixed(name: str) -> Classify:
    """Classify a read as ``old``, ``new``, ``mixed`` (blocks of both versions), or ``split`` (both
    versions within one block, which a single call wrote)."""

    def classify(seen: Seen) -> str:
        words = words_of(seen.get(name, ""))
        if words == {"old", "new"}:
            return "split" if "/" in seen[name] else "mixed"
        return words.pop() if len(words) == 1 else UNFORESEEN

    return classify


def first_new(names: tuple[str, ...], outcomes: tuple[str, ...], never: str) -> Classify:
    """Classify by which of several successive reads first returned ``new``.

    A later read that returns ``old`` again is unforeseen.
    """

    def classify(seen: Seen) -> str:
        values = [seen.get(name, "") for name in names]
        for at, outcome in enumerate(outcomes):
            if values == ["old"] * at + ["new"] * (len(names) - at):
                return outcome
        return never if values == ["old"] * len(names) else UNFORESEEN

    return classify


def disagreement(seen: Seen) -> str:
    """IRIW: C reads x (r1), then y (r2); D reads y (r3), then x (r4)."""
    r1, r2, r3, r4 = (seen.get(name, "") for name in ("r1", "r2", "r3", "r4"))
    if not {r1, r2, r3, r4} <= {"old", "new"}:
        return UNFORESEEN
    if (r1, r2, r3, r4) == ("new", "old", "new", "old"):
        return "disagree"
    return "nothing seen" if {r1, r2, r3, r4} == {"old"} else "agree"
