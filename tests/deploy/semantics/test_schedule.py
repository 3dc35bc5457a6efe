"""The concurrent execution of plans, on a local disk."""

import threading
from functools import partial

import pytest
import trio
from tidefs.deploy.fstest.semantics import run
from tidefs.deploy.fstest.semantics.calls import KernelCalls
from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.fstest.semantics.machines import Machine
from tidefs.deploy.fstest.semantics.model import LitmusResult
from tidefs.deploy.fstest.semantics.mounts import LitmusSite
from tidefs.deploy.fstest.semantics.plan import plan_of
from tidefs.deploy.fstest.semantics.run import StoppedError
from tidefs.deploy.fstest.semantics.schedule import PlanExecution
from tidefs.deploy.fstest.semantics.steps import A, B, Step, Until, looks_up
from tidefs.deploy.terminal.exits import Exit, Failure

MODES = ("nfs", "afs")
TESTS = [CATALOGUE[name] for name in ("create-seen", "delete-seen", "iriw")]


def execute(directory, trial, *, overlap=True):
    plans = [plan_of(mode, TESTS, overlap=overlap) for mode in MODES]
    for share in (share for plan in plans for share in plan.shares):
        (directory / "here" / share.directory).mkdir(parents=True)
    site = LitmusSite({mode: [Machine(KernelCalls(directory))] * 4 for mode in MODES}, "here")
    results = []
    trio.run(partial(PlanExecution(site, None, trial, results.append).run, plans, overlap=overlap))
    return results


def once(runner, test, mode):
    return LitmusResult(test, mode, mode, [runner.run(test, 0, measure=True)])


def test_all_pairs_run_concurrently_and_wide_tests_run_after_them(tmp_path):
    meeting = threading.Barrier(2 * len(MODES), timeout=30)

    def trial(runner, test, mode):
        if test.mounts == 2:
            meeting.wait()
        return once(runner, test, mode)

    results = execute(tmp_path, trial)
    for mode in MODES:
        assert [one.test.mounts for one in results if one.mode == mode] == [2, 2, 4]


def test_without_overlap_the_tests_run_in_sequence(tmp_path):
    log = []

    def trial(runner, test, mode):
        log.append((mode, test.name))
        result = once(runner, test, mode)
        log.append((mode, test.name))
        return result

    execute(tmp_path, trial, overlap=False)
    assert log == [(mode, test.name) for mode in MODES for test in TESTS for _ in range(2)]


def test_a_failure_is_raised_and_ends_the_waits_of_other_tests(tmp_path, monkeypatch):
    monkeypatch.setattr(run, "UNTIL_MAX_MS", 100_000)
    endless = TESTS[0]._replace(program=(Step(A, looks_up("x")), Until(B, looks_up("x"), "there")))
    meeting = threading.Barrier(2 * len(MODES), timeout=30)
    stopped = threading.Semaphore(0)

    def trial(runner, test, mode):
        if test.mounts > 2:
            raise StoppedError
        if meeting.wait() == 0:
            raise Failure(Exit.FAILURE, "the first failure")
        with pytest.raises(StoppedError):
            once(runner, endless, mode)
        stopped.release()
        raise StoppedError

    with pytest.raises(Failure, match="the first failure"):
        execute(tmp_path, trial)
    assert all(stopped.acquire(timeout=30) for _ in range(3))
