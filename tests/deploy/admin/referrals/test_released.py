"""Moves with the servers and the command of the last release."""

import os
import re

import pytest
import tidefs
from tidefs.deploy.admin.leader.session import in_session
from tidefs.deploy.admin.leader.target import Target
from tidefs.metaserver.state.versions import NEWEST
from tidefs.tests.deploy.admin.referrals.volume_v import (
    create,
    everything,
    files,
    migrate,
    snapshots,
    states,
    volume,
)
from tidefs.tests.live_cluster import LiveCluster, call
from tidefs.tests.released.held_back import held_back
from tidefs.tests.released.source import LAST_RELEASE, unpack
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.slow


def start_released(directory):
    cluster = LiveCluster(directory, unpack(LAST_RELEASE))
    cluster.up("--chunkservers=1")
    return cluster


def version_of(cluster):
    async def read(session):
        return session.meta.cluster_version

    return in_session(Target(str(cluster.directory)), read)


def test_a_volume_moves_to_cluster_version_5_and_back(sites, stage):
    home, old = sites[0], held_back("0.5", stage / "old").directory
    call("backup", "run", home, "--", "sh", "-c", "cat >/dev/null", "{part}")
    wanted = everything(home)
    migrate(home, old, says="lacks cluster version 6, so it gives no warning")
    assert everything(old) == wanted
    assert (states(old), snapshots(old)) == ({"v": "active"}, [])
    migrate(home, home)
    assert everything(home) == wanted
    volume("reopen", old, "v.moved-1", code=1, says="--writable")


def test_a_volume_moves_to_the_last_release_and_back(sites, stage):
    home, old = sites[0], start_released(stage / "old").directory
    wanted = everything(home)
    migrate(home, old)
    assert everything(old) == wanted
    assert (states(old), snapshots(old)) == ({"v": "active"}, [])
    call("volume", "migrate", home, "v", "--to", home, release=unpack(LAST_RELEASE))
    assert everything(home) == wanted


@pytest.mark.parametrize("is_upgraded", [False, True])
def test_a_migration_of_the_last_release_continues(stage, is_upgraded):
    clusters = start_released(stage / "home"), start_released(stage / "member")
    home, member = (one.directory for one in clusters)
    create(home)
    with files(home) as fs:
        fs.put("/large", os.urandom(8 << 20))
    with tidefs.connect(home) as fs, fs.open("/v/d/file", "r+b"):
        done = clusters[0].call("volume", "migrate", home, "v", "--to", member, check=False)
    assert done.returncode == 4, done.stderr
    for one in clusters if is_upgraded else ():
        one.down()
        LiveCluster(one.directory).up()
        wait_until(lambda one=one: version_of(one) == NEWEST)
    with files(home) as fs:
        fs.put("/new", b"data")
    wanted = everything(home)
    said = migrate(home, member).output
    assert {*re.findall(r"a round took.*compared, (.*) of file data", said)} <= {"4 B", "0 B"}
    assert "4 B of file data" in said
    assert everything(member) == wanted
    assert (states(member), snapshots(member)) == ({"v": "active"}, [])
