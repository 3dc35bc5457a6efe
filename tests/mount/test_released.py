"""Data stored by an earlier release opens intact.

``tests/released/COMMIT.tar.xz`` contains a cluster directory as that commit left it, and
``expected.json``, which describes the files on its mount. Archives are added when a format changes,
and are never edited.
"""

import hashlib
import json
import os
import shutil
import stat
import tarfile
import time
from pathlib import Path
from urllib.parse import quote

import pytest
from tidefs.tests.conftest import LiveCluster
from tidefs.tests.mount.drivers import needs_fuse
from tidefs.tests.released.source import AS_DATA, RELEASES

pytestmark = [pytest.mark.mount, needs_fuse]

ARCHIVES = Path(__file__).parents[1] / "released"

SHIFTED_CLOCK = """
import time

real_ns = time.time_ns
time.time_ns = lambda: real_ns() + {shift_ns}
"""


def extract(release, directory):
    """Unpack the stored cluster of a release; returns its ``expected.json``."""
    with tarfile.open(ARCHIVES / f"{RELEASES[release]}.tar.xz") as packed:
        packed.extractall(directory, **AS_DATA)
    return json.loads((directory / "expected.json").read_text())


def clock_at(unix_s, directory):
    """A PYTHONPATH with which the time of day in new processes continues from ``unix_s``."""
    directory.mkdir()
    shift_ns = unix_s * 10**9 - time.time_ns()
    (directory / "sitecustomize.py").write_text(SHIFTED_CLOCK.format(shift_ns=shift_ns))
    return os.pathsep.join(filter(None, [str(directory), os.environ.get("PYTHONPATH")]))


def digests(root, paths):
    """The SHA-256 of each of these files below ``root``."""
    return {path: hashlib.sha256((root / path).read_bytes()).hexdigest() for path in paths}


def shown(root):
    """Return the description of every path below ``root``."""
    found = {}
    for directory, directories, files in os.walk(root):
        for name in [*directories, *files]:
            path = Path(directory, name)
            found[str(path.relative_to(root))] = described(path)
    return found


def described(path):
    """Describe a path in the format of ``expected.json``, which counts links only for files."""
    status = path.lstat()
    facts = {
        "mode": status.st_mode,
        "uid": status.st_uid,
        "gid": status.st_gid,
        "links": status.st_nlink if stat.S_ISREG(status.st_mode) else 0,
        "mtime_ns": status.st_mtime_ns,
    }
    if stat.S_ISLNK(status.st_mode):
        return facts | {"target": os.readlink(path)}
    facts["xattrs"] = {name: os.getxattr(path, name).hex() for name in os.listxattr(path)}
    if stat.S_ISREG(status.st_mode):
        facts |= {
            "size": status.st_size,
            "sha256": hashlib.sha256(path.read_bytes()).hexdigest(),
        }
    return facts


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.smoke
def test_a_directory_of_an_earlier_release_opens_intact(release, stage, wait_until):
    expected = extract(release, stage)["files"]
    cluster = LiveCluster(stage / "cluster")
    cluster.up()

    mount = cluster.mount()
    assert shown(mount) == expected
    cluster.call("snapshot", "create", mount, "before")

    (mount / "a" / "f70000").write_bytes(b"changed" * 10_000)
    (mount / "日本" / "new").write_bytes(b"new" * 10_000)
    (mount / "a" / "f1").unlink()
    cluster.umount(mount)
    cluster.down()
    cluster.up()
    mount = cluster.mount()
    after = shown(mount)
    assert after.keys() == expected.keys() - {"a/f1"} | {"日本/new"}
    assert after["a/f70000"]["size"] == 70_000
    # A snapshot ends where another volume begins.
    within = {path: facts for path, facts in expected.items() if "projects/" not in path}
    assert shown(mount / ".snapshots" / "before") == within

    (mount / "日本" / "new").unlink()
    wait_until(lambda: [*mount.glob(".trash/*/日本/new")])
    (found,) = mount.glob(".trash/*/日本/new")
    assert found.read_bytes() == b"new" * 10_000
    cluster.call("trash", "restore", mount / "日本" / "new")
    assert (mount / "日本" / "new").read_bytes() == b"new" * 10_000
    cluster.call("fsck", cluster.directory)


@pytest.mark.smoke
@pytest.mark.parametrize("release", ["0.2", "0.3"])
def test_snapshots_trash_and_offline_changes_survive(release, stage):
    """The stored trash expires after 60 days, so the test runs on the day of the archive."""
    expected = extract(release, stage)
    cluster = LiveCluster(stage / "cluster", clock_at(expected["made"] + 60, stage / "clock"))
    cluster.up()
    mount = cluster.mount()
    retained = [*mount.glob(".trash/**/*"), *mount.glob("a/.snapshots/**/*")]
    files = [str(path.relative_to(mount)) for path in retained if is_regular(path)]
    assert digests(mount, files) == expected["hidden"]

    cache = stage / "cache"
    (cache / "MOUNTPOINT+alone").rename(cache / f"{quote(str(stage / 'laptop'), safe='')}+alone")
    laptop = cluster.mount("laptop", "--mode", "coda", "-o", f"cache_dir={cache}")
    cluster.call("reconnect", laptop)
    assert digests(mount, expected["offline"]) == expected["offline"]
    assert json.loads(cluster.call("conflicts", "list", laptop, "--json").stdout)["conflicts"] == []
    assert digests(mount, expected["hidden"]) == expected["hidden"]
    cluster.call("fsck", cluster.directory, "--read")


@pytest.mark.smoke
@pytest.mark.parametrize("metadata", ["stored", "restored"])
def test_the_quota_and_the_metadata_backup_of_release_0_3(metadata, stage):
    expected = extract("0.3", stage)
    cluster = LiveCluster(stage / "cluster", clock_at(expected["made"] + 60, stage / "clock"))
    if metadata == "restored":
        shutil.rmtree(cluster.directory / "meta-1" / "data")
        cluster.call("backup", "verify", stage / "metadata.backup")
        cluster.call("backup", "restore", stage / "metadata.backup", cluster.directory, "--yes")
    cluster.up()
    mount = cluster.mount()
    assert shown(mount) == expected["files"]
    assert digests(mount, expected["hidden"]) == expected["hidden"]

    listed = json.loads(cluster.call("quota", "list", cluster.directory, "root", "--json").stdout)
    (quota,) = (one for one in listed["quotas"] if (one["kind"], one["id"]) == ("user", 1000))
    assert (quota["bytes_max"], quota["inodes_max"], quota["inodes"]) == (50 << 20, 500, 1)
    with (mount / "a" / "f70000").open("r+b") as file, pytest.raises(OSError, match="quota"):
        os.posix_fallocate(file.fileno(), 0, 51 << 20)
    cluster.call("fsck", cluster.directory, "--read")


def is_regular(path):
    """Whether a path is a regular file; symbolic links are not followed."""
    return stat.S_ISREG(path.lstat().st_mode)
