"""The workload ``mixed`` on an existing cluster, which it must leave as it was."""

import json
import os
import signal
import subprocess

import pytest
from tidefs.deploy.local_cluster.processes import command_line
from tidefs.deploy.machine.user_ids import MADE_UP, acting_as
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount
MIXED = "--workload", "mixed", "--mounts", "2"


def volumes(cluster):
    listed = json.loads(cluster.call("volume", "list", cluster.directory, "--json").stdout)
    return [one["name"] for one in listed["volumes"] if not one["removed"]]


def assert_untouched(cluster, point):
    assert volumes(cluster) == ["root"]
    assert os.listdir(point) == []
    assert "snapshot-" not in cluster.call("snapshot", "list", cluster.directory).stdout


@pytest.mark.requires("users")
def test_a_thread_loses_the_rights_of_root_only_within_the_block(tmp_path):
    (tmp_path / "secret").touch(0o600)
    with acting_as(MADE_UP[0]), pytest.raises(PermissionError):
        (tmp_path / "secret").read_bytes()
    assert (tmp_path / "secret").read_bytes() == b""


def test_every_guarantee_is_checked_and_nothing_remains(make_cluster):
    cluster = make_cluster()
    options = "--mode", "nfs", "--duration", "5s", "--verbose"
    done = cluster.call("stress", cluster.directory, *MIXED, *options)
    for subject in (
        "private file",
        "in the trash",
        "snapshot",
        "EDQUOT",
        "offline periods",
        "hoard",
    ):
        assert subject in done.stdout
    assert "omitting the" not in done.stderr.replace("omitting the fault", "")
    assert_untouched(cluster, cluster.mount())


def test_nothing_remains_after_an_interruption_of_the_load(make_cluster):
    cluster = make_cluster()
    point = cluster.mount()
    line = command_line("stress", str(cluster.directory), *MIXED)
    with subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as test:
        try:
            wait_until(lambda: [*point.glob("*/mixed/limited/file-[4-9]")])
        finally:
            test.send_signal(signal.SIGINT)
    assert_untouched(cluster, point)
