"""A worker accepts only the errors that a fault explains."""

import errno
import json
import os
import threading
from contextlib import nullcontext
from math import inf

import pytest
from tidefs.deploy.fstest.stress.checkers import excused
from tidefs.deploy.fstest.stress.checkers.call_errors import CallErrors, EndedCall
from tidefs.deploy.fstest.stress.checkers.costs import Cost, Costs, Harm
from tidefs.deploy.fstest.stress.fault_log import FaultLog
from tidefs.deploy.fstest.stress.model import (
    Fault,
    Setting,
    StressMount,
    StressPlan,
    ViolationError,
)
from tidefs.deploy.fstest.stress.worker import STATS, InterruptedByFaultError, LatencyMeter, Worker
from tidefs.deploy.fstest.stress.workloads.mixed.actor import MixedActor
from tidefs.deploy.fstest.testbed.time_source import now_s


@pytest.fixture
def worker(tmp_path):
    mount, log = StressMount("mount-1", str(tmp_path), "strict"), FaultLog(str(tmp_path / "faults"))
    plan = StressPlan("", [], "strict", "strict", 1, [], [], [], 1, 1)
    setting = Setting(plan, 1, [mount], None, "round", "", str(tmp_path), "")
    yield Worker("test", mount, setting, log, LatencyMeter(), threading.Event())
    log.close()


def test_an_unexplained_error_names_its_path(worker):
    with pytest.raises(ViolationError) as caught, worker.operation("read all"):
        (worker.directory / "tree" / "a\nb").stat()
    assert caught.value.detail.endswith(r"failed: No such file or directory: 'tree/a\nb'")


def test_a_power_loss_excuses_eio_only_from_a_sync_of_earlier_writes(worker):
    log = worker.log
    with worker.operation("write"):
        pass
    written_s, fault = now_s(), Fault("power-loss", "", now_s(), loses_power=True)
    log.begin(fault)
    log.end(fault)
    outcomes = {
        now_s() + 1: ViolationError,
        inf: ViolationError,
        written_s: InterruptedByFaultError,
        0: ViolationError,  # the loss is reported once
    }
    for since_s, outcome in outcomes.items():
        with pytest.raises(outcome), worker.operation("fsync", syncs_since_s=since_s):
            raise OSError(errno.EIO, "lost")
    assert [(one.excuse, one.count) for one in worker.ledger.usages()] == [(excused.LATE_ERROR, 1)]


@pytest.mark.parametrize(
    ("error", "effects", "excuse"),
    [
        (errno.EIO, {"isolates": ("m",)}, excused.EXPIRED),
        (errno.ENOSPC, {"fills_disk": True}, excused.FULL_DISK),
    ],
)
def test_a_repaired_fault_excuses_one_report_by_each_file_that_was_in_use(error, effects, excuse):
    errors, faults = (
        CallErrors(StressMount("m", "", "strict")),
        [Fault("test", "", 10, 15, **effects)],
    )
    for call, expected in [
        (EndedCall("old", 11), excuse),
        (EndedCall("other", 12), excuse),
        (EndedCall("old", 60), None),
        (EndedCall("new", 60, reports=True), None),
        (EndedCall("old", 60, reports=True), excused.LATE_ERROR),
        (EndedCall("old", 61, reports=True), None),
        (EndedCall("other", 62, reports=True), excused.LATE_ERROR),
    ]:
        errors.note_use(call)
        assert errors.accept(error, call, faults) == expected, call


@pytest.mark.parametrize(
    ("costs", "is_excused"),
    [
        (Costs(), False),
        (Costs((Cost("d/file", Harm.DELAY),)), False),
        (Costs((Cost("d/file", Harm.CONFLICT),)), True),
        (Costs((Cost("d/file", Harm.LOSS),)), True),
        (Costs((Cost("d/file-2", Harm.LOSS),)), False),
        (Costs((Cost("d", Harm.CONFLICT),)), False),
        (Costs((Cost("d", Harm.LOSS),)), True),
        (Costs((Cost("own-lock", Harm.LOSS, is_lock=True),)), True),
        (Costs((Cost("other-lock", Harm.LOSS, is_lock=True),)), False),
        (Costs(ends_session=True), True),
    ],
)
def test_an_outage_excuses_an_error_only_of_a_file_that_it_has_harmed(worker, costs, is_excused):
    """One error precedes the reading of the records, and one follows it."""
    with worker.operation("lock", file="own-lock"):
        pass
    outage = Fault("pause-client", "", now_s(), isolates=("mount-1",), is_pending=True)
    worker.log.begin(outage)
    with pytest.raises(InterruptedByFaultError), worker.operation("write", file="d/file"):
        raise OSError(errno.EIO, "lost")
    worker.log.assess(outage, costs)
    with nullcontext() if is_excused else pytest.raises(ViolationError, match="write"):
        worker.check_presumed()
    outcome = InterruptedByFaultError if is_excused else ViolationError
    with pytest.raises(outcome), worker.operation("write", file="d/file"):
        raise OSError(errno.EIO, "lost")


def test_the_end_of_a_session_excuses_only_the_calls_in_progress():
    errors = CallErrors(StressMount("m", "", "strict"))
    faults = [Fault("test", "", 10, 15, isolates=("m",), costs=Costs(ends_session=True))]
    assert errors.accept(errno.EIO, EndedCall("file", 14), faults) == excused.EXPIRED
    assert errors.accept(errno.EIO, EndedCall("file", 16), faults) is None


def test_an_old_fault_does_not_explain_that_a_mount_is_offline():
    errors, faults = CallErrors(StressMount("m", "", "coda")), [Fault("test", "", 10, 15)]
    assert errors.accept(errno.ENONET, EndedCall("file", 16), faults) == excused.NOT_CACHED
    assert errors.accept(errno.ENONET, EndedCall("file", 60), faults) is None


@pytest.mark.parametrize(
    ("state", "outcome"), [("connected", ViolationError), ("disconnected", OSError)]
)
def test_a_connected_laptop_has_no_excuse_for_a_cache_miss(worker, tmp_path, state, outcome):
    worker.mount = StressMount("laptop", str(tmp_path), "coda")
    status = {"connection": {"state": state, "state_ms": 10**6}}
    os.setxattr(tmp_path, STATS, json.dumps(status).encode())
    with pytest.raises(outcome), MixedActor(worker, is_laptop=True).calls("read", tmp_path):
        raise OSError(errno.ENONET, "not cached")
