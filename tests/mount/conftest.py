"""Fixtures that run each driver test on both drivers, with immediate and with deferred replies."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from tidefs.client.options import DriverName
from tidefs.tests import tiers
from tidefs.tests.capabilities import require
from tidefs.tests.live_cluster import LiveCluster, Stage
from tidefs.tests.mount.drivers import PYFUSE3_CANNOT, Mount, mounted
from tidefs.tests.mount.memory_file_system import MemoryFileSystem
from tidefs.tests.mount.standing import Standing


@pytest.fixture(scope="module")
def standing(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, _clean_machine: None
) -> Iterator[Standing]:
    """A cluster for a module, whose ``SERVERS`` gives the chunkserver count and replica count."""
    chunkservers, replicas = getattr(request.module, "SERVERS", (1, 1))
    stage = Stage(tmp_path_factory.mktemp("standing"))
    yield Standing(LiveCluster(stage.directory / "cluster").start(chunkservers, replicas))
    stage.close()


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "needs(*features): what pyfuse3 cannot serve")


@pytest.fixture(params=[DriverName.KERNEL, tiers.full(DriverName.PYFUSE3)], ids=str)
def driver_name(request: pytest.FixtureRequest) -> DriverName:
    name: DriverName = request.param
    marker = request.node.get_closest_marker("needs")
    if marker is not None and name is DriverName.PYFUSE3:
        pytest.skip("; ".join(PYFUSE3_CANNOT[feature] for feature in marker.args))
    if name is DriverName.PYFUSE3:
        require(modules=["pyfuse3"])
    return name


@pytest.fixture(params=[False, True], ids=["at-once", "late"])
async def mount(
    request: pytest.FixtureRequest, driver_name: DriverName, tmp_path: Path
) -> AsyncIterator[Mount]:
    path = tmp_path / "mnt"
    async with mounted(path, MemoryFileSystem(), driver_name, late=request.param) as mount:
        yield mount
