"""Records the samples ``COMMIT-KIND.tar.xz`` with the code of the releases: see README.md.

    python tests/released/record_samples.py [KIND[:RELEASE]...]

needs FUSE and root. All servers, mounts and commands run the release of the sample.
"""

import contextlib
import hashlib
import json
import os
import shutil
import sys
import tarfile
import time
from urllib.parse import quote

from tidefs.fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES
from tidefs.tests.live_cluster import LiveCluster, temporary_stage
from tidefs.tests.mount.descriptions import retained_files, shown, without_times_of_names
from tidefs.tests.released.source import RELEASES, SAMPLES, sample_of, unpack
from tidefs.tests.released.write_sites import without_logs
from tidefs.tests.waiting import wait_until

USER = 1_000
CHECKPOINT_ENTRIES = 50
CROWD = 600
PAUSED_MIGRATION = """
from tidefs.metaserver.service.migration import Migration
from tidefs.metaserver.state import keys

Migration._missing_bytes = lambda self: int(self._state.totals.migration[:1] == keys.INODE)
"""
"""Pauses as on a full disk, once the second pass has begun."""


def write(path, size):
    """Write data that depends on the name, and that compresses well."""
    path.parent.mkdir(parents=True, exist_ok=True)
    line = f"{path.name} {size}\n".encode()
    path.write_bytes((line * (size // len(line) + 1))[:size])


def append(path):
    with path.open("ab") as file:
        file.write(b"appended" * 100)


@contextlib.contextmanager
def mounted(cluster):
    point = cluster.mount()
    yield point
    cluster.umount(point)


def has_snapshots(cluster):
    return cluster.release != unpack("0.1")


def delete(cluster, point, path):
    """Return once the file is in the trash, if the release has one."""
    (point / path).unlink()
    if has_snapshots(cluster):
        wait_until(lambda: [*point.glob(f".trash/*/{path}")])


def populate(cluster, point):
    for size in (0, 1, 5_000, INLINE_MAX_BYTES, INLINE_MAX_BYTES + 1, 70_000, 300_000):
        for directory in ("a", "a/b", "日本"):
            write(point / directory / f"f{size}", size)
        os.chown(point / f"a/f{size}", USER, USER)
    (point / "a/b").chmod(0o750)
    (point / "empty").mkdir()
    (point / "symlink").symlink_to("a/f1")
    os.link(point / "a/f5000", point / "日本/link")
    for path in ("a/b", "a/f70000"):
        os.setxattr(point / path, "user.note", path.encode())
    cluster.call("volume", "create", cluster.directory, "projects")
    write(point / "projects/plan", 70_000)
    if has_snapshots(cluster):
        cluster.call("snapshot", "create", point / "a", "first")
    delete(cluster, point, "a/b/f70000")


def change(cluster, point):
    """Changes whose entries need what ``populate`` has made."""
    append(point / "a/f300000")
    append(point / "a/f5000")
    os.truncate(point / "日本/f300000", 20_000)
    (point / "a/b").rename(point / "empty/moved")
    os.link(point / "a/f1", point / "empty/link")
    os.chown(point / "日本/f1", USER, USER)
    os.removexattr(point / "a/f70000", "user.note")
    if has_snapshots(cluster):
        cluster.call("snapshot", "create", point / "a", "second")
    write(point / "a/new", 70_000)
    write(point / "projects/plan", 100)
    delete(cluster, point, "日本/f70000")


def describe(cluster):
    """The contents of ``expected.json``, as a new mount sees them."""
    with mounted(cluster) as point:
        hidden = {path: digest_of(point / path) for path in retained_files(point)}
        return {"files": shown(point), "hidden": hidden}


def digest_of(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()


def start(release, top, *options):
    cluster = LiveCluster(top / "cluster", unpack(release))
    cluster.up("--chunkservers", 2, "--replicas", 2, *options)
    with mounted(cluster) as point:
        populate(cluster, point)
    return cluster


@contextlib.contextmanager
def frequent_checkpoints(cluster):
    path = cluster.directory / "cluster.toml"
    cluster.down()
    usual = path.read_text()
    path.write_text(f"{usual}\n[metaserver]\ncheckpoint_entries = {CHECKPOINT_ENTRIES}\n")
    cluster.up()
    yield
    cluster.down()
    path.write_text(usual)
    cluster.up()


def checkpoint(release, top):
    """The log has lost its first segment, so a checkpoint must replace a missing working copy."""
    cluster = start(release, top)
    data = cluster.directory / "meta-1/data"
    first_segment = min(data.glob("log/*.log"))
    with (
        frequent_checkpoints(cluster),
        mounted(cluster) as point,
        (point / "rewritten").open("wb", buffering=0) as file,
    ):

        def rewrite(size):
            os.pwrite(file.fileno(), b"r" * size, 0)
            os.fsync(file)

        while first_segment.exists():
            rewrite(INLINE_MAX_BYTES)
        for _ in range(3 * CHECKPOINT_ENTRIES):  # newer releases append these to the checkpoint
            file.truncate(0)
            rewrite(1)
    with mounted(cluster) as point:
        change(cluster, point)
    expected = describe(cluster)
    cluster.down()
    return expected


def migration(release, top):
    """Files change on both sides of the cursor of the second pass."""
    old = start("0.2", top)
    with mounted(old) as point:
        for number in range(CROWD):
            write(point / f"crowd/{number // 100}/{number}", 1)
    old.down()
    (top / "site").mkdir()
    (top / "site/sitecustomize.py").write_text(PAUSED_MIGRATION)
    cluster = LiveCluster(old.directory, f"{top / 'site'}{os.pathsep}{unpack(release)}")
    cluster.call("up", cluster.directory, check=False)
    wait_until(lambda: "is paused" in json.dumps(cluster.status()))
    with mounted(cluster) as point:
        change(cluster, point)
        for directory, first in ((point / "crowd/0", 0), (point / "crowd/5", 500)):
            append(directory / f"{first}")
            os.chown(directory / f"{first + 1}", USER, USER)
            (directory / f"{first + 2}").rename(point / f"a/renamed-{first}")
            os.link(directory / f"{first + 3}", point / f"a/linked-{first}")
            delete(cluster, point, f"crowd/{directory.name}/{first + 4}")
    expected = describe(cluster)
    assert "is paused" in json.dumps(cluster.status())
    cluster.down()
    return expected


def lagging(release, top):
    """``meta-3`` misses a term, with all entries of ``change``."""
    cluster = start(release, top, "--metaservers", 3)
    cluster.down()
    data = cluster.directory / "meta-3/data"
    data.rename(top / "absent")
    assert cluster.call("up", cluster.directory, check=False).returncode != 0
    with mounted(cluster) as point:
        change(cluster, point)
    expected = describe(cluster)
    cluster.down()
    (top / "absent").rename(data)
    return expected


def work_offline(point):
    write(point / "made/deep/small", 100)
    write(point / "made/large", 3_000_000)
    with (point / "made/two-chunks").open("wb") as file:
        file.write(b"first")
        file.seek(CHUNK_BYTES)
        file.write(b"second")
    (point / "made/private").mkdir(0o700)
    for path in ("a/f5000", "a/f16384", "a/f300000"):  # the second outgrows the inline size
        append(point / path)
    with (point / "a/b/f300000").open("r+b") as file:
        file.seek(100_000)
        file.write(b"overwritten")
    os.truncate(point / "a/b/f16385", 10)

    write(point / "temporary", 20_000)
    (point / "temporary").rename(point / "a/f16385")
    (point / "a/f0").rename(point / "swapping")
    (point / "a/f1").rename(point / "a/f0")
    (point / "swapping").rename(point / "a/f1")
    (point / "a/b").rename(point / "made/deep/moved")
    write(point / "made/deep/moved/added", 5_000)

    os.link(point / "a/f70000", point / "made/link-to-old")
    os.link(point / "made/large", point / "a/link-to-new")
    (point / "symlink").unlink()
    (point / "symlink").symlink_to("made/large")
    (point / "made/dangling").symlink_to("nowhere")

    shutil.rmtree(point / "日本")  # with one of the two links of a/f5000
    write(point / "日本/f1", 2)
    (point / "empty").rmdir()
    write(point / "short-lived/file", 70_000)
    shutil.rmtree(point / "short-lived")

    (point / "a/f70000").chmod(0o600)
    os.utime(point / "made/deep/small", ns=(1, 1_500_000_000_123_456_789))
    write(point / "projects/plan", 80_000)


def change_xattrs_offline(point):
    os.removexattr(point / "a/f70000", "user.note")
    for path in ("a/f5000", "made/large", "made/deep", "made/deep/moved"):
        os.setxattr(point / path, "user.note", b"offline")


def offline(release, top):
    """The cache is renamed as in the other samples, because its name has the mount point."""
    cluster = start(release, top)
    expected = describe(cluster)
    point = cluster.mount("laptop", "--mode", "coda", "-o", f"cache_dir={top / 'cache'}")
    shown(point)  # fills the cache
    cluster.call("disconnect", point)
    work_offline(point)
    if release != "0.2":  # it refuses these changes while it is disconnected
        change_xattrs_offline(point)
    expected["reintegrated"] = without_times_of_names(shown(point))
    cluster.umount(point)
    (top / "cache" / f"{quote(str(point), safe='')}+alone").rename(top / "cache/MOUNTPOINT+alone")
    assert describe(cluster)["files"] == expected["files"], "nothing may have been sent"
    cluster.down()
    return expected


def record(kind, release):
    with temporary_stage() as top:
        scene = {one.__name__: one for one in (checkpoint, migration, lagging, offline)}[kind]
        expected = scene(release, top) | {"commit": RELEASES[release], "made": int(time.time())}
        (top / "expected.json").write_text(json.dumps(expected, indent=0, sort_keys=True))
        with tarfile.open(sample_of(release, kind), "w:xz") as packed:
            for name in ("cluster", "cache", "expected.json"):
                if (top / name).exists():
                    packed.add(top / name, name, filter=without_logs)


def main(*wanted):
    for kind, releases in SAMPLES.items():
        for release in releases:
            if not wanted or {kind, f"{kind}:{release}"}.intersection(wanted):
                record(kind, release)
                sys.stdout.write(f"{sample_of(release, kind).name}\n")


if __name__ == "__main__":
    main(*sys.argv[1:])
