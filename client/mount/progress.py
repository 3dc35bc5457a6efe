"""Reports a mount's pending write-back to ``tidefs umount``, the log, the service manager and the
next mount.

The next mount of the mount point gets a *note* of the changes that could be neither sent nor saved,
and moves it into its salvage store. A service manager kills a client that takes too long, so the
note is written in advance, and removed when the danger has passed. It is one line of text, in a
file that its writer keeps locked.
"""

import fcntl
import glob
import logging
import os
import tempfile
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import trio

from ...fs.covered_directory import reachable
from ...fs.errors import Code, TideError
from ...fs.internal_errors import internal_errors
from ...fs.messages.mount import ConnectionStatus
from ...fs.ports.clock import Clock
from ...fs.process.quantities import format_size
from ..salvage.changes import LostChange, RecordedLossError, cause_of
from ..salvage.store import SalvageStore
from ..vfs.vfs import Unsent
from ..wholefile.cache_dir import directory_of
from . import sd_notify
from .caches import describe_backlog
from .clients import Clients
from .status_file import StatusFile, waiting_for

log = logging.getLogger(__name__)

SUFFIX = ".unsent"
PATHS_MAX = 1_000


def describe(unsent: list[Unsent], now_ns: int) -> str:
    """The text of a note."""
    paths = sorted(os.fsdecode(path) for work in unsent for path in work.paths)
    listed = ", ".join(map(repr, paths[:PATHS_MAX])) + (", ..." if len(paths) > PATHS_MAX else "")
    return (
        f"at {datetime.fromtimestamp(now_ns // 10**9).astimezone()} it had not sent"
        f" {format_size(sum(work.size_bytes for work in unsent))} of data and"
        f" {sum(work.changes for work in unsent)} logged changes; check {listed}"
    )


class UnsentNotes:
    """The notes of one mount point."""

    def __init__(self, cache_directory: str | None, point: str) -> None:
        self._start = Path(reachable(directory_of(cache_directory, point) + "+"))
        self._point = point
        self._own: tuple[int, str] | None = None
        self._earlier: dict[Path, str] = {}
        self._is_usable = True
        pattern = f"{glob.escape(str(self._start))}*{SUFFIX}"
        for path in map(Path, sorted(glob.glob(pattern))):
            with suppress(OSError), path.open(errors="replace") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                self._earlier[path] = file.read()

    async def move_earlier(self, store: SalvageStore, tasks: trio.Nursery) -> str:
        """Put the notes of earlier clients into the record. Returns their text if that fails."""
        earlier = self._earlier
        self._earlier = {}
        texts = list(filter(None, earlier.values()))
        for text in texts:
            store.add(tasks, LostChange(0, "earlier mount", TideError(Code.DEVICE_ERROR, text)))
        await store.wait_saved()
        for path in earlier:
            with suppress(OSError):
                path.unlink()
        if texts and store.failure:
            return f"an earlier mount on {self._point} has lost changes: {'; '.join(texts)}"
        return ""

    def write(self, text: str) -> None:
        """Create or replace the note of this process, on stable storage."""
        if not self._is_usable:
            return
        try:
            if self._own is None:
                self._start.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                self._own = tempfile.mkstemp(SUFFIX, self._start.name, self._start.parent)
                fcntl.flock(self._own[0], fcntl.LOCK_EX)
            os.ftruncate(self._own[0], os.pwrite(self._own[0], text.encode(), 0))
            os.fsync(self._own[0])
        except OSError as error:
            self._is_usable = False
            log.warning("the next mount cannot be told about unsent changes: %s", error)

    def seal(self) -> None:
        """Leave the note as it is, for the next mount."""
        if self._own is not None:
            os.close(self._own[0])
        self._own = None
        self._is_usable = False

    def discard(self) -> None:
        """Remove the note of this process."""
        if self._own is not None:
            (descriptor, path) = self._own
            self._own = None
            with suppress(OSError):
                os.unlink(path)
            os.close(descriptor)


POLL_S = 0.5
RECORD_EACH_S = 5.0
GAVE_UP = "it was told not to wait for the servers"
LOG_EACH = 4
"""During shutdown, one poll in this many is logged."""


class WriteBackProgress:
    """The write-back progress of one mount. ``status_file`` is set once it is mounted."""

    def __init__(self, clients: Clients, losses: UnsentNotes, clock: Clock) -> None:
        self.losses = losses
        self._clock = clock
        self._record_due_s = 0.0
        self.status_file: StatusFile | None = None
        self._clients = clients
        self.is_ending = False
        self.awaits_pages = False
        """Whether the shutdown waits for the kernel to write back the pages of mappings."""
        self._logged = ""
        self._sending = ""
        self._refusal = ""

    def set_ending(self) -> None:
        """Record that the mount point is unmounted, so that a user may be waiting for the
        shutdown."""
        if not self.is_ending:
            self.is_ending = True
            sd_notify.notify("STOPPING=1")
            if self.status_file is not None:
                self.status_file.set_unmounted()

    def set_sending(self, status: ConnectionStatus) -> None:
        """Record that the shutdown waits for the offline log."""
        self._sending = (
            f"{status.obstacle or format_size(status.changed_bytes)};"
            f" `kill {os.getpid()}` leaves them in the cache, for the next mount"
        )

    async def report_forever(self) -> None:
        """Report the progress until cancelled."""
        polls = 0
        while True:
            await trio.sleep(POLL_S)
            write_back_state = self._clients.write_back_state
            if self._sending and not write_back_state.unwritten_bytes:
                write_back_state = write_back_state._replace(waits_for=self._sending)
            is_stalled = self._clients.is_stalled
            self._report_refusal()
            if self.status_file is not None:
                self.status_file.update(*write_back_state, is_stalled=is_stalled)
                stores = self._clients.salvage.values()
                members = self._clients.members.values()
                self.status_file.set_unsaved("; ".join(filter(None, (s.failure for s in stores))))
                self.status_file.set_member_troubles([member.trouble for member in members])
                if (disk_cache := self._clients.disk_cache) is not None:
                    self.status_file.set_disk_cache_trouble(disk_cache.trouble)
                self.status_file.set_trouble(
                    internal_errors(),
                    space=any(client.lacks_space for client in self._clients.all),
                    events=bool(self._clients.counters.inotify.trouble),
                )
            if not (is_stalled or (self.is_ending and self._clients.has_unsent)):
                self.losses.discard()
                self._record_due_s = 0.0
            elif trio.current_time() >= self._record_due_s:
                self._record_unsent()
            if self.is_ending:
                polls += 1
                if polls % LOG_EACH == 0:
                    self._log(f"waiting for {waiting_for(*write_back_state)}")

    def _report_refusal(self) -> None:
        errors = filter(None, (client.meta.other_release for client in self._clients.home))
        refusal = next((error.detail for error in errors), "")
        if refusal and not self._refusal:
            log.warning("paused: %s", refusal)
        self._refusal = refusal
        if self.status_file is not None:
            self.status_file.set_refusal(refusal)

    def _record_unsent(self) -> None:
        self.losses.write(describe(self._clients.unsent(), self._clock.wall_ns()))
        self._record_due_s = trio.current_time() + RECORD_EACH_S

    def _log(self, text: str) -> None:
        if text != self._logged:
            self._logged = text
            log.info("%s", text)
            sd_notify.notify(f"STATUS={text}")

    def close(self, error: TideError | None) -> None:
        """Report the outcome: everything was written back, or ``error`` says why it never will
        be."""
        reason = "" if error is None else cause_of(error)
        unwritten_bytes = self._clients.write_back_state.unwritten_bytes
        outcome = f"some data written here is lost: {reason}" if reason else ""
        if unwritten_bytes:
            outcome = (
                f"{unwritten_bytes} bytes that were written here are lost: {reason or GAVE_UP}"
            )
        if self._clients.has_unsent:
            outcome = outcome or f"some changes made here are lost: {GAVE_UP}"
        if self.awaits_pages:
            outcome = outcome or f"stores to shared mappings may be lost: {GAVE_UP}"
        is_recorded = error is None or isinstance(error, RecordedLossError)
        if is_recorded and self._clients.has_recorded_all and not self.awaits_pages:
            self.losses.discard()
        elif self._clients.has_unsent:
            self._record_unsent()
        else:
            self.losses.write(outcome)
        self.losses.seal()
        if outcome:
            log.error("%s", outcome)
        backlog = self._clients.backlog
        if any(backlog):
            log.warning("left in the cache: %s", ", ".join(describe_backlog(backlog)))
        if self.status_file is not None:
            self.status_file.close(outcome, *backlog)
