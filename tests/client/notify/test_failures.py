"""A failure around the notifier unmounts nothing, and neither ends nor delays the mount."""

import errno
import os
import signal
from types import SimpleNamespace

import trio
from tidefs.client.fuse import mountinfo
from tidefs.client.notify import replay, service, watches
from tidefs.client.notify.gate import Gate
from tidefs.client.notify.replayer_process import NOT_MOUNTED
from tidefs.client.notify.submounts import Submounts
from tidefs.fs.ports.randomness import RealRandomness

DEVICE = "0:1048575"


def exhausted(*_):
    raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))


async def test_an_unreadable_mount_table_may_have_mount_points(monkeypatch):
    submounts, path = Submounts(DEVICE), (b"name",)
    assert not await submounts.are_below([path])
    monkeypatch.setattr(mountinfo, "open", exhausted, raising=False)
    submounts.note_removed(path)
    assert await submounts.are_below([path])
    assert await submounts.are_displaced(path)


async def test_a_removal_during_the_search_for_mount_points_displaces_nothing(monkeypatch):
    submounts = Submounts(DEVICE)

    def points_in(device):
        trio.from_thread.run_sync(submounts.note_removed, (b"second",))
        return ["/occupied"]

    monkeypatch.setattr(mountinfo, "points_in", points_in)
    submounts.note_removed((b"first",))
    assert not await submounts.are_displaced()
    submounts.note_removed((b"occupied",))
    assert await submounts.are_displaced()


async def test_the_search_for_watches_outlasts_a_lack_of_descriptors(monkeypatch, autojump_clock):
    def fail_once():
        monkeypatch.setattr(watches, "process_ids", list)
        exhausted()

    monkeypatch.setattr(watches, "process_ids", fail_once)
    assert await service._Scans(DEVICE).next() == set()
    assert watches.process_ids is list


async def test_a_replayer_that_does_not_end_delays_no_shutdown(monkeypatch, tmp_path):
    dispatcher = SimpleNamespace(divert=None, refuses=False)
    one = replay.Replayer(str(tmp_path), dispatcher, Gate(None, None, RealRandomness()))
    (tmp_path / "kept").touch()
    assert await one.call("unlink", [((), b"kept")]) == NOT_MOUNTED
    assert (tmp_path / "kept").exists()
    process = one._process
    monkeypatch.setattr(replay, "INOTIFY_RETRY_MS", 1)
    monkeypatch.setattr(trio.Process, "kill", lambda _: os.kill(process.pid, signal.SIGSTOP))
    dispatcher.refuses = True
    try:
        await one.stop()
        assert process.returncode is None
    finally:
        os.kill(process.pid, signal.SIGKILL)
        await process.wait()
