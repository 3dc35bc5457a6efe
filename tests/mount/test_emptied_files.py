"""``: > file`` updates the mtime of a file that is already empty, as on a local disk."""

import os
import subprocess

import pytest

pytestmark = pytest.mark.mount


@pytest.mark.parametrize("mode", ["strict", "nfs", "uncached"])
def test_truncating_an_empty_file_updates_its_mtime(standing, mode):
    here, there = standing.pair("--mode", mode)
    for _ in range(3):
        subprocess.run(["sh", "-c", ": > stamp"], cwd=here, check=True)
        stamped_ns = os.stat(here / "stamp").st_mtime_ns
        subprocess.run(["sh", "-c", ": > stamp"], cwd=here, check=True)
        assert os.stat(here / "stamp").st_mtime_ns > stamped_ns
    assert (there / "stamp").exists()
