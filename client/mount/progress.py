"""Reports a mount's pending write-back to ``tidefs umount``, the log, the service manager and the
next mount."""

import logging

import trio

from ...fs.internal_errors import internal_errors
from ...fs.ports.clock import Clock
from . import sd_notify
from .caches import describe_backlog
from .clients import Clients
from .loss_record import LossRecord, describe
from .status_file import StatusFile, waiting_for

log = logging.getLogger(__name__)

POLL_S = 0.5
RECORD_EACH_S = 5.0
GAVE_UP = "it was told not to wait for the servers"
LOG_EACH = 4
"""During shutdown, one poll in this many is logged."""


class Progress:
    """The write-back progress of one mount. ``status_file`` is set once it is mounted."""

    def __init__(self, clients: Clients, losses: LossRecord, root: int, clock: Clock) -> None:
        self.losses = losses
        self._root = root
        self._clock = clock
        self._record_due_s = 0.0
        self.status_file: StatusFile | None = None
        self._clients = clients
        self.is_ending = False
        self._logged = ""

    def set_ending(self) -> None:
        """Record that the mount point is unmounted, so that a user may be waiting for the
        shutdown."""
        self.is_ending = True
        sd_notify.notify("STOPPING=1")

    async def report_forever(self) -> None:
        """Report the progress until cancelled."""
        polls = 0
        while True:
            await trio.sleep(POLL_S)
            write_back_state = self._clients.write_back_state
            if self.status_file is not None:
                self.status_file.update(*write_back_state)
                self.status_file.set_trouble(
                    internal_errors(),
                    space=any(one.lacks_space for one in self._clients.all),
                    events=bool(self._clients.counters.inotify.trouble),
                )
            if not ((self.is_ending or self._clients.is_blocked) and self._clients.with_unsent):
                self.losses.discard()
                self._record_due_s = 0.0
            elif trio.current_time() >= self._record_due_s:
                self._record_unsent()
            if self.is_ending:
                polls += 1
                if polls % LOG_EACH == 0:
                    self._log(f"waiting for {waiting_for(*write_back_state)}")

    def _record_unsent(self) -> None:
        unsent = [vfs.unsent(self._root) for vfs in self._clients.with_unsent]
        self.losses.write(describe(unsent, self._clock.wall_ns()))
        self._record_due_s = trio.current_time() + RECORD_EACH_S

    def _log(self, text: str) -> None:
        if text != self._logged:
            self._logged = text
            log.info("%s", text)
            sd_notify.notify(f"STATUS={text}")

    def close(self, reason: str) -> None:
        """Report the outcome: everything was written back, or ``reason`` says why it never will
        be."""
        unwritten_bytes = self._clients.write_back_state.unwritten_bytes
        outcome = f"some data written here is lost: {reason}" if reason else ""
        if unwritten_bytes:
            outcome = (
                f"{unwritten_bytes} bytes that were written here are lost: {reason or GAVE_UP}"
            )
        if self._clients.with_unsent:
            outcome = outcome or f"some changes made here are lost: {GAVE_UP}"
            self._record_unsent()
        elif outcome:
            self.losses.write(outcome)
        else:
            self.losses.discard()
        self.losses.seal()
        if outcome:
            log.error("%s", outcome)
        backlog = self._clients.backlog
        if any(backlog):
            log.warning("left in the cache: %s", ", ".join(describe_backlog(backlog)))
        if self.status_file is not None:
            self.status_file.close(outcome, *backlog)
