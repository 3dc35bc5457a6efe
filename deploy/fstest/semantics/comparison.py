"""The comparison with which the report and the dashboard begin. Does no I/O."""

from collections.abc import Iterable

from .formatting import ALLOWED, FORBIDDEN, OBSERVED, verdict
from .guarantees import AFS, NFS, STRICT
from .model import LitmusResult

TITLE = "Sequential, close-to-open and session semantics"
SETTING = 'Machines A and B share a file x. It contains "old", and A writes "new".'
RULES = {
    STRICT: "Every read sees the latest write. The servers recall leases first.",
    NFS: "An open sees what was closed before. Caches expire by timeout.",
    AFS: "An open file keeps its version. A close publishes it, and breaks callbacks.",
}
"""The rule of each semantics, and the mechanism behind it."""
DIFFERS = "differs from sequential semantics"


def differs(result: LitmusResult, results: Iterable[LitmusResult]) -> bool:
    """Whether a result has an outcome that mode ``strict`` neither allows nor has shown. Chance
    alone therefore never marks a built-in race. A user's expectation does not count."""
    guarantee = None if result.test.is_own else result.test.guarantees.get(STRICT)
    sequential = set(guarantee.allowed if guarantee else ())
    for other in results:
        if (other.test.name, other.mode) == (result.test.name, STRICT):
            sequential.update(other.counts)
    has_answer = verdict(result) in (ALLOWED, FORBIDDEN, OBSERVED)
    return has_answer and bool(sequential) and not result.counts.keys() <= sequential
