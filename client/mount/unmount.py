"""Unmounts, and waits until everything that was written to the mount is on the servers.

umount2(2) may block too, since it writes back the pages of mappings. It is therefore called in a
thread, while the progress is reported.
"""

import os
import select
import threading
from collections.abc import Callable
from pathlib import Path

from ...fs import linux
from ...fs.errors import Code, TideError
from ...fs.limits import UNMOUNT_IDLE_MS, UNMOUNT_THREADS_MS
from ..fuse.attach import detach, process_ids
from ..fuse.mountinfo import Mount, MountLocation, find, locations
from . import status_file

POLL_MS = 250
UNMOUNTERS = {b"umount", b"umount.tidefs"}
"""Words in the command line of a program that unmounts, such as ``tidefs umount``."""

REPORT_EACH = 8
"""One poll in this many reports the progress: every two seconds."""

Report = Callable[[str], None]


def unmount(
    path: str,
    *,
    lazy: bool = False,
    report: Report | None = None,
    kept: Callable[[status_file.Status], None] | None = None,
) -> list[MountLocation]:
    """Unmount, and wait until the process has written everything to the servers and exited.

    ``report`` receives a description of any wait that takes more than a moment. ``kept`` receives
    the last status, which counts what the mount has left in its cache. With ``lazy``, a busy mount
    is unmounted too, and the call does not wait. Raises INVALID if no TideFS is mounted on
    ``path``, DEVICE_ERROR if written data is lost, DISCONNECTED if it stays in the journal, and
    BUSY if the process continues to serve a copy of the mount that cannot be found.

    If the file system is also mounted elsewhere, by mount --bind or in a container, its process
    continues. The call then returns those locations without waiting.
    """
    point, mount = find(path)
    if mount is None:
        raise TideError(Code.INVALID, f"{point} is not mounted")
    if not mount.is_tidefs:
        raise TideError(Code.INVALID, f"{point} is a mount of {mount.type}, not of TideFS")
    watch = status_file.watch(mount)
    if watch is None:
        detach(point, lazy=lazy)  # its process has exited, or is unknown
        return []
    try:
        waiting = _Waiting(watch, report or (lambda text: None))
        before = locations(mount.device)
        waiting.detach(point, lazy=lazy)
        if lazy:
            return []
        others = waiting.until_ended(mount.device, before)
        while not others and watch.read().is_replaced and (successor := status_file.watch(mount)):
            watch.close()
            watch = successor
            waiting = _Waiting(watch, report or (lambda text: None))
            others = waiting.until_ended(mount.device, before)
        if not others:
            status = watch.read()
            if kept is not None:
                kept(status)
            _raise_if_lost(point, status)
        return others
    finally:
        watch.close()


def until_unmounted(mount: Mount) -> bool:
    """Wait for an unmount in progress to finish. Returns whether there was one.

    The mount's own process may be unmounting after a signal, or a program such as umount(8).
    """
    watch = status_file.watch(mount)
    if watch is None:
        return False
    try:
        waited_for = _unmounters(mount.point)
        if watch.status.ending:
            waited_for.append(os.dup(watch.process))
    finally:
        watch.close()
    for process in waited_for:
        _await_end(process)
        os.close(process)
    return bool(waited_for)


def _unmounters(point: str) -> list[int]:
    """Descriptors of the processes that unmount ``point``, according to their command lines."""
    found = []
    for pid in process_ids():
        try:
            arguments = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[:-1]
            if not any(os.path.basename(argument) in UNMOUNTERS for argument in arguments):
                continue
            directory = os.readlink(f"/proc/{pid}/cwd")
            named = (
                os.path.normpath(os.path.join(directory, os.fsdecode(argument)))
                for argument in arguments
            )
            if point in named:
                found.append(linux.pidfd_open(pid))
        except OSError:
            continue  # the process has exited, or belongs to another user
    return found


def _await_end(process: int, timeout_ms: int | None = None) -> bool:
    """Wait up to ``timeout_ms`` for a process to exit. Returns whether it has."""
    poll = select.poll()
    poll.register(process, select.POLLIN)
    return bool(poll.poll(timeout_ms))


class _Waiting:
    """Waits for one process, and reports the reason: after a moment, and when it changes."""

    def __init__(self, watch: status_file.Watch, report: Report) -> None:
        self._watch = watch
        self._report = report
        self._polls = 0
        self._reported = ""

    def detach(self, point: str, *, lazy: bool) -> None:
        """Unmount. Meanwhile the kernel may wait for the process."""
        failures: list[TideError] = []

        def work() -> None:
            try:
                detach(point, lazy=lazy)
            except TideError as error:
                failures.append(error)

        thread = threading.Thread(target=work, daemon=True)
        thread.start()
        while thread.is_alive():
            thread.join(POLL_MS / 1000)
            if thread.is_alive():
                self._report_progress()
        if failures:
            raise failures[0]

    def until_ended(self, device: str, before: set[MountLocation]) -> list[MountLocation]:
        """Wait until the process has exited, or return the locations in ``before`` where the file
        system is still mounted. (Another mount may have reused the device number.)"""
        idle_ms = 0
        while not _await_end(self._watch.process, POLL_MS):
            status = self._watch.read()
            if status.outcome is not None and status_file.began(status.pid) is None:
                # Only the main thread is known to have exited. The process keeps its files and
                # locks until the last one has (pidfd_open(2)), which a hung cache disk prevents.
                _await_end(self._watch.process, UNMOUNT_THREADS_MS)
                break
            if others := sorted(before.intersection(locations(device))):
                return others
            idle_ms += POLL_MS if _is_idle(status) else 0
            if idle_ms >= UNMOUNT_IDLE_MS:
                raise TideError(Code.BUSY, _describe_hidden_copy(status))
            self._report_progress()
        return []

    def _report_progress(self) -> None:
        self._polls += 1
        if self._polls % REPORT_EACH:
            return
        text = _describe(self._watch.read())
        if text != self._reported:
            self._reported = text
            self._report(text)


def _is_idle(status: status_file.Status) -> bool:
    """Whether a running process has nothing to send, and has not seen the end of its mount."""
    has_work = status.unwritten_bytes or status.waits_for or status.is_stalled
    has_ended = status.is_unmounted or status.outcome is not None
    return not (has_work or has_ended or status_file.is_stopped(status.pid))


def _describe_hidden_copy(status: status_file.Status) -> str:
    return (
        f"{status.point} is unmounted, but process {status.pid} still serves the file system."
        " Probably a mount namespace has a copy of the mount that this user cannot see, as with"
        " hidepid on /proc, or a program uses a copy that was unmounted lazily. Unmount that copy,"
        f" or run `kill {status.pid}`, which sends all changes and ends the process"
    )


def _describe(status: status_file.Status) -> str:
    if status_file.is_stopped(status.pid):
        return status_file.describe_stopped(status)
    if status.outcome is not None:
        return f"waiting for process {status.pid} to end, with the servers that it started"
    what = status_file.waiting_for(status.unwritten_bytes, status.waits_for)
    if _is_idle(status):  # /proc may hide the processes of others
        what += ", or for the unmount of a copy in a container that this user cannot see"
    elif status.is_stalled:
        what += (
            f". Start the servers, or run `kill {status.pid}` twice to leave the changes for the"
            " next mount"
        )
    return f"process {status.pid} is waiting for {what}"


def _raise_if_lost(point: str, status: status_file.Status) -> None:
    """Raise DEVICE_ERROR if the final status shows that written data is lost, and DISCONNECTED if
    changes stay in the journal."""
    if status.outcome is None:
        raise TideError(
            Code.DEVICE_ERROR,
            f"{point} is unmounted, but process {status.pid}, which served it, was killed:"
            " its unsent changes stay in the journal for the next mount, but the last writes to"
            " files that were still open may be lost",
        )
    if status.outcome:
        raise TideError(Code.DEVICE_ERROR, f"{point} is unmounted, but {status.outcome}")
    if status.journaled_changes:
        left = status_file.describe_journaled(status.journaled_changes)
        raise TideError(Code.DISCONNECTED, f"{point} is unmounted, but {left}")
