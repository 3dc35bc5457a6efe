"""Data stored by an earlier release opens intact.

``tests/released/COMMIT.tar.xz`` contains a cluster directory as that commit left it, and
``expected.json``, which describes the files on its mount. Archives are added when a format changes,
and are never edited.

From release 0.6 on, ``cloned`` and ``cloned-again`` share chunks with a snapshot, and ``journal``
has an open tail: its writer was killed, and the servers stopped before they recovered its size.
"""

import hashlib
import json
import os
import shutil
import stat
import tarfile
import time
from pathlib import Path
from unittest.mock import ANY
from urllib.parse import quote

import pytest
from click.testing import CliRunner
from tidefs.deploy.cli.main import tidefs
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.mount.descriptions import shown
from tidefs.tests.released.source import AS_DATA, RELEASES

pytestmark = [pytest.mark.mount, pytest.mark.requires("root")]  # the stored files are root's

ARCHIVES = Path(__file__).parents[1] / "released"
WITH_BACKUP = [one for one in RELEASES if one not in ("0.1", "0.2")]
"""The archives that have a metadata backup and a quota."""
LATEST = list(RELEASES)[-2:]
JOURNAL_IN_BACKUP_BYTES = 20_000

SHIFTED_CLOCK = """
import time

real_ns = time.time_ns
time.time_ns = lambda: real_ns() + {shift_ns}
"""


def extract(release, directory):
    """Unpack the stored cluster of a release; returns its ``expected.json``."""
    with tarfile.open(ARCHIVES / f"{RELEASES[release]}.tar.xz") as packed:
        packed.extractall(directory, **AS_DATA)
    expected = json.loads((directory / "expected.json").read_text())
    for facts in expected["files"].values():
        if "target" in facts:  # the archives count links for a symbolic link that leads to a file
            facts["links"] = 0
    return expected


def clock_at(unix_s, directory):
    """A PYTHONPATH with which the time of day in new processes continues from ``unix_s``."""
    directory.mkdir()
    shift_ns = unix_s * 10**9 - time.time_ns()
    (directory / "sitecustomize.py").write_text(SHIFTED_CLOCK.format(shift_ns=shift_ns))
    return os.pathsep.join(filter(None, [str(directory), os.environ.get("PYTHONPATH")]))


def digests(root, paths):
    """The SHA-256 of each of these files below ``root``."""
    return {path: hashlib.sha256((root / path).read_bytes()).hexdigest() for path in paths}


def run(*words):
    """The output of a command that starts no server. It runs in this process, which is faster."""
    done = CliRunner().invoke(tidefs, [*map(str, words)], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout


def stored(release, stage):
    """The stopped cluster of a release, and its ``expected.json``. The stored trash expires after
    60 days, so the cluster runs on the day of the archive."""
    expected = extract(release, stage)
    clock = clock_at(expected["made"] + 60, stage / "clock") if "made" in expected else None
    return LiveCluster(stage / "cluster", clock), expected


@pytest.mark.parametrize(
    "release",
    [
        pytest.param(release, marks=pytest.mark.smoke if release in LATEST else ())
        for release in RELEASES
    ],
)
def test_a_directory_of_an_earlier_release_opens_intact(release, stage, wait_until):
    cluster, expected = stored(release, stage)
    cluster.up()
    mount = cluster.mount()
    check_files(mount, expected)
    run("snapshot", "create", mount, "before")
    if release in WITH_BACKUP:
        check_quota(cluster, mount, expected)
    if "offline" in expected:
        check_offline_changes(cluster, mount, expected)

    paths = shown(mount).keys()
    (mount / "a" / "f70000").write_bytes(b"changed" * 10_000)
    (mount / "日本" / "added").write_bytes(b"new" * 10_000)
    (mount / "a" / "f300000").unlink()
    run("umount", mount)
    run("down", cluster.directory)
    cluster.up()
    mount = cluster.mount()
    assert shown(mount).keys() == paths - {"a/f300000"} | {"日本/added"}
    assert (mount / "a" / "f70000").read_bytes() == b"changed" * 10_000
    # A snapshot ends where another volume begins.
    within = {path: facts for path, facts in expected["files"].items() if "projects/" not in path}
    assert shown(mount / ".snapshots" / "before") == within

    (mount / "日本" / "added").unlink()
    (found,) = wait_until(lambda: [*mount.glob(".trash/*/日本/added")])
    assert found.read_bytes() == b"new" * 10_000
    run("trash", "restore", mount / "日本" / "added")
    assert (mount / "日本" / "added").read_bytes() == b"new" * 10_000
    if "cloned" in expected["files"]:
        check_clones_and_journal(mount, expected)
    run("fsck", cluster.directory, "--read")


def check_clones_and_journal(mount, expected):
    """Both stay writable, and a write to a shared chunk changes only its own file."""
    for path in (mount / "cloned/b/f70000", mount / "journal"):
        before = path.read_bytes()
        with path.open("ab", buffering=0) as file:
            file.write(b"appended")
            os.fsync(file.fileno())
        assert path.read_bytes() == before + b"appended"
    sharing = {"cloned-again/f70000": expected["files"]["cloned-again/f70000"]["sha256"]}
    sharing |= expected["hidden"]
    assert digests(mount, sharing) == sharing


@pytest.mark.parametrize("release", WITH_BACKUP)
def test_a_metadata_backup_of_an_earlier_release_is_restored(release, stage):
    cluster, expected = stored(release, stage)
    if "journal" in expected["files"]:
        expected["files"]["journal"] |= journal_at_backup(release, stage / "unrestored")
    shutil.rmtree(cluster.directory / "meta-1" / "data")
    run("backup", "verify", stage / "metadata.backup")
    cluster.call("backup", "restore", stage / "metadata.backup", cluster.directory, "--yes")
    cluster.up()
    mount = cluster.mount()
    check_files(mount, expected)
    check_quota(cluster, mount, expected)
    run("fsck", cluster.directory, "--read")


def journal_at_backup(release, stage):
    """How ``journal`` differs in the backup, which precedes the appends of its killed writer."""
    stage.mkdir()
    cluster, _ = stored(release, stage)
    cluster.up()
    mount = cluster.mount()
    digest = hashlib.sha256((mount / "journal").read_bytes()[:JOURNAL_IN_BACKUP_BYTES]).hexdigest()
    run("umount", mount)
    run("down", cluster.directory)  # the restored cluster has the same port
    return {"size": JOURNAL_IN_BACKUP_BYTES, "sha256": digest, "mtime_ns": ANY}


def check_files(mount, expected):
    assert shown(mount) == expected["files"]
    retained = [*mount.glob(".trash/**/*"), *mount.glob("a/.snapshots/**/*")]
    files = [str(path.relative_to(mount)) for path in retained if is_regular(path)]
    assert digests(mount, files) == expected.get("hidden", {})


def check_offline_changes(cluster, mount, expected):
    cache, laptop = mount.with_name("cache"), mount.with_name("laptop")
    (cache / "MOUNTPOINT+alone").rename(cache / f"{quote(str(laptop), safe='')}+alone")
    cluster.mount(laptop.name, "--mode", "coda", "-o", f"cache_dir={cache}")
    run("reconnect", laptop)
    assert digests(mount, expected["offline"]) == expected["offline"]
    assert json.loads(run("conflicts", "list", laptop, "--json"))["conflicts"] == []
    assert digests(mount, expected["hidden"]) == expected["hidden"]
    run("umount", laptop)


def check_quota(cluster, mount, expected):
    listed = json.loads(run("quota", "list", cluster.directory, "root", "--json"))
    (quota,) = (one for one in listed["quotas"] if (one["kind"], one["id"]) == ("user", 1000))
    owned = sum(facts["uid"] == 1000 for facts in expected["files"].values())
    assert (quota["bytes_max"], quota["inodes_max"], quota["inodes"]) == (50 << 20, 500, owned)
    with (mount / "a" / "f70000").open("r+b") as file, pytest.raises(OSError, match="quota"):
        os.posix_fallocate(file.fileno(), 0, 51 << 20)


def is_regular(path):
    """Whether a path is a regular file; symbolic links are not followed."""
    return stat.S_ISREG(path.lstat().st_mode)
