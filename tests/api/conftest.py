"""A running cluster for each module, and a connection to an empty directory for each test."""

import uuid

import pytest
import tidefs
from tidefs.deploy.api.fsspec.file_system import TideFileSystem
from tidefs.tests.api.urls import address_of
from tidefs.tests.live_cluster import LiveCluster, Stage


@pytest.fixture(scope="module")
def live(request, tmp_path_factory, _clean_machine):
    """The module's ``CLUSTER`` has the arguments of ``LiveCluster.start``."""
    stage = Stage(tmp_path_factory.mktemp("api"))
    try:
        yield LiveCluster(stage.directory / "cluster").start(
            **getattr(request.module, "CLUSTER", {})
        )
    finally:
        stage.close()


@pytest.fixture
def root(live):
    """The path of a new directory."""
    path = f"/{uuid.uuid4().hex}"
    with tidefs.connect(live.directory) as whole:
        whole.mkdir(path)
        whole.chmod(path, 0o777)
    return path


@pytest.fixture
def connect(live, root):
    """Open connections to that directory, which the end of the test closes."""
    opened = []

    def open_one(**options):
        opened.append(tidefs.connect(live.directory, root=root, **options))
        return opened[-1]

    yield open_one
    for one in opened:
        one.close()


@pytest.fixture
def fs(connect):
    return connect()


@pytest.fixture
def url(live, root):
    """The URL of that directory."""
    return f"tidefs://{address_of(live)}{root}"


@pytest.fixture
def fsspec_instances():
    """Close the connections that fsspec's cache would retain."""
    yield
    for instance in list(TideFileSystem._cache.values()):
        if instance._connection is not None:
            instance.connection.close()
    TideFileSystem.clear_instance_cache()
