"""Pairs of clusters whose first round is complete."""

import os

import pytest
from tidefs import admin
from tidefs.fs.limits import SESSION_LEASE_MS
from tidefs.tests.deploy.admin.mirror.pairs import Pair
from tidefs.tests.live_cluster import LiveCluster, Stage


@pytest.fixture(scope="module")
def clusters(request, tmp_path_factory, _clean_machine):
    """The lock of a killed command lasts for one session lease, so a module that kills many sets a
    short ``SESSION_LEASE``. The others keep the default: their commands run in the process of
    pytest, whose garbage collections can outlast a short lease on a busy machine."""
    lease = getattr(request.module, "SESSION_LEASE", f"{SESSION_LEASE_MS}ms")
    stage = Stage(tmp_path_factory.mktemp("mirror"))
    try:
        yield [
            LiveCluster(stage.directory / name).start(session_lease=lease)
            for name in ("source", "target")
        ]
    finally:
        stage.close()


def begun(pair):
    with pair.ours() as fs:
        fs.mkdir("/d")
        fs.put("/d/small", b"small")
        fs.put("/d/large", os.urandom(300_000))
    pair.run()
    return pair


@pytest.fixture
def pair(clusters):
    """The volume ``v`` of the module's clusters."""
    for one in clusters:
        with admin.connect(one.directory) as cluster:
            for volume in cluster.list_volumes()[1:]:
                if not volume.removed:
                    cluster.remove_volume(volume.name, force=True, yes=True)
            if one is clusters[0]:
                cluster.create_volume("v")
    return begun(Pair(*clusters, "v"))


@pytest.fixture
def own_pair(make_cluster):
    """All volumes of two clusters that the test may damage."""
    return begun(Pair(make_cluster("source"), make_cluster("target")))
