"""Starts, instructs and ends the replayer (`replayer_process.py`).

The replayer is a process, because a thread that waits for its own process cannot be killed
(`client/fuse/helper_process.py`). The gate recognises its requests by their pid from before its
first instruction until it is reaped. Until then, no other process can have that pid.
"""

import errno
import marshal
import os
import signal
import subprocess
import sys
from collections.abc import Sequence

import trio

from ...fs.limits import INOTIFY_CALL_TIMEOUT_MS, INOTIFY_RETRY_MS
from ..fuse.dispatch import Dispatcher
from . import replayer_process
from .gate import Gate
from .replayer_process import Place


class Replayer:
    """The replayer of one mount, which is started at the first call. For one task."""

    def __init__(self, point: str, dispatcher: Dispatcher, gate: Gate) -> None:
        self._point = point
        self._dispatcher = dispatcher
        self._gate = gate
        self._process: trio.Process | None = None

    async def call(self, verb: str, places: Sequence[Place]) -> int:
        """Let the replayer make one call. Returns 0, an errno, or NOT_MOUNTED."""
        failure = errno.ETIMEDOUT
        with trio.move_on_after(INOTIFY_CALL_TIMEOUT_MS / 1000):
            try:
                return await _exchange(self._process or await self._start(), (verb, places))
            except OSError as error:
                failure = error.errno or errno.EIO
        await self.stop()
        return failure

    async def _start(self) -> trio.Process:
        if signal.getsignal(signal.SIGCHLD) == signal.SIG_IGN:  # the kernel would reap the process
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        with trio.CancelScope(shield=True):
            # In a session of its own, so that Ctrl-C reaches only the client.
            process = self._process = await trio.lowlevel.open_process(
                [sys.executable, "-I", "-S", replayer_process.__file__],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                cwd="/",
                start_new_session=True,
            )
        gate = self._gate
        gate.pid, self._dispatcher.divert = process.pid, gate.divert
        await _exchange(process, (os.fsencode(self._point), gate.secret_name, gate.secret_st_ino))
        return process

    async def stop(self) -> None:
        """End the process. A call in progress ends with its reply, or with the mount.

        A call on a file system that covers the mount point may never end. So the wait ends once the
        dispatcher refuses all requests, and the shutdown proceeds to its write-back."""
        process, self._process = self._process, None
        if process is None:
            return
        assert process.stdin is not None
        assert process.stdout is not None
        with trio.CancelScope(shield=True):
            process.kill()
            while process.returncode is None:
                with trio.move_on_after(INOTIFY_RETRY_MS / 1000):
                    await process.wait()
                if self._dispatcher.refuses:
                    break
            self._dispatcher.divert = None
            await process.stdin.aclose()
            await process.stdout.aclose()


async def _exchange(process: trio.Process, order: tuple[object, ...]) -> int:
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        await process.stdin.send_all(marshal.dumps(order))  # type: ignore[arg-type]
        answer = await process.stdout.receive_some(1)
    except trio.BrokenResourceError:
        answer = b""
    if not answer:
        raise OSError(errno.ESRCH, "the replayer has exited")
    return answer[0]
