"""The guarantees of docs/spec/guarantees.md, on real mounts of real clusters."""

import os
import random
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from tidefs.fs.limits import INLINE_MAX_BYTES
from tidefs.tests.live_cluster import kill_and_wait

pytestmark = pytest.mark.mount


@pytest.fixture
def noise():
    """Random bytes, the same in each run."""
    return random.Random(7).randbytes


def test_close_to_open_consistency(make_cluster, noise):
    cluster = make_cluster()
    one, two = cluster.mount("one"), cluster.mount("two")
    (one / "file").write_bytes(b"first")
    assert (two / "file").read_bytes() == b"first"
    for size in (6, 5, 70_000, 9_000, 3_000_000, 100):
        content = noise(size)
        (one / "file").write_bytes(content)
        assert (two / "file").read_bytes() == content, f"{size} bytes, written over there"
        with open(two / "file", "r+b") as handle:
            handle.seek(size // 2)
            handle.write(b"middle")
        content = content[: size // 2] + b"middle" + content[size // 2 + 6 :]
        assert (one / "file").read_bytes() == content, f"{size} bytes, changed over there"


def test_uncached_mounts_see_writes_to_open_files_at_once(make_cluster, noise):
    cluster = make_cluster()
    one = cluster.mount("one", "--mode", "uncached")
    two = cluster.mount("two", "--mode", "uncached")
    with open(one / "file", "w+b", 0) as here, open(two / "file", "r+b", 0) as there:
        at = 0
        for size in (10, 1, 20_000, 500_000, 3):
            content = noise(size)
            here.write(content)
            assert os.fstat(there.fileno()).st_size == at + size
            assert os.pread(there.fileno(), size, at) == content
            at += size
        there.truncate(5)
        assert os.fstat(here.fileno()).st_size == 5
    (one / "file").rename(one / "other")
    assert os.listdir(two) == ["other"]
    with pytest.raises(FileNotFoundError):
        os.stat(two / "file")


def test_a_write_of_another_mode_is_seen_too(make_cluster):
    cluster = make_cluster()
    cached, uncached = cluster.mount("one"), cluster.mount("two", "--mode", "uncached")
    (cached / "file").write_bytes(b"from the cached one")
    assert (uncached / "file").read_bytes() == b"from the cached one"
    with open(uncached / "file", "r+b", 0) as handle:
        handle.write(b"FROM")
        assert (cached / "file").read_bytes() == b"FROM the cached one"


@pytest.mark.smoke
def test_a_flipped_bit_is_never_read(make_cluster, noise, wait_until):
    cluster = make_cluster(chunkservers=3, replicas=3)
    point = cluster.mount()
    # Each chunk has its own order of replicas, so a third of the reads begin at the damaged one.
    contents = {str(number): noise(200_000) for number in range(48)}
    for name, content in contents.items():
        (point / name).write_bytes(content)
    cluster.umount(point)
    cluster.down()
    replicas = list(cluster.directory.glob("chunk-2/data/chunks/*/*"))
    assert len(replicas) == len(contents)
    for path in replicas:
        flip_a_bit(path, 65_536 + 100_000)
    cluster.up()
    point = cluster.mount()
    for name, content in contents.items():
        assert (point / name).read_bytes() == content
    told = wait_until(lambda: [one for one in cluster.status()["problems"] if "bad block" in one])
    assert "on chunk-2," in told[0]
    assert "offset" in told[0]


def flip_a_bit(path, offset):
    with open(path, "r+b") as file:
        file.seek(offset)
        (byte,) = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ 0x10]))


def test_synced_data_survives_a_kill_of_all_processes(make_cluster, noise):
    cluster = make_cluster(chunkservers=3, replicas=3)
    synced = {}
    for turn in range(2):
        point = cluster.mount()
        for name, content in synced.items():
            assert (point / name).read_bytes() == content, name
        for size in (0, 100, 9_000, 300_000):
            name, content = f"{turn}-{size}", noise(size)
            with open(point / name, "wb") as handle:
                handle.write(content)
                handle.flush()
                os.fsync(handle.fileno())
            synced[name] = content
            with open(point / f"{name}-unsynced", "wb") as handle:
                handle.write(content)
        kill_and_wait(*cluster.pids().values(), *cluster.client_pids())
        cluster.up()
    point = cluster.mount()
    for name, content in synced.items():
        assert (point / name).read_bytes() == content, name


def test_a_tree_is_the_same_as_on_a_local_disk(embedded, tmp_path, noise):
    local = tmp_path / "local"
    plant(local, noise)
    point = embedded.mount()
    subprocess.run(["cp", "-a", local, point], check=True)
    assert leaves(point / "local") == leaves(local)
    embedded.umount(point)
    point = embedded.mount()
    assert leaves(point / "local") == leaves(local)
    shutil.rmtree(point / "local")
    assert os.listdir(point) == []


SIZES = (0, 1, 4096, INLINE_MAX_BYTES, INLINE_MAX_BYTES + 1, 65_536, 200_001)


def plant(top, noise):
    """Create a tree with files of various types, sizes and attributes."""
    (top / "a" / "b" / "c").mkdir(parents=True)
    for number, size in enumerate(SIZES):
        path = top / "a" / f"file-{number}"
        path.write_bytes(noise(size))
        path.chmod((0o644, 0o600, 0o755, 0o444)[number % 4])
    os.link(top / "a" / "file-3", top / "a" / "b" / "linked")
    (top / "a" / "pointer").symlink_to("b/c/nowhere")
    os.mkfifo(top / "a" / "fifo", 0o640)
    (top / ("n" * 255)).write_text("a long name")
    os.mkdir(os.fsencode(top) + b"/\xff\xfe not utf-8")
    with open(top / "sparse", "wb") as handle:
        handle.truncate(10_000_000)
        handle.seek(9_000_000)
        handle.write(b"far out")
    os.setxattr(top / "sparse", "user.colour", b"blue\x00green")
    (top / "a" / "b" / "c").chmod(0o1777)
    for directory, directories, files in os.walk(top, topdown=False):
        for name in directories + files:
            when = 1_000_000_007 * hash_of(name), 1_234_567_891_234_567_890 + hash_of(name)
            os.utime(os.path.join(directory, name), ns=when, follow_symlinks=False)


def hash_of(name):
    return sum(os.fsencode(name)) % 1009


def leaves(top):
    """Return the attributes and the contents of each path below ``top``."""
    found = {}
    for directory, directories, files in os.walk(os.fsencode(top)):
        for name in directories + files:
            path = os.path.join(directory, name)
            seen = os.lstat(path)
            content = None
            if os.path.islink(path):
                content = os.readlink(path)
            elif os.path.isfile(path):
                content = Path(os.fsdecode(path)).read_bytes()
            links = None if os.path.isdir(path) else seen.st_nlink
            xattrs = {
                name: os.getxattr(path, name, follow_symlinks=False)
                for name in os.listxattr(path, follow_symlinks=False)
            }
            found[os.path.relpath(path, os.fsencode(top))] = (
                seen.st_mode,
                seen.st_uid,
                seen.st_gid,
                seen.st_mtime_ns,
                links,
                content,
                sorted(xattrs.items()),
            )
    return found


def test_an_open_file_outlives_its_name_on_another_mount(make_cluster, noise):
    cluster = make_cluster()
    one, two = cluster.mount("one"), cluster.mount("two")
    content = noise(300_000)
    (one / "file").write_bytes(content)
    with open(two / "file", "rb") as handle:
        (one / "file").unlink()
        assert handle.read() == content
        assert os.fstat(handle.fileno()).st_nlink == 0
    with pytest.raises(FileNotFoundError):
        open(two / "file", "rb").close()


def test_a_soft_mount_times_out_and_a_hard_mount_waits(make_cluster, wait_until):
    """A user of a soft mount retries after a timeout."""

    def is_there(path):
        with suppress(TimeoutError):
            return os.stat(path).st_size == 0

    cluster = make_cluster()
    soft = cluster.directory.parent / "soft"
    soft.mkdir()
    options = ("-o", "soft,timeout=1s", "--mode", "uncached")
    wait_until(
        lambda: not cluster.call("mount", cluster.directory, soft, *options, check=False).returncode
    )
    hard = cluster.mount("hard")
    (hard / "file").write_bytes(b"there")
    kill_and_wait(*cluster.pids("metaserver").values())
    with pytest.raises(TimeoutError):
        os.stat(soft / "file")
    waiting = subprocess.Popen(["touch", hard / "later"])
    assert waiting.poll() is None
    cluster.up()
    assert waiting.wait(timeout=60) == 0
    wait_until(lambda: is_there(soft / "later"))
