"""A survivor founds a group with its whole log; power fails at every step."""

import pytest
from tidefs.fs.messages.locations import ServerAddress
from tidefs.metaserver.state.new_history import FIRST_TERM
from tidefs.tests.tiers import full

from ..drivers import FakeClock, start_one
from ..stepped_disk import SteppedDisk, died
from .founding import found
from .old_member import FOUNDERS, OLD_LAST, make_member


@pytest.mark.parametrize("stride", [7, full(1)])
async def test_a_crash_leaves_the_old_member_or_the_new_group(stride):
    outcomes, step, is_done = set(), 0, False
    while not is_done:
        disk, step = SteppedDisk(), step + stride
        await make_member(disk)
        disk.steps, disk.die_at = 0, step
        try:
            await found(disk, ServerAddress(1, "", []))
            is_done = True
        except BaseException as error:
            if not died(error):
                raise
        disk.fail(step, crash=True)
        driver = await start_one(disk, FakeClock(), founders=FOUNDERS)
        is_new = driver.term >= FIRST_TERM
        outcomes.add(is_new)
        if is_new:
            assert driver.core.configuration.voters == [1]
            assert driver.state.totals.inodes == OLD_LAST  # also those of the uncommitted tail
        else:
            assert not is_done
            assert (driver.core.configuration, driver.oplog.last_index) == (FOUNDERS, OLD_LAST)
        driver.close()
    assert outcomes == {False, True}
