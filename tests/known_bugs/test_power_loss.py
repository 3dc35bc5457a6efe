"""Known bugs of mode ``coda`` after a power loss."""

import pytest
from tidefs.tests.sim.test_lost_replies import conflicts_after_dying_in_a_removal


@pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="the identity of a request in flight is not synced"
)
def test_a_mount_has_no_conflict_with_itself():
    assert conflicts_after_dying_in_a_removal(loses_power=True) == []
