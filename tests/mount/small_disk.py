"""A small file system for a cluster to fill."""

import subprocess

import pytest
from tidefs.tests.capabilities import require


@pytest.fixture
def small_disk(stage):
    """A file system of 200 MiB, for a cluster to fill."""
    require("mounts")
    directory = stage / "disk"
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", directory], check=True)
    yield directory
    subprocess.run(["umount", "-l", directory], check=True)
