"""Which semantics the outcomes on an unknown file system fit. Does no I/O."""

from collections.abc import Sequence
from typing import NamedTuple

from .lesson import SEMANTICS, TOPICS
from .model import BLOCKED, FAILED, UNSUPPORTED, LitmusResult

BEYOND_SEMANTICS = frozenset(
    {"rewrite-read-whole", "publish-by-rename", "mapped", "append", "lost-update", "locked-update"}
)
"""These test guarantees that TideFS adds. NFS has close-to-open semantics, for example, although
its appends are not atomic (open(2), under O_APPEND)."""
_NO_EVIDENCE = frozenset({BLOCKED, UNSUPPORTED, FAILED})


class Objection(NamedTuple):
    """An experiment, and its outcome that a semantics forbids."""

    test: str
    outcome: str
    description: str


class Fit(NamedTuple):
    """``ruled_out``: by the names of the semantics. ``missing``: the experiments of the lesson that
    have no usable outcome."""

    ruled_out: dict[str, Objection]
    missing: list[str]

    @property
    def remaining(self) -> list[str]:
        """The semantics that no experiment rules out, the strongest first."""
        return [name for name in SEMANTICS.values() if name not in self.ruled_out]

    @property
    def fits(self) -> list[str]:
        """The remaining semantics, if there is enough evidence."""
        return [] if self.missing else self.remaining


def fit_of(results: Sequence[LitmusResult]) -> Fit:
    """Compare the outcomes with the expectations for each semantics. The first objection counts."""
    ruled_out: dict[str, Objection] = {}
    decided = set()
    for result in results:
        test = result.test
        if (test.permutes or test.name) in BEYOND_SEMANTICS:
            continue
        no_evidence = _NO_EVIDENCE | {run.outcome for run in result.runs if run.trouble}
        for outcome in (outcome for outcome in result.counts if outcome not in no_evidence):
            decided.add(test.name)
            for mode, name in SEMANTICS.items():
                if outcome in result._replace(judge=mode).forbidden:
                    objection = Objection(test.name, outcome, test.description(outcome))
                    ruled_out.setdefault(name, objection)
    return Fit(ruled_out, [topic.test for topic in TOPICS if topic.test not in decided])
