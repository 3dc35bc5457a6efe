"""A move that the last release has left unfinished continues after the upgrade."""

import os
import re
import subprocess
import sys

import pytest
from tidefs.tests.deploy.admin.referrals.volume_v import (
    everything,
    files,
    migrate,
    snapshots,
    states,
)
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.released.source import LAST_RELEASE, unpack

pytestmark = pytest.mark.slow

INTERRUPTED_MOVE = """
import os, subprocess, sys, tidefs

home, member = sys.argv[1:]
volume = [sys.executable, "-P", "-m", "tidefs.deploy", "volume"]
subprocess.run([*volume, "create", home, "v"], check=True)
with tidefs.connect(home) as fs:
    fs.mkdir("/v/d")
    fs.put("/v/d/file", os.urandom(200_000))
    fs.put("/v/large", os.urandom(8 << 20))
with tidefs.connect(home) as fs, fs.open("/v/d/file", "r+b"):
    assert subprocess.run([*volume, "migrate", home, "v", "--to", member]).returncode == 4
"""
"""A file that is open for writing prevents the last step of the move."""


def start_released(directory):
    cluster = LiveCluster(directory, unpack(LAST_RELEASE))
    cluster.up("--chunkservers=1")
    return cluster


def test_a_migration_of_the_last_release_continues(stage):
    clusters = start_released(stage / "home"), start_released(stage / "member")
    home, member = (one.directory for one in clusters)
    subprocess.run(
        [sys.executable, "-P", "-c", INTERRUPTED_MOVE, home, member],
        env={**os.environ, "PYTHONPATH": str(unpack(LAST_RELEASE))},
        check=True,
    )
    for one in clusters:
        one.down()
        LiveCluster(one.directory).up()
    with files(home) as fs:
        fs.put("/new", b"data")
    wanted = everything(home)
    said = migrate(home, member).output
    assert {*re.findall(r"a round took.*compared, (.*) of file data", said)} <= {"4 B", "0 B"}
    assert "4 B of file data" in said
    assert everything(member) == wanted
    assert (states(member), snapshots(member)) == ({"v": "active"}, [])
