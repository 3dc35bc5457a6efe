"""A worker accepts only the errors that a fault explains."""

import errno
import threading
from math import inf

import pytest
from tidefs.deploy.stress.fault_log import FaultLog
from tidefs.deploy.stress.model import Fault, Mount, Plan, Setting, ViolationError
from tidefs.deploy.stress.time_source import now_s
from tidefs.deploy.stress.worker import InterruptedByFaultError, Meter, Worker


@pytest.fixture
def worker(tmp_path):
    mount, log = Mount("mount-1", str(tmp_path), "strict"), FaultLog(str(tmp_path / "faults"))
    plan = Plan("", [], "strict", "strict", 1, [], [], [], 1, 1)
    setting = Setting(plan, 1, [mount], None, "round", "", str(tmp_path), "")
    yield Worker("test", mount, setting, log, Meter(), threading.Event())
    log.close()


def test_an_unexplained_error_names_its_path(worker):
    with pytest.raises(ViolationError) as caught, worker.operation("read all"):
        (worker.directory / "tree" / "a\nb").stat()
    assert caught.value.detail.endswith(r"failed: No such file or directory: 'tree/a\nb'")


def test_a_power_loss_excuses_eio_only_from_a_sync_of_earlier_writes(worker):
    log = worker.log
    written_s, fault = now_s(), Fault("power-loss", "", now_s(), loses_power=True)
    log.begin(fault)
    log.end(fault)
    outcomes = {
        written_s: InterruptedByFaultError,
        now_s() + 1: ViolationError,
        inf: ViolationError,
    }
    for since_s, outcome in outcomes.items():
        with pytest.raises(outcome), worker.operation("fsync", syncs_since_s=since_s):
            raise OSError(errno.EIO, "lost")
