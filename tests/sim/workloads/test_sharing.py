"""Counter files and journals with contents known to be wrong reach the checkers of ``tidefs
stress`` as violations."""

import pytest
from tidefs.deploy.fstest.stress.checkers.excuses import ExcuseLedger
from tidefs.deploy.fstest.stress.checkers.exposure import Exposure
from tidefs.deploy.fstest.stress.model import Fault, ViolationError
from tidefs.tests.sim.harness.checkers import conditions
from tidefs.tests.sim.workloads.appenders import Journal
from tidefs.tests.sim.workloads.tallies import Tally

pytestmark = pytest.mark.usefixtures("mock_clock")  # time stands still, as it often does in a run


@pytest.fixture
def tally():
    return Tally((b"t",), 2, on_chunks=False, flock=True, sync=False)


def count(tally, number, data, *, acknowledged=True):
    increment = tally.begin(f"n{number}")
    tally.see(increment, number, data)
    increment.write = tally.steps.now(f"n{number}", "write")
    if acknowledged:
        increment.read, increment.change.failed = increment.lock, False
    return tally.one_more(data, number)


@pytest.mark.parametrize("applies", [False, True])
async def test_an_increment_in_doubt_may_count(tally, applies):
    one = count(tally, 0, tally.empty)
    two = count(tally, 1, one, acknowledged=False)
    tally.check_end(two if applies else one, ExcuseLedger())


@pytest.mark.parametrize("acknowledged", [False, True])
async def test_no_increment_hides_the_loss_of_another(tally, acknowledged):
    count(tally, 0, tally.empty)
    other = count(tally, 1, tally.empty, acknowledged=acknowledged)
    with pytest.raises(ViolationError, match="which had reached 1"):
        tally.check_end(other, ExcuseLedger())


@pytest.mark.parametrize("is_torn", [False, True])
async def test_a_count_that_was_never_written_is_detected(tally, is_torn):
    one = count(tally, 0, tally.empty)
    with pytest.raises(ViolationError, match="nobody wrote"):
        tally.check_end(one[:-1] + b"\0" if is_torn else tally.one_more(one, 1), ExcuseLedger())


def journal_of_three():
    """The first writer's second record is in doubt."""
    journal = Journal((b"j",), sync=False)
    a, b, c = (journal.attempt(writer, 50) for writer in ("a0", "a0", "a1"))
    journal.acknowledge([a, c])
    return journal, a, b, c


async def test_a_record_in_doubt_may_be_missing():
    journal, a, b, c = journal_of_three()
    for data, uses in ((c + a + b, 0), (a + c, 1)):
        exposure = Exposure()
        journal.check(data, exposure)
        assert len(exposure.ledger.usages()) == uses


async def test_no_fault_excuses_wrong_records():
    journal, a, b, c = journal_of_three()
    wrong = {
        a: "record 2 is not in",
        a + c + a: "twice",
        a[:40] + c: "record 0 is not in",
        a[:10] + b[10:20] + a[20:] + c: "record 0 is not in",
        a + c + bytes(50): "50 bytes at offset 100",
        a + bytes(51) + c: "51 bytes at offset 50",
        a + bytes(1) + c + b: "1 bytes at offset 50",
        b + c + a: "before the earlier record",
    }
    for data, message in wrong.items():
        with pytest.raises(ViolationError, match=message):
            journal.check(data, Exposure([Fault("power", "s1", 0, loses_power=True)]))


async def test_a_truncation_removes_the_acknowledged_records():
    journal, a, b, _ = journal_of_three()
    with journal.emptying():
        journal.acknowledge([b])
    journal.check(b"", Exposure())
    journal.check(b, Exposure())
    with pytest.raises(conditions.ViolationError, match="was truncated"):
        journal.check(a, Exposure())
    with pytest.raises(ViolationError, match="are no record"):
        journal.check(bytes(50) + b, Exposure())
