"""The tests of ``posix_suite.py`` on an offline mount in mode coda, which emulates the
metaserver."""

import contextlib
import os
from pathlib import Path

import pytest
from tidefs.client.options import DriverName
from tidefs.tests.live_cluster import LiveCluster, Stage
from tidefs.tests.mount import posix_suite
from tidefs.tests.mount.drivers import privileged_options

pytestmark = [pytest.mark.mount, pytest.mark.smoke]
here, pair = posix_suite.here, posix_suite.pair
globals().update({name: test for name, test in vars(posix_suite).items() if name[:5] == "test_"})


@pytest.fixture
def driver_name():
    """The default driver of a mount."""
    return DriverName.KERNEL


@pytest.fixture(scope="module")
def mounts(tmp_path_factory, _clean_machine):
    """Offline changes are invisible to other mounts, so the pair consists of one mount twice."""
    directory = tmp_path_factory.mktemp("posix")
    directory.chmod(0o755)
    stage = Stage(directory)
    cluster = LiveCluster(directory / "cluster").start()
    point = cluster.mount(
        "mnt", "-o", f"mode=coda,{privileged_options()}cache_dir={directory / 'cache'}"
    )
    os.listdir(point)
    cluster.call("disconnect", point)
    with contextlib.chdir(directory):
        yield lambda driver: (Path("mnt"), Path("mnt"))
    stage.close()
