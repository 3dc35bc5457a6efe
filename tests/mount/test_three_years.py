"""A secured cluster needs no command while three years pass.

The processes are real, because OpenSSL checks certificates against the clock of the C library.
"""

import os
import re
import signal
import subprocess
import time

import pytest
import tidefs.admin
from tidefs.deploy.local_cluster.processes import STOP_TIMEOUT_MS, wait_for_end
from tidefs.metaserver.service.snapshot_schedule import RUN_INTERVAL_S
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.mount.laptop import Laptop

MONTHS = 36
MONTH_S = 31 * 86_400
RETAINED = 2
LARGE = bytes(range(256)) * 400

pytestmark = [
    pytest.mark.mount,
    pytest.mark.full,
    pytest.mark.requires(programs=["faketime"]),
    # A schedule whose first run after a restart fails is repeated after RUN_INTERVAL_S.
    pytest.mark.timeout(1_800 + MONTHS * RUN_INTERVAL_S),
]


@pytest.fixture
def set_month(stage, monkeypatch):
    """Set the wall clock of all processes that start from now on, also while they run. See the
    README of libfaketime. This process keeps the real time."""
    setting = stage / "offset"

    def set_month(month):
        setting.with_suffix(".new").write_text(f"+{month * MONTH_S}\n")
        setting.with_suffix(".new").rename(setting)

    set_month(0)
    library = subprocess.check_output(
        ["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True
    )
    monkeypatch.setenv("LD_PRELOAD", library.strip())
    monkeypatch.setenv("FAKETIME_TIMESTAMP_FILE", str(setting))
    monkeypatch.setenv("FAKETIME_CACHE_DURATION", "1")
    monkeypatch.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "1")
    monkeypatch.setenv("NO_FAKE_STAT", "1")
    return set_month


def test_a_month_passes_at_each_of_36_restarts(stage, set_month, wait_until):
    cluster = LiveCluster(stage / "cluster").start(trash="1s")
    directory = cluster.directory
    cluster.call("access", "enable", directory, "--address", "127.0.0.1")
    steady, absent = Laptop(stage, "steady"), Laptop(stage, "absent")
    for laptop in steady, absent:
        said = cluster.call("access", "add", directory, laptop.name, "--trusted").stdout
        invitation = re.search(r"tidefs mount (\S+) MOUNTPOINT", said)[1]
        laptop.mount(None, invitation)
    cluster.umount(absent.point)
    (steady.point / "first").write_bytes(LARGE)
    tidefs.admin.set_schedule(directory, "/", hourly=RETAINED, daily=RETAINED)

    def snapshots():
        return [snapshot.name for snapshot in tidefs.admin.list_snapshots(directory)]

    def has_snapshot_of(month):
        # The hour may change during the test, but the day is wrong by at most one.
        days = (time.time() + month * MONTH_S - before_s for before_s in (0, 86_400))
        return {time.strftime("daily-%Y-%m-%dZ", time.gmtime(day)) for day in days} & {*snapshots()}

    for month in range(1, MONTHS + 1):
        pids = list(cluster.pids().values())
        for pid in pids:
            os.kill(pid, signal.SIGKILL if month % 2 else signal.SIGTERM)
        wait_for_end(pids, STOP_TIMEOUT_MS)
        set_month(month)
        cluster.up()
        with open(steady.point / "new", "xb", 0) as file:
            file.write(b"%d" % month + LARGE)
            os.fsync(file.fileno())
        (steady.point / "new").replace(steady.point / "latest")
        wait_until(lambda month=month: has_snapshot_of(month))

    absent.mount(None, invitation.partition("@")[2])
    assert (absent.point / "first").read_bytes() == LARGE
    assert (absent.point / "latest").read_bytes() == b"%d" % MONTHS + LARGE
    (absent.point / "answer").write_bytes(LARGE)
    assert (steady.point / "answer").read_bytes() == LARGE
    assert (steady.point / "answer").stat().st_ctime > time.time() + (MONTHS - 1) * MONTH_S

    # After a gap, a schedule retains the new snapshot besides the configured number of each kind.
    assert len(snapshots()) <= 2 * (RETAINED + 2)
    wait_until(lambda: not cluster.status()["trash_bytes"])
    assert sorted(client.access for client in tidefs.admin.list_clients(directory)) == [
        "absent",
        "steady",
    ]
    assert cluster.healthy()["alerts"] == []
    cluster.call("status", directory)
    cluster.call("fsck", directory, "--read")
