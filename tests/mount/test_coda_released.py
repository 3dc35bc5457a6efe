"""Offline work across releases: caches, mounts and servers that run the released source."""

import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.mount.descriptions import shown, without_times_of_names
from tidefs.tests.mount.desk import (
    LARGE,
    Desk,
    ReleasedDesk,
    contents,
    save_with_backup,
    write,
)
from tidefs.tests.released.source import LAST_RELEASE, unpack

pytestmark = pytest.mark.mount

FILES = "edited", "appended", "saved", "backed", "linked", "private", "dir/f", "gone/deep/f"
CONFLICTS = {
    "both": "update/update",
    "saved": "update/update",
    "new": "name/name",
    "kept": "remove/update",
    "revived": "update/remove",
}
RESOLVED = {
    "ours": dict.fromkeys(("both", "saved", "new", "revived"), "ours"),
    "theirs": dict.fromkeys(("both", "saved", "new", "kept"), "theirs"),
}
EXIT_AT_REPLY = """
import os
from tidefs.client.modlog.sender import BatchSender

def answered(*arguments, original=BatchSender.answered):
    if os.path.exists({flag!r}):
        os.unlink({flag!r})
        os._exit(1)
    original(*arguments)

BatchSender.answered = answered
"""


class Site:
    """A cluster with a strict mount. A release of None is this one."""

    def __init__(self, stage, servers):
        self._stage = stage
        self.cluster = self._of(servers)
        self.cluster.up("--chunkservers", 1, "--replicas", 1)
        self._office = self.cluster.mount("office")

    def _of(self, release):
        return LiveCluster(self._stage / "cluster", release and unpack(release))

    def mount(self, release, sitecustomize=""):
        options = "--mode", "coda", "-o", f"cache_dir={self._stage / 'cache'}"
        commands = self._of(release)
        if sitecustomize:
            write(self._stage / "site", sitecustomize, "sitecustomize.py")
            commands.release = f"{self._stage / 'site'}{os.pathsep}{commands.release}"
        point = commands.mount("laptop", *options)
        if release is None:
            return Desk(point, point, self._office)
        return ReleasedDesk(point, self._office, release)

    def upgrade(self):
        """Restart the servers and the strict mount with this release."""
        self.cluster.umount(self._office)
        self.cluster.down()
        self.cluster = self._of(None)
        self.cluster.up()
        self.cluster.mount("office")

    def limit(self, action, quota):
        self.cluster.call("volume", action, self.cluster.directory, "v", "--quota", quota)


def work(top):
    """Make every kind of change to ``FILES``, and return the result."""
    write(top, "ours", "edited", "made/deep/small", "temporary")
    write(top, LARGE, "made/large")
    with (top / "appended").open("a") as file:
        file.write(" and more")
    (top / "temporary").rename(top / "saved")
    save_with_backup(top / "backed", "ours")
    os.link(top / "linked", top / "made/link")
    (top / "symlink").symlink_to("edited")
    (top / "private").chmod(0o600)
    for name in ("private", "made/large"):
        os.setxattr(top / name, "user.note", b"kept")
    os.utime(top / "edited", (1, 2))
    (top / "dir").rename(top / "made/moved")
    shutil.rmtree(top / "gone")
    with closing(sqlite3.connect(top / "db")) as database:
        database.executescript("create table t (n); insert into t values (1)")
    return state_of(top)


def state_of(top):
    return without_times_of_names(shown(top))


def diverge(desk, top):
    """Disconnect, and cause ``CONFLICTS`` once for each resolution. Return the expected kinds."""
    for way in RESOLVED:
        write(desk.there / top / way, "base", *CONFLICTS.keys() - {"new"})
    desk.leave()
    for way in RESOLVED:
        here, there = desk.here / top / way, desk.there / top / way
        write(here, "ours", "both", "temporary", "new", "revived")
        (here / "temporary").rename(here / "saved")
        (here / "kept").unlink()
        write(there, "theirs", *RESOLVED["theirs"])
        (there / "revived").unlink()
    return {f"{top}/{way}/{name}": kind for way in RESOLVED for name, kind in CONFLICTS.items()}


def resolve(desk, kinds):
    listed = desk.come_back()
    assert {path: one["kind"] for path, one in listed.items()} == kinds
    for path, conflict in listed.items():
        desk.resolve(conflict, Path(path).parent.name)
    for top in {Path(path).parent for path in kinds}:
        assert contents(desk.here / top) == contents(desk.there / top) == RESOLVED[top.name]
    assert desk.listed() == {}


@pytest.mark.parametrize("writer", ["0.2", "0.3", "0.4", "0.5", "0.6", LAST_RELEASE])
def test_unsent_changes_arrive_and_conflicts_are_resolved(stage, writer):
    """Open conflicts of 0.2 have no versions: see ``test_coda_resolve.py``."""
    site, kinds = Site(stage, writer), {}
    desk = site.mount(writer)
    if writer != "0.2":
        kinds = diverge(desk, "open")
        assert desk.come_back().keys() == kinds.keys()
    write(desk.there / "work", "base", *FILES)
    kinds |= diverge(desk, "unsent")
    expected = work(desk.here / "work")
    site.cluster.umount(desk.point)
    site.upgrade()

    resolve(site.mount(None), kinds)
    assert state_of(desk.there / "work") == expected
    assert state_of(desk.here / "work") == expected
    site.cluster.call("fsck", site.cluster.directory, "--read")


def test_data_that_release_0_3_has_quarantined_is_restored(stage):
    site = Site(stage, "0.3")
    site.limit("create", "1MiB")
    desk = site.mount("0.3")
    write(desk.there, "base", "v/old")
    desk.leave()
    write(desk.here, LARGE, "v/old", "v/new")
    assert [one["kind"] for one in desk.come_back().values()] == ["refused"] * 2
    site.cluster.umount(desk.point)

    site.upgrade()
    site.limit("set", "none")
    desk = site.mount(None)
    desk.come_back()
    desk.resolve("all", "ours")
    desk.check({"v/old": LARGE, "v/new": LARGE})


@pytest.mark.parametrize(
    ("writer", "servers"),
    [("0.3", "0.3"), ("0.4", "0.3"), ("0.4", "0.4"), ("0.5", "0.5"), ("0.6", "0.6")],
)
def test_a_batch_whose_reply_an_earlier_release_did_not_record_applies_once(stage, writer, servers):
    """Release 0.4 sends change by change to servers of 0.3, and otherwise in transactions."""
    site = Site(stage, servers)
    desk = site.mount(writer, EXIT_AT_REPLY.format(flag=str(stage / "flag")))
    write(desk.there / "work", "base", *FILES)
    desk.leave()
    expected = work(desk.here / "work")
    (stage / "flag").touch()
    site.cluster.call("reconnect", desk.point, check=False)
    assert not (stage / "flag").exists()
    site.cluster.call("umount", desk.point, check=False)

    site.upgrade()
    assert site.mount(None).come_back() == {}
    assert state_of(desk.there / "work") == expected
