"""The checker of shared registers, on histories that are known to be valid or invalid."""

import random
from math import inf

import pytest
from tidefs.deploy.fstest.stress.checkers.counterexample import counterexample
from tidefs.deploy.fstest.stress.checkers.exposure import ExposedChange, Exposure
from tidefs.deploy.fstest.stress.checkers.linearizability import (
    Model,
    Operation,
    SearchVerdict,
    check,
)
from tidefs.deploy.fstest.stress.checkers.register import OK, UNIQUE_VALUES, Read, Write
from tidefs.deploy.fstest.stress.checkers.shared_register import (
    OpenFile,
    ReadCall,
    Register,
    RegisterChecker,
    WriteCall,
)
from tidefs.deploy.fstest.stress.model import Fault, StressMount, ViolationError, WorkloadStep


class History:
    """Each call lasts 0.1 s. The value 1 is written and synced at 0 s."""

    def __init__(self, mode, *, is_data=True, in_chunks=False):
        self.mode = mode
        self.register = Register("r", is_data, in_chunks)
        self.faults = []
        self.offline = set()
        self.write("a", 1, 0, synced=0.3)

    def open(self, mount, at, closed=None, *, writable=True):
        close = None if closed is None else WorkloadStep(mount, "close", closed, closed + 0.1)
        file = OpenFile(WorkloadStep(mount, "open", at, at + 0.01), writable, close)
        return file if self.register.is_data else None

    def write(self, mount, value, at, file=None, *, synced=inf):
        file = file or self.open(mount, at - 0.05, at + 0.15)
        change = ExposedChange(StressMount(mount, "", self.mode), at, synced, synced)
        call = WriteCall(value, WorkloadStep(mount, f"write {value}", at, at + 0.1), change, file)
        self.register.writes.append(call)
        if file:
            file.latest = call

    def read(self, mount, values, at, file=None):
        file = file or self.open(mount, at - 0.05)
        values = values if isinstance(values, tuple) else (values,)
        step = WorkloadStep(mount, f"read {values[0]}", at, at + 0.1)
        call = ReadCall(values, step, StressMount(mount, "", self.mode), file, file and file.latest)
        self.register.reads.append(call)
        if file:
            file.latest = call

    def fault(self, began, ended, **effects):
        self.faults.append(Fault("test", "", began, ended, **effects))

    def violation(self, mode=None):
        """The steps of the violation, or None."""
        mode = mode or self.mode
        exposure = Exposure(self.faults, lambda mount, *period: mount not in self.offline)
        checker = RegisterChecker(self.register, mode, exposure)
        try:
            if mode in ("afs", "coda"):
                checker.check_open_files()
            if mode != "nfs":
                checker.check_atomicity()
            assert checker.check_order() is not None
        except ViolationError as error:
            return [step.what for step in error.steps]
        return None

    def excuses(self):
        """The names of the excuses that a valid history needs."""
        exposure = Exposure(self.faults)
        checker = RegisterChecker(self.register, self.mode, exposure)
        checker.check_order()
        checker.check_stale_reads()
        checker.count_excuses(RegisterChecker.check_order)
        return [usage.excuse.name for usage in exposure.ledger.usages()]


def test_a_stale_read_through_an_open_file_violates_only_linearizability():
    history = History("strict")
    file = history.open("b", 1)
    history.write("a", 2, 2)
    history.read("b", 1, 3, file)
    assert history.violation() == history.violation("uncached") == ["write 1", "write 2", "read 1"]
    assert history.violation("nfs") is history.violation("afs") is None


@pytest.mark.parametrize("mode", ["nfs", "afs", "coda"])
def test_an_open_after_a_close_sees_the_write(mode):
    history = History(mode)
    history.write("a", 2, 2, history.open("a", 1, closed=4))
    history.read("b", 1, 3)
    assert history.violation() is None
    history.read("b", 1, 5)
    assert history.violation()[-4:] == ["write 2", "close", "open", "read 1"]


def test_a_read_of_unclosed_data_obliges_no_other_open():
    """The close of mount a waits for a partitioned leader."""
    history = History("nfs", in_chunks=True)
    history.write("b", 37, 221.9)
    file = history.open("a", 222.2, closed=222.367)
    file.closed.ended_s = 224.7876
    history.write("a", 40, 222.265, file)
    history.read("c", 40, 222.4471)
    history.read("b", 37, 223.3064)
    assert history.violation() is None
    assert history.violation("strict")
    history.read("b", 37, 224.9)
    assert history.violation()[-1] == "read 37"


def test_no_read_returns_a_write_that_has_not_begun():
    history = History("nfs")
    history.read("b", 2, 1)
    history.write("a", 2, 2)
    history.read("b", 2, 3)
    assert history.violation() == ["read 2"]


def test_an_open_file_changes_except_in_a_session():
    history = History("strict")
    file = history.open("b", 1)
    history.read("b", 1, 2, file)
    history.write("a", 2, 3)
    history.read("b", 2, 4, file)
    assert history.violation() is history.violation("nfs") is None
    assert history.violation("afs") == ["open", "read 1", "write 2", "read 2"]


def test_a_session_publishes_only_its_last_write():
    history = History("afs")
    file = history.open("a", 1, closed=5)
    history.write("a", 2, 2, file)
    history.read("a", 2, 2.5, file)
    history.write("a", 3, 3, file)
    assert history.violation() is None
    history.read("b", 2, 4)
    assert history.violation() == ["write 2", "read 2"]


def test_a_mount_sees_its_own_unclosed_write():
    history = History("nfs")
    file = history.open("b", 1)
    history.write("b", 2, 2, file)
    history.read("b", 1, 3, file)
    assert "write 2" in history.violation()


@pytest.mark.parametrize(("writable", "is_torn"), [(True, True), (False, False)])
def test_only_a_read_only_descriptor_may_mix_pages(writable, is_torn):
    history = History("strict", in_chunks=True)
    history.write("a", 2, 2)
    history.read("b", (2, 1), 2.01, history.open("b", 1, writable=writable))
    assert bool(history.violation()) is is_torn
    history.read("b", (2, 1), 3, history.open("b", 1, writable=False))
    assert history.violation()


def test_a_value_that_nobody_wrote_is_a_violation_even_offline():
    history = History("coda")
    history.write("a", 2, 1, synced=1.5)
    history.offline.add("b")
    history.read("b", 1, 2)
    assert history.violation() is None
    history.read("b", 9, 3)
    assert history.violation() == ["read 9"]


@pytest.mark.parametrize(("at", "is_valid"), [(4, True), (6, False)])
def test_a_name_is_cached_for_its_time_to_live(at, is_valid):
    history = History("nfs", is_data=False)
    history.write("a", 2, 2)
    history.read("b", 1, at)
    assert (history.violation() is None) is is_valid
    assert history.violation("afs")


@pytest.mark.parametrize("effect", ["restarts", "isolates"])
@pytest.mark.parametrize(
    ("victim", "synced", "is_valid"), [("a", inf, True), ("a", 1.5, False), ("b", inf, False)]
)
def test_a_client_loses_only_its_own_uncommitted_writes(effect, victim, synced, is_valid):
    history = History("strict")
    history.write("a", 2, 1, synced=synced)
    history.read("a", 2, 2)
    history.fault(3, 20, **{effect: (victim,)})
    history.read("b", 1, 18)
    assert (history.violation() is None) is is_valid


def test_a_killed_client_cannot_lose_what_another_has_read():
    history = History("strict")
    history.write("a", 2, 1)
    history.read("b", 2, 2)
    history.fault(3, 4, restarts=("a",))
    history.read("b", 1, 18)
    assert history.violation() == ["write 1", "write 2", "read 2", "read 1"]


@pytest.mark.parametrize(
    ("in_chunks", "synced", "rewritten", "is_valid"),
    [
        (True, inf, False, True),
        (False, inf, False, False),
        (True, 1.5, False, False),
        (True, inf, True, False),
    ],
)
def test_a_power_loss_undoes_unsynced_data_in_chunks(in_chunks, synced, rewritten, is_valid):
    history = History("strict", in_chunks=in_chunks)
    history.write("a", 2, 1, synced=synced)
    history.read("b", 2, 2)
    history.fault(3, 4, loses_power=True)
    if rewritten:
        history.write("a", 3, 5)
    history.read("b", 1, 6)
    assert (history.violation() is None) is is_valid


def test_no_failure_lets_the_replicas_of_a_strict_writer_differ():
    history = History("strict", in_chunks=True)
    history.write("a", 2, 1)
    history.fault(3, 4, restarts=("a",))
    for at, value in enumerate((2, 1, 2), 20):
        history.read("b", value, at)
    history.fault(5, 6)
    assert history.violation()


@pytest.mark.parametrize(
    ("values", "excuses"),
    [((2, 2), []), ((1, 1), ["lost-change"]), ((2, 1), ["lost-change"])],
)
def test_an_excuse_is_counted_only_if_a_read_needs_it(values, excuses):
    history = History("strict", in_chunks=True)
    history.write("a", 2, 1)
    history.fault(3, 4, loses_power=True)
    for at, value in enumerate(values, 5):
        history.read("b", value, at)
    assert history.excuses() == excuses


def test_reads_agree_once_the_cluster_has_recovered_from_a_power_loss():
    history = History("strict", in_chunks=True)
    history.write("a", 2, 1)
    history.fault(3, 4, loses_power=True)
    history.read("b", 2, 100)
    assert not history.violation()
    history.read("a", 1, 101)
    assert history.violation()


def test_no_failure_lets_a_write_apply_twice():
    history = History("uncached", in_chunks=True)
    history.write("a", 2, 1)
    history.register.writes[-1].step.ended_s = 9
    history.read("b", 2, 2)
    history.write("b", 3, 3)
    history.read("b", 2, 10)
    history.fault(1, 8)
    assert history.violation()


def test_estale_during_a_rename_is_accepted_from_another_file_system():
    history = History("strict", is_data=False)
    history.write("a", 2, 1)
    history.read("b", 2, 1.05)
    history.register.stale_reads.append(history.register.reads.pop())
    assert history.excuses() == ["removed-file"]


def random_history(rng, length):
    """A linearizable history of overlapping calls."""
    history, value = [Operation("", Write("r", 0), -9, -8, OK)], 0
    for at in range(1, length):
        period = at - rng.uniform(0, 4), at + rng.uniform(0, 4)
        if rng.random() < 0.5:
            history.append(Operation("", Read("r"), *period, value))
        else:
            value, results = at, (period[1], OK) if rng.random() < 0.8 else ()
            history.append(Operation("", Write("r", value), period[0], *results))
    return history


def test_the_shortcuts_for_unique_values_change_no_verdict():
    rng, plain, verdicts = random.Random(1), Model(*UNIQUE_VALUES[:3]), set()
    for _ in range(400):
        history = random_history(rng, 12)
        history.append(Operation("", Read("r"), at := rng.uniform(0, 12), at + 1, rng.randrange(9)))
        verdicts.add(verdict := check(history, UNIQUE_VALUES))
        assert verdict is check(history, plain), history
    assert verdicts == {SearchVerdict.OK, SearchVerdict.VIOLATION}


def test_a_long_history_has_a_short_counterexample():
    history = random_history(random.Random(2), 600)
    assert counterexample(history, UNIQUE_VALUES) == []
    history.append(Operation("", Read("r"), 590, 591, 0, tag=7))
    found = counterexample(history, UNIQUE_VALUES)
    assert len(found) <= 4
    assert found[-1].tag == 7
