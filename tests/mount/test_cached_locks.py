"""The locks of an unshared database stay cached."""

import json
import os
import signal
import sqlite3
from contextlib import closing

import pytest

pytestmark = pytest.mark.mount


def test_sqlite_sends_few_lock_requests(make_cluster):
    def requests():
        sent = json.loads(os.getxattr(point, "user.tidefs.stats"))["round_trips"]
        return sent.get("SetLock", 0) + sent.get("Unlock", 0)

    def cost():
        before = requests()
        for _ in range(100):
            database.execute("insert into notes values (1)")
        return requests() - before

    cluster = make_cluster(metaservers=3)
    point = cluster.mount()
    events = {
        "snapshot": lambda: cluster.call("snapshot", "create", point, "then"),
        "failover": lambda: os.kill(cluster.leader(), signal.SIGKILL),
        "takeover": lambda: cluster.call("mount", "--takeover", cluster.directory, point),
    }
    with closing(sqlite3.connect(point / "database", isolation_level=None)) as database:
        database.executescript("pragma journal_mode=wal; create table notes (number)")
        assert cost() < 10
        for name, event in events.items():
            event()
            assert cost() < 100, name
            assert cost() < 10, name
