"""One cluster and one driver for all tests of a module."""

import pytest
from tidefs import admin
from tidefs.tests.deploy.csi.calls import in_process
from tidefs.tests.live_cluster import LiveCluster, Stage


@pytest.fixture(scope="module")
def live(tmp_path_factory, _clean_machine):
    stage = Stage(tmp_path_factory.mktemp("csi"))
    yield LiveCluster(stage.directory / "cluster").start()
    stage.close()


@pytest.fixture(scope="module")
def cluster(live):
    with admin.connect(live.directory) as connection:
        yield connection


@pytest.fixture(scope="module")
def csi(live):
    with in_process(live.directory, live.directory.parent / "caches") as caller:
        yield caller
