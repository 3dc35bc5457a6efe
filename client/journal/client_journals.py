"""The journal of one client, and the recovery of those that earlier clients have left."""

import logging
from collections.abc import Container
from typing import TYPE_CHECKING

import trio

from ...fs.errors import TideError
from ...fs.imports import on_demand
from ..salvage.store import SalvageStore
from ..takeover_record import UnsentRecord
from .directory import left_journals
from .writer import JournalWriter

if TYPE_CHECKING:
    from . import parked_writes, recovery
else:
    parked_writes = on_demand(".parked_writes", __package__)
    recovery = on_demand(".recovery", __package__)

log = logging.getLogger(__name__)


class ClientJournals:
    """The journals of one cluster in one directory."""

    def __init__(
        self,
        own: JournalWriter,
        tasks: trio.Nursery,
        open_core: recovery.OpenCore,
        offline: recovery.OfflineFacts | None,
        store: SalvageStore | None,
    ) -> None:
        self.own = own
        self.inherited: UnsentRecord | None = None
        """The work of a predecessor, until its journals are replayed."""
        self.recoveries: list[recovery.JournalRecovery] = []
        self.listing_failure = ""
        self._tasks = tasks
        self._open_core = open_core
        self._offline = offline
        self._store = store

    @property
    def failed(self) -> set[int]:
        """The ids of the journals that this client has left for another mount."""
        return {journal for sending in self.recoveries for journal in sending.failures}

    def pass_on(self, *, is_sent: bool) -> None:
        """Unlock all journals for a successor. The exit would do that only after each thread has
        ended, and a notification can wait in the kernel for a call that waits for the replay.
        ``is_sent``: the log is empty."""
        if is_sent:
            self.own.discard()
        for sending in self.recoveries:
            for files in sending.pending:
                files.unlock()
        self.own.files.unlock()

    def send_left(self, locked: Container[int] = ()) -> trio.Event | None:
        """Begin to send the journals that no process uses. Returns what is set once they are sent;
        None if there are none. ``locked``: see ``JournalRecovery``."""
        files = self.own.files
        try:
            left = left_journals(files.disk, files.cluster, but={files.id, *self.failed})
        except TideError as error:
            log.warning("the journals of earlier mounts cannot be listed: %s", error)
            self.listing_failure = str(error)
            return None
        self.listing_failure = ""
        if not left:
            return None
        sending = recovery.JournalRecovery(left, self._open_core, self._offline, locked)
        self.recoveries.append(sending)
        self._tasks.start_soon(sending.run)
        return sending.done

    def send_parked(self, after: trio.Event | None) -> trio.Event | None:
        """Begin to send the parked data of earlier mounts, after the result of ``send_left``.
        Returns what is set after an attempt at both."""
        if self._store is None or self._offline is not None:
            return after
        try:
            disk, paths = self._store.earlier_files()
        except TideError as error:
            log.warning("the waiting data of earlier mounts cannot be listed: %s", error)
            return after
        if not paths:
            return after
        sending = parked_writes.ParkedWrites(disk, self.own.files.cluster, self._open_core)
        self._tasks.start_soon(sending.run, paths, after)
        return sending.tried
