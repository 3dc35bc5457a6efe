"""One mount removes a directory that another mount uses: the errors match those of a local disk."""

import os
import subprocess
from contextlib import contextmanager
from functools import partial

import pytest

pytestmark = pytest.mark.mount


@pytest.fixture
def pair(standing):
    return standing.pair("--mode", "uncached")


@contextmanager
def opened(directory):
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def test_operations_in_a_removed_directory_fail_with_enoent(pair):
    here, there = pair
    (here / "file").touch()
    calls = [
        partial(os.stat, "name"),
        partial(os.unlink, "name"),
        partial(os.rmdir, "name"),
        partial(os.mkdir, "name"),
        partial(os.symlink, "target", "name"),
        partial(os.open, "name", os.O_CREAT | os.O_WRONLY),
    ]
    for call in [
        *(lambda at, call=call: call(dir_fd=at) for call in calls),
        lambda at: os.rename(here / "file", "name", dst_dir_fd=at),
        lambda at: os.rename("name", here / "other", src_dir_fd=at),
    ]:
        (here / "folder").mkdir()
        with opened(here / "folder") as directory:
            (there / "folder").rmdir()
            with pytest.raises(FileNotFoundError):
                call(directory)


def test_concurrent_removals_of_one_tree_both_succeed(pair):
    for number in range(3):
        tree = pair[0] / f"tree{number}"
        for outer in range(4):
            for inner in range(4):
                (tree / f"{outer}" / f"{inner}").mkdir(parents=True)
        removing = [
            subprocess.Popen(["rm", "-rf", where / tree.name], stderr=subprocess.PIPE, text=True)
            for where in pair
        ]
        assert [one.communicate()[1] for one in removing] == ["", ""]
        assert not tree.exists()
