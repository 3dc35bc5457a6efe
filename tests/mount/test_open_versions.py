"""Mode ``afs``: a reader of an old version of a file is unaffected by newer versions."""

import os
import subprocess

import pytest

pytestmark = pytest.mark.mount


@pytest.fixture
def pair(standing):
    return standing.pair("--mode", "afs", "-o", f"cache_dir={standing.cluster.directory}/cache")


def test_tail_follows_the_name_of_a_log_that_grows_elsewhere(pair, tmp_path, wait_until):
    here, there = pair
    (there / "log").write_text("first\n")
    command = ["tail", "-F", "-s", "0.1", "--max-unchanged-stats=2", here / "log"]
    with (
        (tmp_path / "told").open("wb") as told,
        subprocess.Popen(command, stdout=told, stderr=subprocess.DEVNULL) as tail,
    ):

        def grows_until_told(line):
            with (there / "log").open("a") as log:
                log.write("more\n")
            return line in (tmp_path / "told").read_text()

        wait_until(lambda: grows_until_told("first\n"))
        (there / "log").rename(there / "log.1")
        (there / "log").write_text("rotated\n")
        wait_until(lambda: grows_until_told("rotated\n"))
        tail.terminate()


def test_fstat_describes_the_version_that_read_returns(pair):
    here, there = pair
    (there / "file").write_bytes(b"old")
    with open(here / "file", "rb", 0) as reader:
        before = os.fstat(reader.fileno())
        with (there / "file").open("ab") as file:
            file.write(b" and new")
        for _ in range(2):
            assert os.stat(here / "file").st_size == len(b"old and new")
            after = os.fstat(reader.fileno())
            assert (after.st_size, after.st_mtime_ns) == (3, before.st_mtime_ns)
            assert reader.seek(0, os.SEEK_END) == 3
            assert (here / "file").read_bytes() == b"old and new"


def test_a_file_is_rewritten_any_number_of_times_beside_readers(pair):
    """Each open for writing needs another node, and an inode has 128."""
    file = pair[0] / "file"
    file.write_bytes(b"first")
    with open(file, "rb", 0):
        for number in range(1, 300):
            with open(file, "rb", 0):
                file.write_bytes(b"x" * number)
            assert (file.stat().st_size, file.read_bytes()) == (number, b"x" * number)
