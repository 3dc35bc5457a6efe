"""A check of the cluster is repeated only if it could not finish."""

import pytest
import trio
from tidefs.deploy.fstest.stress.cluster_checks import repeated_if_unknown
from tidefs.deploy.fstest.stress.model import Check, Verdict

PASSED, UNKNOWN, VIOLATED = Verdict


@pytest.mark.parametrize(
    ("verdicts", "expected"),
    [
        ([VIOLATED, PASSED], VIOLATED),
        ([UNKNOWN, PASSED], PASSED),
        ([UNKNOWN, VIOLATED], VIOLATED),
        ([UNKNOWN, UNKNOWN, PASSED], UNKNOWN),
    ],
)
def test_only_an_unfinished_check_is_repeated(verdicts, expected):
    results = iter(verdicts)

    async def check():
        return Check("cluster", "a guarantee", next(results))

    assert trio.run(repeated_if_unknown, check).verdict is expected
