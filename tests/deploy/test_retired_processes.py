"""The processes of a retired machine end without a signal."""

import pytest
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.tests.deploy.server_room import found
from tidefs.tests.live_cluster import call
from tidefs.tests.waiting import wait_until


@pytest.mark.slow
def test_dismissed_servers_exit(stage):
    first, second = stage / "first", stage / "second"
    call("up", first, "--address", "127.0.0.1")
    call("join", found(r"tidefs join (\S+) ", call("invite", first, "second").stdout), second)
    cluster = open_cluster(second)
    assert len(cluster.running()) == 2
    call("retire", first, "second", "--yes")
    wait_until(lambda: not cluster.running())
