"""The tests of ``posix_suite.py`` on real mounts of real clusters, with each driver."""

import contextlib
from pathlib import Path

import pytest
from tidefs.client.options import DriverName
from tidefs.tests import tiers
from tidefs.tests.live_cluster import LiveCluster, Stage
from tidefs.tests.mount import posix_suite
from tidefs.tests.mount.drivers import both_drivers_in_ci, privileged_options

pytestmark = [pytest.mark.mount, pytest.mark.smoke, both_drivers_in_ci]
here, pair = posix_suite.here, posix_suite.pair
globals().update({name: test for name, test in vars(posix_suite).items() if name[:5] == "test_"})


@pytest.fixture(scope="module", params=["strict", tiers.full("nfs")])
def mounts(request, tmp_path_factory, _clean_machine):
    """One cluster, mounted twice by each driver on demand: in the mode under test, and in a mode
    that never shows stale data. Paths are relative: other users cannot search the parent."""
    directory = tmp_path_factory.mktemp("posix")
    directory.chmod(0o755)
    stage = Stage(directory)
    cluster = LiveCluster(directory / "cluster").start()
    modes = {"here": request.param, "there": "strict" if request.param == "strict" else "uncached"}
    made: dict[DriverName, tuple[Path, Path]] = {}

    def get(driver):
        if driver not in made:
            for name, mode in modes.items():
                options = f"driver={driver},{privileged_options()}mode={mode}"
                cluster.mount(f"{driver}-{name}", "-o", options)
            made[driver] = Path(f"{driver}-here"), Path(f"{driver}-there")
        return made[driver]

    with contextlib.chdir(directory):
        yield get
    stage.close()
