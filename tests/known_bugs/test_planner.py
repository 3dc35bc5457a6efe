"""Known bugs of reintegration."""

import pytest
import trio
import trio.testing
from tidefs.tests.planner_check.check import Case, run


@pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="the log drops the write of a file that it removes"
)
def test_overwritten_data_stays_private_if_its_removal_is_refused():
    case = Case(("write d/c", "chmod d 755", "rm d/c"), (), "denied", 2, is_stepwise=True)
    trio.run(run, case, clock=trio.testing.MockClock(autojump_threshold=0))
