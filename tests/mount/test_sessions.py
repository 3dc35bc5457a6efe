"""Session semantics on real mounts: what programs see, also after a restart or a crash."""

import fcntl
import json
import mmap
import os
import select
import signal
import subprocess

import pytest
from tidefs.client.fuse import mountinfo
from tidefs.client.fuse.attach import set_read_only
from tidefs.fs import linux
from tidefs.tests.mount.round_trips import round_trips

pytestmark = pytest.mark.mount


@pytest.fixture
def mount(make_cluster, stage):
    """Mounts one cluster in mode afs: ``mount("one")``."""
    cluster = make_cluster()

    def mount(name, *options):
        words = ("--mode", "afs", "-o", f"cache_dir={stage}/cache", *options)
        return cluster.mount(name, *words)

    mount.cluster = cluster
    return mount


def test_an_open_file_keeps_its_version(mount):
    one, two = mount("one"), mount("two")
    old = os.urandom(300_000)
    (one / "file").write_bytes(old)
    with open(two / "file", "rb", 0) as reader:
        (one / "file").write_bytes(b"new")
        assert reader.read() == old
        assert (two / "file").read_bytes() == b"new"
        reader.seek(0)
        assert reader.read() == old


def test_an_open_version_keeps_its_size_and_pages_across_a_takeover(mount):
    one, two = mount("one"), mount("two")
    (one / "file").write_bytes(b"old and long")
    with open(two / "file", "rb", 0) as old:
        mount.cluster.call("mount", "--takeover", mount.cluster.directory, two)
        (one / "file").write_bytes(b"new")
        with open(two / "file", "rb", 0) as new:
            for file, contents in (new, b"new"), (old, b"old and long"):
                with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as mapping:
                    assert mapping[:] == contents


def test_the_writes_of_a_program_are_published_when_it_exits(mount):
    """Before writing, the shell opens the file with O_TRUNC and closes a duplicate descriptor."""
    one, two = mount("one"), mount("two")
    (one / "file").write_bytes(b"old")
    command = f"(read line; echo $line; read line; echo $line) > {one}/file"
    with subprocess.Popen(command, shell=True, stdin=subprocess.PIPE) as shell:
        shell.stdin.write(b"first\n")
        shell.stdin.flush()
        assert (two / "file").read_bytes() == b"old"
        shell.stdin.write(b"second\n")
        shell.stdin.close()
        assert shell.wait() == 0
    assert (two / "file").read_bytes() == b"first\nsecond\n"


def test_a_mapping_is_published_at_close(mount, wait_until):
    one, two = mount("one", "-ofsync=local"), mount("two")
    (one / "file").write_bytes(bytes(20_000))
    with open(one / "file", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        mapping[10_000:10_005] = b"bytes"
        mapping.flush()
        assert (two / "file").read_bytes() == bytes(20_000)
    wait_until(lambda: (two / "file").read_bytes()[10_000:10_005] == b"bytes")


def test_a_child_that_inherits_a_mapped_file_does_not_publish_it(mount):
    one, two = mount("one", "-ofsync=local"), mount("two")
    (one / "file").write_bytes(b"old")
    with open(one / "file", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
        mapping[:] = b"new"
        mapping.flush()
        subprocess.run(["true"], check=True)
        subprocess.run(["true"], check=True, pass_fds=[file.fileno()])
        assert (two / "file").read_bytes() == b"old"
    assert (two / "file").read_bytes() == b"new"


def test_the_file_cache_survives_a_restart(mount):
    point = mount("one")
    contents = {f"file {number}": os.urandom(40_000) for number in range(20)}
    for name, content in contents.items():
        (point / name).write_bytes(content)
    mount.cluster.umount(point)
    point = mount("one")
    for name, content in contents.items():
        assert (point / name).read_bytes() == content
    assert "ReadChunk" not in round_trips(point)


def test_synced_data_is_published_after_a_crash(mount, wait_until):
    one, two = mount("one", "-ofsync=local"), mount("two")
    (one / "file").write_bytes(b"old")
    file = os.open(one / "file", os.O_RDWR)
    os.write(file, b"synced")
    os.fsync(file)
    found = mount.cluster.status()["mounts"]
    (pid,) = [each["pid"] for each in found if each["mount_point"] == str(one)]
    process = linux.pidfd_open(pid)
    linux.pidfd_send_signal(process, signal.SIGKILL)
    select.select([process], [], [])
    os.close(process)
    with pytest.raises(OSError, match=r"connected|aborted"):
        os.close(file)
    assert (two / "file").read_bytes() == b"old"
    mount("one")
    wait_until(lambda: (two / "file").read_bytes() == b"synced")


def test_a_cache_below_the_mount_point_stays_on_the_local_disk(make_cluster, stage):
    cluster = make_cluster()
    point = cluster.mount("one", "--mode", "afs", "-o", f"cache_dir={stage}/one/cache")
    (point / "file").write_bytes(data := os.urandom(40_000))
    assert os.listdir(point) == ["file"]
    cluster.umount(point)
    assert any(path.read_bytes() == data for path in point.glob("cache/*/c/*"))


# --- passthrough reads


def requests(point):
    """Return the number of requests from the kernel so far, by operation."""
    return json.loads(os.getxattr(point, "user.tidefs.stats"))["operations"]


def open_to_read(path):
    return open(path, "rb", 0)


def is_passed_through(point, name):
    """Whether the kernel reads a file by itself, which it does once the copy is synced."""
    before = requests(point).get("read", 0)
    (point / name).read_bytes()
    return requests(point).get("read", 0) == before


@pytest.mark.requires("mounts")
def test_read_only_opens_cause_no_read_requests(mount, wait_until):
    point = mount("one", "-oro")
    data = os.urandom(3_000_000)
    (mount("two") / "file").write_bytes(data)
    wait_until(lambda: is_passed_through(point, "file"))
    before = requests(point).get("read", 0)
    assert (point / "file").read_bytes() == data
    with open_to_read(point / "file") as file:
        assert mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)[:] == data
    assert requests(point).get("read", 0) == before


@pytest.mark.requires("mounts")
def test_no_remount_gives_a_passthrough_reader_a_local_writer(mount, wait_until):
    point, other = mount("one", "-oro"), mount("two")
    (other / "file").write_bytes(b"old")
    wait_until(lambda: is_passed_through(point, "file"))
    remount = "mount", "-oremount,rw", mount.cluster.directory
    done = mount.cluster.call(*remount, point, check=False)
    assert (done.returncode, "mount it again without `ro`" in done.stderr) == (2, True)
    set_read_only(mountinfo.find(str(point))[1], read_only=False)  # as `mount -i` does
    with open_to_read(point / "file") as reader:
        for path, flags in [
            (point / "file", os.O_RDWR),
            (f"/proc/self/fd/{reader.fileno()}", os.O_WRONLY),
            (point / "new", os.O_CREAT),
            (point, os.O_TMPFILE | os.O_RDWR),
        ]:
            with pytest.raises(OSError, match="Read-only"):
                os.close(os.open(path, flags))
    mount.cluster.call("mount", "-oremount,ro", mount.cluster.directory, other)
    mount.cluster.call(*remount, other)
    (other / "file").write_bytes(b"new")
    assert (point / "file").read_bytes() == b"new"


@pytest.mark.parametrize("access", [pytest.param("ro", marks=pytest.mark.requires("root")), "rw"])
def test_each_version_keeps_its_data_and_its_passthrough(mount, access, wait_until):
    one, two = mount("one", f"-o{access}"), mount("two")
    path, contents = one / "file", [b"%d" % n * (n + 1) * 1_000 for n in range(5)]
    readers = []
    for content in contents:
        (two / "file").write_bytes(content)
        if access == "ro":
            wait_until(lambda: is_passed_through(one, "file"))
        before = requests(one).get("read", 0)
        readers.append(open_to_read(path))
        for reader, expected in zip(readers, contents, strict=False):
            reader.seek(0)
            assert reader.read(1 << 20) == expected
            mapping = mmap.mmap(reader.fileno(), len(expected), access=mmap.ACCESS_READ)
            assert mapping[:] == expected
        assert (requests(one).get("read", 0) > before) == (access == "rw")
    assert len({os.stat(reader.fileno()).st_ino for reader in readers}) == 1
    with open_to_read(f"/proc/self/fd/{readers[0].fileno()}") as again:
        assert again.read() == contents[-1]
    for reader in readers:
        reader.close()


def test_local_writes_are_seen_by_open_readers_and_published(mount, wait_until):
    one, two = mount("one"), mount("two")
    path = one / "file"
    path.write_bytes(b"." * 10_000)
    with open_to_read(path) as reader:
        assert reader.read(3) == b"..."
        with open(path, "r+b", 0) as writer, mmap.mmap(writer.fileno(), 0) as mapping:
            writer.write(b"written")
            mapping[9_000:9_006] = b"mapped"
            mapping.flush()
            assert os.pread(reader.fileno(), 7, 0) == b"written"
            assert os.pread(reader.fileno(), 6, 9_000) == b"mapped"
        with open(path, "ab", 0) as log:
            log.write(b"appended")
        assert os.pread(reader.fileno(), 1 << 20, 10_000) == b"appended"
        path.unlink()
        path.write_bytes(b"another file")
        assert os.pread(reader.fileno(), 7, 0) == b"written"
    wait_until(lambda: (two / "file").read_bytes() == b"another file")


def test_an_open_reader_sees_the_size_of_local_writes(mount):
    path = mount("one") / "file"
    path.write_bytes(b"old")
    with open_to_read(path) as reader:
        assert os.fstat(reader.fileno()).st_size == 3
        with open(path, "r+b", 0) as writer:
            for size in (10, 20):
                os.pwrite(writer.fileno(), b".", size - 1)
                assert os.fstat(reader.fileno()).st_size == size


@pytest.mark.parametrize("access", ["ro", "rw"])
def test_acquiring_a_lock_switches_to_the_newest_version(mount, access):
    one, two = mount("one", f"-o{access}"), mount("two")
    (two / "file").write_bytes(b"old and longer")
    with open_to_read(one / "file") as reader:
        assert reader.read() == b"old and longer"
        (two / "file").write_bytes(b"new")
        reader.seek(0)
        assert reader.read() == b"old and longer"
        fcntl.flock(reader, fcntl.LOCK_SH)
        reader.seek(0)
        assert reader.read() == b"new"
    assert (one / "file").read_bytes() == b"new"
