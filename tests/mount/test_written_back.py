"""Write-back on a real mount: visibility to other mounts, and the state after kills."""

import os
import subprocess
import sys
import textwrap
import threading

import pytest
from tidefs.tests.live_cluster import kill_and_wait

pytestmark = pytest.mark.mount

FILES = 300


@pytest.fixture(params=["strict", "afs"])
def mode(request):
    return ("--mode", request.param)


def make_files(directory, count=FILES):
    """Create inline and chunked files that contain their numbers; each file is renamed once."""
    for number in range(count):
        size = 40_000 if number % 10 == 5 else 100
        temporary = directory / "temporary"
        temporary.write_bytes(b"%07d," % number * (size // 8))
        os.rename(temporary, directory / f"file{number}")


def check_files(directory, names):
    for name in names:
        number = int(name.removeprefix("file"))
        size = 40_000 if number % 10 == 5 else 100
        assert (directory / name).read_bytes() == b"%07d," % number * (size // 8), name


def test_another_mount_sees_all_buffered_changes_at_once(make_cluster, mode):
    cluster = make_cluster()
    one, two = cluster.mount("one", *mode), cluster.mount("two", *mode)
    (one / "folder").mkdir()
    for turn in range(5):
        make_files(one / "folder", 30)
        assert sorted(os.listdir(two / "folder")) == sorted(os.listdir(one / "folder"))
        check_files(two / "folder", os.listdir(two / "folder"))
        (two / "folder" / f"turn{turn}").touch()
        assert (one / "folder" / f"turn{turn}").exists()
        os.unlink(one / "folder" / f"turn{turn}")


def test_a_killed_client_leaves_a_prefix_of_its_changes(make_cluster, mode):
    """The prefix includes all changes before the last fsync(2), and each file in it is complete.

    Several clients are killed at once. The write leases of each end when its session expires.
    """
    cluster = make_cluster()
    points = [cluster.mount(f"one{number}", *mode) for number in range(3)]
    working = []
    for number, point in enumerate(points):
        directory = point / f"folder{number}"
        directory.mkdir()
        make_files(directory, 50)
        synced = os.open(directory, os.O_RDONLY)
        os.fsync(synced)
        os.close(synced)
        working.append(start_making_more(directory))
    for writer in working:
        assert writer.stdout.readline() == b"200\n"
    kill_and_wait(*cluster.client_pids())
    for writer in working:
        writer.wait()
        writer.stdout.close()
    for point in points:
        subprocess.run(["umount", "-l", point], check=True)
    again = cluster.mount("again", *mode)
    for number in range(3):
        directory = again / f"folder{number}"
        names = [name for name in os.listdir(directory) if name.startswith("file")]
        check_files(directory, names)
        numbers = sorted(int(name.removeprefix("file")) for name in names)
        assert numbers == list(range(len(numbers))), "each was made behind the one before"
        assert len(numbers) >= 50


def start_making_more(directory):
    writer = textwrap.dedent(f"""
        import pathlib, sys
        sys.path[:0] = {sys.path!r}
        from tidefs.tests.mount.file_maker import make_more
        make_more(pathlib.Path({str(directory)!r}))
    """)
    return subprocess.Popen(
        [sys.executable, "-c", writer], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    )


def test_a_leader_kill_loses_no_changes(make_cluster, mode):
    cluster = make_cluster(metaservers=3)
    point = cluster.mount("mnt", *mode)
    directory = point / "folder"
    directory.mkdir()
    making = threading.Thread(target=make_files, args=(directory,))
    making.start()
    kill_and_wait(cluster.leader())
    making.join()
    cluster.umount(point)
    cluster.up()
    point = cluster.mount("again", *mode)
    assert sorted(os.listdir(point / "folder")) == sorted(f"file{n}" for n in range(FILES))
    check_files(point / "folder", os.listdir(point / "folder"))


def test_fallocate_and_statvfs_work_on_newly_created_inodes(make_cluster, mode):
    """A linker allocates space before it writes."""
    directory = make_cluster().mount("here", *mode) / "folder"
    directory.mkdir()
    for number in range(5):
        with (directory / f"file{number}").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, 10_000)
        (directory / f"folder{number}").mkdir()
        assert os.statvfs(directory / f"folder{number}").f_bavail
    assert {(directory / f"file{number}").stat().st_size for number in range(5)} == {10_000}
