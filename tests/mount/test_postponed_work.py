"""Cached opens and postponed barriers on real mounts (`client/fuse/postponed.py`)."""

import json
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from tidefs.client.fuse.notifications import KernelNotifier
from tidefs.client.vfs.mount_xattrs import STATS_XATTR
from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.live_cluster import TIDEFS

pytestmark = pytest.mark.mount

PROGRAM = [sys.executable, Path(__file__).with_name("reader_and_remover.py")]


def test_takeovers_and_recalls_go_unnoticed(make_cluster):
    cluster = make_cluster()
    here, there = cluster.mount("here"), cluster.mount("there")
    take_over = [*TIDEFS, "mount", cluster.directory, here, "--takeover"]
    done = subprocess.run(
        [*PROGRAM, here, there, *take_over], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.full
@pytest.mark.requires("root")
def test_takeovers_and_recalls_go_unnoticed_on_the_mount_of_a_user():
    with closing(Machine()) as machine:
        cluster, here, there = (machine.directory / name for name in ("cluster", "here", "there"))
        for point in (here, there):
            machine.user("mkdir", point)
            machine.tidefs("mount", cluster, point)
        machine.user(*PROGRAM, here, there, *TIDEFS, "mount", cluster, here, "--takeover")


def test_a_prefetched_tree_needs_few_reads_and_then_no_attributes(make_cluster):
    cluster, count = make_cluster(), 200
    maker, point = cluster.mount("maker"), cluster.mount("mnt")
    (maker / "tree").mkdir()
    for number in range(count):
        (maker / "tree" / str(number)).write_bytes(b"%d" % number)

    def requests_of_a_pass():
        before = json.loads(os.getxattr(point, STATS_XATTR))["operations"]
        for path in (point / "tree").iterdir():
            assert path.read_bytes() == path.name.encode()
        after = json.loads(os.getxattr(point, STATS_XATTR))["operations"]
        return {name: after[name] - before.get(name, 0) for name in ("read", "getattr")}

    first, second = requests_of_a_pass(), requests_of_a_pass()
    assert (first["read"] < count / 2) == KernelNotifier.can_store
    assert second["read"] == 0
    assert (second["getattr"] < count / 2) == KernelNotifier.can_store
