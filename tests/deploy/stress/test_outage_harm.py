"""The flight recorders of real processes show what an outage has cost each mount."""

import json
import os
import signal
from functools import partial

import pytest
from tidefs.client.salvage.changes import Outcome
from tidefs.client.salvage.file_format import SavedChange
from tidefs.client.salvage.record import record_of
from tidefs.client.vfs.mount_xattrs import STATS_XATTR
from tidefs.client.wholefile.cache_dir import directory_of
from tidefs.deploy.fstest.stress.checkers.costs import Harm
from tidefs.deploy.fstest.stress.outage_harm import NotReturnedError, costs_of, costs_of_offline_log
from tidefs.deploy.fstest.stress.workloads.file_calls import sync_directory
from tidefs.deploy.fstest.testbed.time_source import now_s
from tidefs.fs.flight_recorder import (
    DIRECTORY_VARIABLE,
    NAMED,
    RING_SUFFIX,
    RecordedEvent,
    events_in,
)
from tidefs.fs.ids import ROOT
from tidefs.tests.mount.lock_processes import SHORT_LEASE, new_locker  # noqa: F401

HARMS = {
    "alone": {},
    "read": {"file": Harm.DELAY},
    "changed": {"file": Harm.LOSS, "file (conflict": Harm.LOSS},
    "locked": {"lock": Harm.LOSS},
    "evicted": {"lock": Harm.LOSS},
}
"""By mount, the harm to each file in its directory that has any."""


def costs_of_a_lost_write(*meanwhile, names=("a", "b")):
    """The mount had write leases on the inodes 10 and 11, and reports a loss of the first."""
    events = [(at, NAMED, {"parent": ROOT, "name": name}) for at, name in enumerate(names, 10)]
    for kind in "write lease granted", "lease ended":
        events += [(inode, kind, {"session": 1}) for inode in (10, 11)]
    events += [(0, "session ended", {"session": 1}), *meanwhile]
    events += [(0, "silence ended", {"session": 1, "heir": 3})]
    of_leader = [RecordedEvent(at, *event) for at, event in enumerate(events)]
    of_client = [RecordedEvent(0, 0, "session connected", {"session": 1})]
    lost = SavedChange(10, 0, [b"a"], "write", b"", outcome=Outcome.LOST)
    return costs_of(0, of_client, [], of_leader, [lost])


@pytest.mark.parametrize(
    ("inode", "kind", "harms"),
    [
        (10, "lease granted", [Harm.DELAY, Harm.NONE]),
        (10, "write lease granted", [Harm.LOSS, Harm.NONE]),
        (11, "write lease granted", [Harm.NONE, Harm.CONFLICT]),
    ],
)
def test_a_recorded_loss_needs_a_cause_in_its_own_file(inode, kind, harms):
    costs = costs_of_a_lost_write((inode, kind, {"session": 2}))
    assert [costs.harm_to(name) for name in "ab"] == harms


def test_the_costs_are_unknown_without_the_name_of_a_harmed_file():
    assert costs_of_a_lost_write((11, "lease granted", {"session": 2}), names="a") is None


def test_an_outage_of_a_coda_mount_loses_only_conflicts_and_locks():
    events = [
        RecordedEvent(1, 7, NAMED, {"parent": ROOT, "name": "locked"}),
        RecordedEvent(2, 8, "lock lost", {}),  # before the outage
        RecordedEvent(2 * 10**9, 7, "lock lost", {}),
    ]
    costs = costs_of_offline_log(1, events, [], ["/contested"])
    harms = [costs.harm_to(name) for name in ("contested", "locked", "other")]
    assert harms == [Harm.LOSS, Harm.LOSS, Harm.DELAY]
    assert costs.locks_in(".") == ["locked"]
    assert costs_of_offline_log(0, events, [], []) is None


def buffers_a_rewrite(descriptor):
    """The first writes acquire the write lease and begin the log."""

    def commits():
        return json.loads(os.getxattr(descriptor, STATS_XATTR))["round_trips"].get("Commit", 0)

    os.fsync(descriptor)
    before = commits()
    os.pwrite(descriptor, b"buffered", 0)
    return commits() == before


@pytest.mark.mount
@pytest.mark.slow
def test_each_harm(make_cluster, stage, new_locker, monkeypatch, wait_until):  # noqa: F811
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(stage))
    cluster = make_cluster(session_lease=SHORT_LEASE)
    reader, leader = cluster.mount("reader"), cluster.leader()
    other = cluster.mount("other", "--mode", "uncached")  # it prefetches nothing
    pids = {name: cluster.client_pid(cluster.mount(name)) for name in HARMS}
    for name in HARMS:
        (other / name).mkdir()
        (other / name / "lock").touch()
    holders = {name: new_locker(stage / name / name / "lock") for name in HARMS}

    def events(pid):
        return [*events_in((stage / f"{pid}{RING_SUFFIX}").read_bytes())]

    def costs(name):
        record = record_of(directory_of(None, str(stage / name)))
        try:
            return costs_of(
                began_s, events(pids[name]), [], events(leader), [one.saved for one in record]
            )
        except NotReturnedError:
            return "silent"

    began_s = now_s()
    try:
        for name, pid in pids.items():
            holders[name].must("flock('w')")
            with open(stage / name / name / "file", "wb", 0) as file:
                wait_until(partial(buffers_a_rewrite, file.fileno()))
            os.kill(pid, signal.SIGSTOP)
        wait_until(lambda: all(costs(name) == "silent" for name in pids))
        (reader / "read/file").read_bytes()
        (other / "changed/file").write_bytes(b"other")
        new_locker(other / "locked/lock").must("flock('w')")
        listed = json.loads(cluster.call("clients", "list", cluster.directory, "--json").stdout)[
            "clients"
        ]
        (session,) = (one["session"] for one in listed if one["pid"] == pids["evicted"])
        cluster.call("clients", "evict", cluster.directory, session, "--yes")
    finally:
        for pid in pids.values():
            os.kill(pid, signal.SIGCONT)
    wait_until(lambda: all(costs(name) != "silent" for name in pids))
    for name, expected in HARMS.items():
        sync_directory(stage / name)
        found = costs(name).within(name)
        harms = {cost.path.partition(",")[0]: found.harm_to(cost.path) for cost in found.files}
        assert harms == expected, name
        assert found.ends_session == (name == "evicted")
