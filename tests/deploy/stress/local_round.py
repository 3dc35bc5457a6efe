"""A workload on a local directory, stepped by the test, with faults that the test records."""

import os
import threading
from contextlib import contextmanager

from tidefs.deploy.fstest.stress.checkers.costs import Cost, Costs
from tidefs.deploy.fstest.stress.fault_log import FaultLog
from tidefs.deploy.fstest.stress.model import Fault, Setting, StressMount, StressPlan
from tidefs.deploy.fstest.stress.worker import InterruptedByFaultError, LatencyMeter, Worker
from tidefs.deploy.fstest.stress.workloads.catalogue import load
from tidefs.deploy.fstest.testbed.time_source import now_s


class LocalRound:
    """The mounts are named ``m1``, ``m2`` and so on. ``top``: the workload's directory."""

    def __init__(
        self, name, directory, guarantees="strict", mounts=2, seed=1, commands=(), mode=""
    ):
        plan = StressPlan(
            "", [], "", guarantees, mounts, [name], [], [*commands], 1, seed, os.getcwd()
        )
        points = [StressMount(f"m{at + 1}", str(directory), mode) for at in range(mounts)]
        scratch, log = str(directory), str(directory / "faults")
        setting = Setting(plan, 1, points, None, "round", "", scratch, log)
        self.log = FaultLog(log, f"round/{name}")
        self.workers = [
            Worker(name, mount, setting, self.log, LatencyMeter(), threading.Event())
            for mount in points
        ]
        for worker in self.workers:
            worker.pause = lambda seconds: None
        self.top = self.workers[0].directory
        self.top.mkdir(parents=True)
        self.workload = load(name)(setting, self.workers)
        self.workload.prepare()

    def run(self, steps):
        for _ in range(steps):
            for worker in self.workers:
                self._attempt(worker, self.workload.step)

    def check(self):
        """Finish the round; return the count of each guarantee."""
        self.finish()
        for worker in self.workers:
            worker.wait_until_mounted()
        return {check.guarantee: check.count for check in self.workload.check()}

    def finish(self):
        for worker in self.workers:
            self._attempt(worker, self.workload.finish)

    def fault(self, **effects):
        """Record a fault that has been repaired."""
        self.log.end(Fault("test", "a fault", now_s(), **effects))

    def outage(self, harm, file, *, is_repaired=True):
        """Record an outage of all mounts that has harmed a file of the workload."""
        costs = Costs((Cost(os.path.normpath(f"round/{self.top.name}/{file}"), harm),))
        mounts = tuple(worker.mount.name for worker in self.workers)
        outage = Fault("test", "an outage", now_s(), isolates=mounts, costs=costs)
        (self.log.end if is_repaired else self.log.begin)(outage)

    def excuses(self):
        """The names of the excuses that were needed."""
        return {one.excuse.name for worker in self.workers for one in worker.ledger.usages()}

    def _attempt(self, worker, action):
        try:
            action(worker)
        except InterruptedByFaultError as error:
            self.workload.interrupted(worker, error)
            worker.wait_until_mounted()


@contextmanager
def local_round(*arguments, **named):
    round_ = LocalRound(*arguments, **named)
    try:
        yield round_
    finally:
        round_.finish()
        round_.log.close()
