"""A released directory can be locked again at once, whatever has become of its probes."""

import os
import threading
from functools import partial

import trio
from tidefs.fs.ports.directories_real import RealDirectories
from tidefs.fs.process.process import locked

DIRECTORIES = RealDirectories(partial(locked, role="chunkserver"))


def open_paths():
    return [os.path.realpath(f"/proc/self/fd/{one}") for one in os.listdir("/proc/self/fd")]


async def test_a_probe_that_never_started_keeps_no_descriptor(tmp_path):
    claim = DIRECTORIES.claim(str(tmp_path))
    with trio.CancelScope() as scope:
        scope.cancel()
        await claim.probe()
    claim.release()
    assert not [path for path in open_paths() if path.startswith(str(tmp_path))]


async def test_a_hung_probe_does_not_keep_the_lock(tmp_path, monkeypatch):
    claim, resumed = DIRECTORIES.claim(str(tmp_path)), threading.Event()
    token, scope = trio.lowlevel.current_trio_token(), trio.CancelScope()

    def hang(descriptor):
        token.run_sync_soon(scope.cancel)
        resumed.wait()

    monkeypatch.setattr(os, "fdatasync", hang)
    try:
        with scope:
            await claim.probe()
        claim.release()
        DIRECTORIES.claim(str(tmp_path)).release()
    finally:
        resumed.set()
