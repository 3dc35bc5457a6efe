"""Work that outlives its call, and concurrent calls."""

import threading

import pytest
from tidefs.deploy.kubernetes.csi.errors import CallError, invalid
from tidefs.deploy.kubernetes.csi.jobs import Jobs
from tidefs.tests.deploy.csi.calls import status
from tidefs.tests.waiting import wait_until

FOREVER_S = 1_000


def test_a_repetition_joins_the_job_and_other_requests_are_aborted():
    jobs, release, started = Jobs(), threading.Event(), []

    def work(job):
        job.report("half is done")
        started.append(job)
        release.wait()

    assert status(jobs.run, ["a", "b"], "create", 0, work) == "ABORTED"
    wait_until(lambda: started)
    with pytest.raises(CallError, match="half is done"):
        jobs.run(["a", "b"], "create", 0, work)
    assert status(jobs.run, ["b"], "delete", FOREVER_S, work) == "ABORTED"
    assert jobs.run(["c"], "delete", FOREVER_S, lambda _: 7) == 7
    assert len(started) == 1
    release.set()
    wait_until(lambda: not jobs.requests())
    assert jobs.run(["b"], "delete", FOREVER_S, lambda _: 8) == 8


@pytest.mark.parametrize(("following", "code"), [("create", "INVALID_ARGUMENT"), ("delete", "OK")])
def test_a_late_failure_reaches_the_repetition_once(following, code):
    jobs, release = Jobs(), threading.Event()

    def fail(job):
        release.wait()
        raise invalid("late")

    assert status(jobs.run, ["a"], "create", 0, fail) == "ABORTED"
    release.set()
    wait_until(lambda: not jobs.requests())
    assert status(jobs.run, ["a"], following, FOREVER_S, lambda _: None) == code
    assert status(jobs.run, ["a"], "create", FOREVER_S, lambda _: None) == "OK"
