"""The record of a mount names each lock that a process has lost."""

import json
import os
import signal
from pathlib import Path

import pytest
from tidefs.tests.mount.lock_processes import SHORT_LEASE, new_locker  # noqa: F401
from tidefs.tests.tiers import ci, full
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount


@pytest.mark.parametrize("mode", [ci("strict"), *map(full, ("nfs", "uncached", "afs", "coda"))])
def test_each_lost_lock_is_listed_with_its_path_and_process(make_cluster, new_locker, mode):  # noqa: F811
    cluster = make_cluster(session_lease=SHORT_LEASE)
    here, there = cluster.mount("here", "--mode", mode), cluster.mount("there")
    (there / "mail").mkdir()
    box = Path("mail/box")
    holders = [new_locker(here / box), new_locker(here / box)]
    for holder in holders:
        holder.must("flock('r')")
    (there / "mail/other").touch()  # recalls the names of the directory
    os.kill(client := cluster.client_pid(here), signal.SIGSTOP)
    try:
        new_locker(there / box).must("flockw('w')")
    finally:
        os.kill(client, signal.SIGCONT)

    def record():
        caches = json.loads(cluster.call("salvage", "--json", here).stdout)["caches"]
        return [entry for cache in caches for entry in cache["record"]]

    found = {(entry["outcome"], entry["path"], entry["cause"]) for entry in wait_until(record)}
    pids = [holder.process.pid for holder in holders]
    names = {pid: Path(f"/proc/{pid}/comm").read_text().strip() for pid in pids}
    assert found == {
        ("lock_lost", str(here / box), f"it was held by process {pid} ({name})")
        for pid, name in names.items()
    }
    assert f"2 lost locks ({here / box})" in cluster.call("salvage", here).stdout
    cluster.call("salvage", "--discard", "--yes", here)
    assert not record()
