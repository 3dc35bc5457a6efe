"""The flight recorders of real processes show what an outage has cost each mount."""

import json
import os
import signal

import pytest
from tidefs.deploy.fstest.stress.model import Harm
from tidefs.deploy.fstest.stress.outage_harm import harm_of
from tidefs.deploy.fstest.testbed.time_source import now_s
from tidefs.fs.flight_recorder import DIRECTORY_VARIABLE, RING_SUFFIX, events_in
from tidefs.tests.mount.test_locks import SHORT_LEASE, client_pid, new_locker  # noqa: F401

HARMS = {
    "alone": Harm.NONE,
    "read": Harm.DELAY,
    **dict.fromkeys(("changed", "locked", "evicted"), Harm.LOSS),
}


@pytest.mark.mount
@pytest.mark.slow
def test_each_harm(make_cluster, stage, new_locker, monkeypatch, wait_until):  # noqa: F811
    monkeypatch.setenv(DIRECTORY_VARIABLE, str(stage))
    cluster = make_cluster(session_lease=SHORT_LEASE)
    reader, leader = cluster.mount("reader"), cluster.leader()
    other = cluster.mount("other", "--mode", "uncached")  # it prefetches nothing
    pids = {name: client_pid(cluster, cluster.mount(name)) for name in HARMS}
    for name in HARMS:
        (other / name).mkdir()
        (other / name / "lock").touch()
    holders = {name: new_locker(stage / name / name / "lock") for name in HARMS}

    def events(pid):
        return [*events_in((stage / f"{pid}{RING_SUFFIX}").read_bytes())]

    def harms():
        return {name: harm_of(began_s, events(pid), events(leader)) for name, pid in pids.items()}

    began_s = now_s()
    try:
        for name, pid in pids.items():
            holders[name].must("flock('w')")
            with open(stage / name / name / "file", "wb", 0) as file:
                os.fsync(file)
                file.write(b"buffered")
            os.kill(pid, signal.SIGSTOP)
        wait_until(lambda: set(harms().values()) == {Harm.PENDING})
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
    wait_until(lambda: Harm.PENDING not in harms().values())
    assert harms() == HARMS
