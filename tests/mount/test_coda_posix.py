"""The tests of ``test_posix.py`` on a mount in mode coda that is cut off: this machine answers."""

import contextlib
import os
from pathlib import Path

import pytest
from tidefs.client.options import DriverName
from tidefs.tests.conftest import LiveCluster, Stage
from tidefs.tests.mount import test_posix

pytestmark = test_posix.pytestmark
here, pair = test_posix.here, test_posix.pair
globals().update({name: test for name, test in vars(test_posix).items() if name[:5] == "test_"})


@pytest.fixture
def driver_name():
    """The one that a mount has unless it is told otherwise."""
    return DriverName.KERNEL


@pytest.fixture(scope="module")
def mounts(tmp_path_factory, _clean_machine):
    """Nobody else sees what is done here, so both of the pair are the same mount."""
    directory = tmp_path_factory.mktemp("posix")
    directory.chmod(0o755)
    stage = Stage(directory)
    cluster = LiveCluster(directory / "cluster").start()
    point = cluster.mount("mnt", "-o", f"mode=coda,suid,dev,cache_dir={directory / 'cache'}")
    os.listdir(point)
    cluster.call("disconnect", point)
    with contextlib.chdir(directory):
        yield lambda driver: (Path("mnt"), Path("mnt"))
    stage.close()
