"""inotify on real mounts, for changes that another mount makes."""

import errno
import mmap
import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
import tidefs
from tidefs.client.mount import status_file
from tidefs.deploy.fstest.stress.workloads.file_calls import sync_directory
from tidefs.fs.linux import rename_exchange
from tidefs.tests.live_cluster import call
from tidefs.tests.mount.drivers import NEEDS_PYFUSE3
from tidefs.tests.mount.watching import Watcher, client_of, replayers, stats, status
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

MODES = ["strict", "afs", "nfs"]
READS = {
    "ReadLink",
    "Lookup",
    "GetAttributes",
    "GetXattr",
    "ReadDirectory",
    "KeepAlive",
    "ListVolumes",
    "OpenFeed",
    "ReadFeed",
}
STAT_LOOP = """
import os, sys
while True:
    for name in sys.argv[1:]:
        os.path.exists(name)
"""


@contextmanager
def watching(here, there):
    """A watcher of ``here`` that its mount has found. Its events have no directory."""
    with Watcher() as watcher:
        watcher.add(here, "")
        watcher.take(there)
        yield watcher


@contextmanager
def running(*command, **options):
    with subprocess.Popen(command, **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def paused(point):
    """Stop the client of a mount. It must hold no lease that the block needs."""
    pid = client_of(point)
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def is_running(pid):
    return status_file.began(pid) is not None


def synced(directory, *changes):
    """Make changes that the write-back log does not merge."""
    for change in changes:
        change()
        sync_directory(directory)


def in_mode(standing, mode):
    return standing.pair("--mode", mode)


@pytest.mark.parametrize(
    "mode", [pytest.param("strict", marks=pytest.mark.smoke), "afs", "nfs", "uncached", "coda"]
)
def test_each_kind_of_change_raises_its_event_and_changes_nothing(standing, mode):
    here, there = in_mode(standing, mode)
    file, new = there / "file", there / "new"
    with watching(here, there) as watcher:
        before = stats(here)["round_trips"]
        file.write_text("one")
        events = watcher.take(there)
        assert (events[0], events[-1]) == ("CREATE file", "CLOSE_WRITE file")
        with file.open("a") as opened:
            opened.write(" two")
        assert set(watcher.take(there)) == {"MODIFY file", "CLOSE_WRITE file"}
        file.chmod(0o600)
        assert watcher.take(there) == ["ATTRIB file"]
        attributes = file.stat()
        file.rename(new)
        assert watcher.take(there) == ["MOVED_FROM file", "MOVED_TO new"]
        synced(there, file.mkdir, file.rmdir, lambda: file.symlink_to("/"), file.unlink)
        expected = ["CREATE|ISDIR file", "DELETE|ISDIR file", "CREATE file", "DELETE file"]
        assert watcher.take(there) == expected
        after = stats(here)["round_trips"]
    assert {name for name in after if after[name] != before.get(name)} <= READS
    assert new.stat().st_mtime_ns == (here / "new").stat().st_mtime_ns == attributes.st_mtime_ns
    assert (here / "new").read_text() == "one two"
    assert sorted(os.listdir(here)) == sorted(os.listdir(there))
    assert not (here / "file").exists()
    assert status(here)["missed"] == 0


@pytest.mark.parametrize("mode", MODES)
def test_the_own_changes_of_a_mount_raise_no_second_event(standing, mode):
    here, there = in_mode(standing, mode)
    with watching(here, there) as watcher:
        synced(here, (here / "own").mkdir, (here / "own").rmdir)
        assert watcher.take(there) == ["CREATE|ISDIR own", "DELETE|ISDIR own"]


@pytest.mark.parametrize("mode", MODES)
def test_a_watch_on_the_inode_itself_follows_it_until_its_removal(standing, mode):
    here, there = in_mode(standing, mode)
    for name in ("log", "saved", "other"):
        (there / name).write_text(name)
    (there / "directory").mkdir()
    with watching(here, there) as marker, Watcher(here / "log", here / "saved") as watcher:
        watcher.add(here / "directory")
        with (here / "log").open() as reader:  # in afs, the next open needs another node
            (there / "log").write_text("longer")
            wait_until(lambda: "MODIFY log" in watcher.read())
            assert (here / "log").read_text() == "longer"
            assert reader.read() in ("log", "longer")
        marker.take(there)
        watcher.read().clear()
        (there / "directory").rename(there / "renamed")
        marker.take(there)
        synced(there, (there / "renamed").rmdir, (there / "log").unlink)
        (there / "other").rename(there / "saved")
        marker.take(there)
        events = [event for event in watcher.read() if "_SELF" in event]
    assert events == [
        "MOVE_SELF directory",
        "DELETE_SELF directory",
        "DELETE_SELF log",
        "DELETE_SELF saved",
    ]
    assert (here / "saved").read_text() == "other"


@pytest.mark.parametrize("mode", MODES)
def test_no_event_is_lost_beside_a_busy_stat_loop(standing, mode):
    here, there = in_mode(standing, mode)
    first, second, rounds = there / "first", there / "second", 40
    loop = sys.executable, "-c", STAT_LOOP, here / "first", here / "second"
    with watching(here, there) as watcher, running(*loop):
        for _ in range(rounds):
            synced(there, first.mkdir, lambda: first.rename(second))
            synced(there, lambda: second.rename(first), first.rmdir)
            if mode != "nfs":  # a replay never shows an earlier state
                assert not os.path.lexists(here / "first")
                assert not os.path.lexists(here / "second")
        one = ["CREATE first", "MOVED_FROM first", "MOVED_TO second"]
        one += ["MOVED_FROM second", "MOVED_TO first", "DELETE first"]
        assert [event.replace("|ISDIR", "") for event in watcher.take(there)] == one * rounds


def test_changes_are_reported_in_directories_that_have_since_moved_or_disappeared(standing):
    here, there = in_mode(standing, "nfs")
    for name in ("moved/inner", "removed/inner"):
        (there / name).mkdir(parents=True)
        (there / name / "file").touch()
    with watching(here, there) as watcher:
        watcher.add(here / "moved/inner", "m")
        watcher.add(here / "removed/inner", "r")
        for name in ("moved", "removed"):
            watcher.take(there / name / "inner")
        with paused(here.parent):
            for name in ("moved", "removed"):
                (there / name / "inner/file").rename(there / name / "inner/last")
            (there / "moved").rename(there / "elsewhere")
            (there / "moved/inner").mkdir(parents=True)
            subprocess.run(["rm", "-r", there / "removed"], check=True)
            (there / "removed").mkdir()
        assert watcher.take(there) == [
            "MOVED_FROM m/file",
            "MOVED_TO m/last",
            "MOVED_FROM r/file",
            "MOVED_TO r/last",
            "MOVED_FROM|ISDIR moved",
            "MOVED_TO|ISDIR elsewhere",
            "CREATE|ISDIR moved",
            "DELETE r/last",
            "DELETE_SELF r",
            "IGNORED r",
            "DELETE|ISDIR removed",
            "CREATE|ISDIR removed",
        ]
    assert os.listdir(here / "removed") == os.listdir(here / "moved/inner") == []
    assert (here / "elsewhere/inner/last").exists()


def test_an_exchange_is_two_moves_and_a_working_directory_follows_its_rename(standing):
    here, there = in_mode(standing, "strict")
    synced(there, (there / "a").mkdir, (there / "b").touch)
    with watching(here, there) as watcher, running("sleep", "inf", cwd=here / "a") as inside:
        rename_exchange(there / "a", there / "b")
        expected = ["MOVED_FROM|ISDIR a", "MOVED_TO|ISDIR b", "MOVED_FROM b", "MOVED_TO a"]
        assert watcher.take(there) == expected
        assert os.readlink(f"/proc/{inside.pid}/cwd") == str(here / "b")
        assert (here / "a").is_file()


def test_a_replayed_write_refreshes_an_open_file_and_loses_no_mapped_page(standing):
    here, there = in_mode(standing, "nfs")
    (there / "file").write_bytes(bytes(2 * mmap.PAGESIZE))
    with (
        watching(here, there) as watcher,
        (here / "file").open("r+b", 0) as file,
        mmap.mmap(file.fileno(), 0) as mapping,
    ):
        assert mapping[mmap.PAGESIZE] == 0
        with (there / "file").open("r+b") as other:
            mapping[:4] = b"here"
            os.pwrite(other.fileno(), b"there", mmap.PAGESIZE)
        assert "MODIFY file" in watcher.take(there)
        assert os.pread(file.fileno(), 5, mmap.PAGESIZE) == b"there"
        mapping.flush()
    assert (there / "file").read_bytes().replace(b"\0", b"") == b"herethere"


def test_a_change_before_the_discovery_of_a_watch_is_reported(standing):
    here, there = in_mode(standing, "strict")
    (there / "late").mkdir()
    with watching(here, there) as watcher:
        watcher.add(here / "late")
        (there / "late/file").mkdir()
        sync_directory(there)
        wait_until(lambda: "CREATE|ISDIR late/file" in watcher.read())


@pytest.mark.parametrize("unshare", [[], ["unshare", "--mount"]], ids=["here", "in-a-container"])
@pytest.mark.requires("mounts")
def test_a_mount_below_a_replayed_directory_survives(standing, unshare):
    """The replayer is stopped until the mount exists."""
    here, there = in_mode(standing, "strict")
    point = here / "new/point"
    script = f"mount -t tmpfs none {point} && touch {point}/kept && echo && read _; umount {point}"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with watching(here, there) as watcher:
        missed, (replayer,) = status(here)["missed"], replayers(here.parent)
        os.kill(replayer, signal.SIGSTOP)
        (there / "new/point").mkdir(parents=True)
        with subprocess.Popen([*unshare, "sh", "-c", script], **pipes) as holder:
            holder.stdout.readline()
            os.kill(replayer, signal.SIGCONT)
            watcher.take(there)
            assert Path(f"/proc/{holder.pid}/root{point}/kept").exists()
            (there / "new").rename(there / "renamed")
            (there / "renamed").rename(there / "new")
            (there / "new/point").chmod(0o700)
            watcher.take(there)
            assert Path(f"/proc/{holder.pid}/root{point}/kept").exists()
        assert status(here)["missed"] > missed
        assert "mount point" in status(here)["trouble"]
        assert "inotify has missed changes" in call("stats", here).stdout


SLOW_SCANS = """import sys
if "mount" in sys.orig_argv:
    from tidefs.fs import limits
    limits.INOTIFY_SCAN_MS = 3_000
"""
MOUNT_AFTER_THE_CHECK = """import sys
if "mount" in sys.orig_argv:
    from tidefs.client.fuse import mountinfo
    def points_in(device, read=mountinfo.points_in):
        return [one for one in read(device) if not one.endswith("/point")]
    mountinfo.points_in = points_in
"""


@pytest.mark.requires("mounts")
def test_a_mount_that_the_check_misses_survives_only_after_the_event(
    standing, tmp_path, monkeypatch
):
    """The mount tables seem to have been read just before each mount. Linux detaches the mounts
    below a name that it drops (fs/dcache.c, ``d_invalidate``)."""

    def survives():
        subprocess.run(["mount", "-t", "tmpfs", "none", here / "new/point"], check=True)
        os.kill(replayer, signal.SIGCONT)
        watcher.take(there)
        return not subprocess.run(["umount", here / "new/point"], check=False).returncode

    _, there = standing.pair()
    (tmp_path / "sitecustomize.py").write_text(MOUNT_AFTER_THE_CHECK)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    here = standing.cluster.mount("racing") / there.name
    with watching(here, there) as watcher:
        (replayer,) = replayers(here.parent)
        os.kill(replayer, signal.SIGSTOP)
        (there / "new/point").mkdir(parents=True)
        assert not survives()
        assert survives()


@pytest.mark.parametrize("is_named", [False, True])
def test_the_first_watch_in_a_volume_is_late_unless_the_mount_names_it(
    is_named, make_cluster, tmp_path, monkeypatch
):
    """inotify_add_watch(2) does not tell the file system, so it returns while that is stopped."""
    cluster = make_cluster()
    there = cluster.mount("there", "--mode", "nfs")
    (tmp_path / "sitecustomize.py").write_text(SLOW_SCANS * is_named)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    here = cluster.mount("here", "--mode", "nfs", *["-o", "inotify=/"] * is_named)
    assert status(here)["feeds"] == is_named
    with Watcher() as watcher:
        os.listdir(here)  # with cached attributes, the kernel adds the watch by itself
        here.stat()
        with paused(here):
            watcher.add(here, "")
            (there / "first").mkdir()
        assert ("CREATE|ISDIR first" in watcher.take(there)) == is_named
        assert status(here)["late"] == (not is_named)


def test_volumes_and_directory_modes_have_events(standing):
    cluster = standing.cluster
    call("volume", "create", cluster.directory, "team")
    here, there = (one.parent / "team" for one in standing.pair())
    (there / "paged").mkdir()
    os.setxattr(there / "paged", "user.tidefs.mode", b"nfs")
    for point in (here, cluster.mount("volume", "-o", "volume=team")):
        for name in ("", "paged"):
            with watching(point / name, there / name) as watcher:
                top, file = there / name, there / name / "file"
                synced(top, file.mkdir, partial(top.chmod, 0o775), file.rmdir)
                expected = ["CREATE|ISDIR file", "ATTRIB|ISDIR ", "DELETE|ISDIR file"]
                assert watcher.take(top) == expected
            (there / name).chmod(0o755)


def test_a_mount_costs_nothing_before_the_first_watch_and_after_the_last(standing):
    _, there = standing.pair()
    point = standing.cluster.mount("idle")
    (there / "unwatched").touch()
    assert not {"OpenFeed", "ReadFeed", "ListVolumes"} & stats(point)["round_trips"].keys()
    assert replayers(point) == []
    with watching(point / there.name, there):
        (replayer,) = replayers(point)
    wait_until(lambda: not is_running(replayer) and not status(point)["feeds"])


def test_the_options_name_subtrees_or_switch_the_events_off(standing):
    _, there = standing.pair()
    off = standing.cluster.mount("off", "-o", "inotify=off") / there.name
    named = standing.cluster.mount("named", "-o", f"inotify=/{there.name}")
    with Watcher(off) as deaf:
        wait_until(lambda: status(named)["feeds"])
        (there / "a/b").mkdir(parents=True)
        wait_until(lambda: status(named)["replayed"] >= 2)
        assert deaf.read() == []
        assert not any(status(off).values())
    standing.cluster.umount(named)


@pytest.mark.parametrize("option", ["ro", pytest.param("driver=pyfuse3", marks=NEEDS_PYFUSE3)])
def test_a_mount_that_cannot_raise_events_reports_a_watch(standing, option):
    point = standing.cluster.mount(option.replace("=", "-"), "-o", option)
    with Watcher(point):
        trouble = wait_until(lambda: status(point)["trouble"])
    assert ("read-only" if option == "ro" else "pyfuse3") in trouble
    note = f"inotify on {point} has missed changes"
    wait_until(lambda: any(note in one for one in standing.cluster.status()["notes"]))


@pytest.mark.requires("mounts")
def test_the_replayer_leaves_a_file_system_that_covers_the_mount_alone(standing):
    _, there = standing.pair()
    point = standing.cluster.mount("covered")
    here = point / there.name
    synced(there, (there / "file").touch)
    descriptor = os.open(point, os.O_RDONLY)
    with watching(here, there):
        subprocess.run(["mount", "-t", "tmpfs", "none", point], check=True)
        try:
            here.mkdir()
            (here / "file").touch()
            names = (f"new-{number}" for number in range(10**6))

            def is_reported():
                synced(there, (there / "file").unlink, (there / "file").touch)
                synced(there, (there / next(names)).mkdir)
                return "covered" in status(descriptor)["trouble"]

            wait_until(is_reported)
            assert os.listdir(here) == ["file"]
        finally:
            os.close(descriptor)
            subprocess.run(["umount", "--lazy", point], check=True)  # the replayer may examine it


@pytest.mark.parametrize("end", ["umount", "kill"])
def test_the_replayer_ends_with_its_client_and_changes_nothing(standing, end):
    _, there = standing.pair()
    point = standing.cluster.mount(f"ending-{end}", "--mode", "nfs")
    client, names = client_of(point), [str(number) for number in range(300)]
    with watching(point / there.name, there) as watcher:
        (replayer,) = replayers(point)
        with paused(point):
            for name in names:
                (there / name).mkdir()
                synced(there, (there / name).rmdir, (there / name).mkdir)
        wait_until(watcher.read)
        if end == "kill":
            os.kill(client, signal.SIGKILL)
        else:
            subprocess.run(["umount", "--internal-only", point], check=True)
        wait_until(lambda: not is_running(replayer) and not is_running(client))
    assert set(names) <= set(os.listdir(there))
    if end == "kill":
        with pytest.raises(OSError, check=lambda error: error.errno == errno.ENOTCONN):
            os.statvfs(point)
        standing.cluster.umount(point)
    assert os.listdir(point) == []


def test_a_killed_replayer_is_replaced(standing):
    here, there = in_mode(standing, "nfs")
    with watching(here, there) as watcher:
        os.kill(*replayers(here.parent), signal.SIGKILL)
        (there / "after").mkdir()
        assert watcher.take(there) == ["CREATE|ISDIR after"]


def test_an_offline_mount_reports_the_changes_after_it_reconnects(standing):
    here, there = in_mode(standing, "coda")
    with watching(here, there) as watcher:
        os.listdir(here)
        call("disconnect", here.parent)
        (here / "own").mkdir()
        synced(there, (there / "meanwhile").mkdir)
        call("reconnect", here.parent)
        wait_until((there / "own").exists)
        assert watcher.take(there) == ["CREATE|ISDIR own", "CREATE|ISDIR meanwhile"]
        watcher.add(here / "own")  # it has another number on the servers
        watcher.take(there / "own")


def test_a_mount_reports_its_own_conflict_copies(standing):
    here, there = in_mode(standing, "coda")
    (here / "old").write_text("base")
    sync_directory(here)
    with watching(here, there) as watcher:
        os.listdir(here)
        call("disconnect", here.parent)
        for name in ("old", "new"):
            (here / name).write_text("here")
            (there / name).write_text("there")
        sync_directory(there)
        call("reconnect", here.parent)
        copies = [name for name in os.listdir(there) if "(conflict" in name]
        events = [event for event in watcher.take(there) if "(conflict" in event]
    assert len(copies) == 2
    assert sorted(events) == sorted(f"CREATE {name}" for name in copies)


def test_the_first_watch_of_a_volume_reports_that_it_began_late(make_cluster):
    cluster = make_cluster()
    point = cluster.mount("first", "--mode", "nfs")
    with tidefs.connect(cluster.directory) as fs, Watcher() as watcher:
        point.stat()  # the kernel can now add a watch without a request
        with paused(point):
            watcher.add(point)
            fs.mkdir("early")
        wait_until(lambda: status(point)["feeds"])
        assert "may have missed their first changes: 1" in call("stats", point).stdout
        fs.mkdir("later")
        wait_until(lambda: watcher.has_seen("later"))
