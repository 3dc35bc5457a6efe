"""Handles recalls: ends the leases of some inodes or, on a new connection, of all.

A recall is answered only when everything that began under the lease has finished: see `leases.py`.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Iterable

import trio

from ...fs.attributes import Kind
from ...fs.errors import TideError
from ...fs.limits import WRITE_BACK_MS
from ...fs.messages.quotas import BUDGETS
from ..file_io.file import File
from ..file_io.file_table import FileTable
from ..file_io.writeback import Writer
from ..modlog.reintegrate import Reintegrator
from .kernel import Kernel
from .leases import Leases
from .metadata import Metadata
from .open_files import OpenFiles
from .write_leases import WriteLeases

log = logging.getLogger(__name__)


class Recalls:
    """Returns the leases of one mount."""

    def __init__(
        self,
        nursery: trio.Nursery,
        files: FileTable,
        metadata: Metadata,
        open_files: OpenFiles,
        kernel: Kernel,
        leases: Leases,
        write_leases: WriteLeases,
        reintegrator: Reintegrator,
        writer: Writer,
    ) -> None:
        self._nursery = nursery
        self._files = files
        self._attributes = metadata.attributes
        self._open_files = open_files
        self._kernel = kernel
        self._leases = leases
        self._write_leases = write_leases
        self._reintegrator = reintegrator
        self._writer = writer
        self._kept: list[int] = []
        """The inodes whose write leases are reclaimed on a new connection."""

    def recalled(self, inodes: list[int]) -> Awaitable[None] | None:
        """End the leases of these inodes. The returned awaitable completes when everything that
        began under them has finished; None means that it already has."""
        busy = []
        has_unsent = BUDGETS in inodes and self._reintegrator.give_up_budgets()
        has_unsent = has_unsent or self._may_lead_to_deletions(inodes)
        for inode in inodes:
            self._write_leases.recalled(inode)
            has_unsent = has_unsent or self._reintegrator.touches(inode)
            file = self._files.peek(inode)
            if file is not None and file.modified and self._attributes.owned(inode):
                self._leases.unanswered.add(inode)
            self._attributes.recall(inode)
            # Changes whose session has expired have no lease. They wait for a new one, which is
            # granted only after the recall is answered, so the recall must not wait for them.
            is_written = inode in self._leases.unanswered
            is_unannounced = inode in self._open_files.unannounced
            if file is not None and (file.data.reading or is_written or is_unannounced):
                busy.append(file)
            elif file is not None:
                file.data.stop_fetching()
        forgotten = self._invalidate_kernel(inodes)
        if busy or has_unsent:
            return self._return_leases(busy, inodes, forgotten)
        return forgotten

    def _invalidate_kernel(self, inodes: list[int]) -> Awaitable[None] | None:
        return self._kernel.invalidate(inodes)

    def _may_lead_to_deletions(self, inodes: list[int]) -> bool:
        """Whether one of the inodes may be a directory above a deletion in the write-back log. The
        trash records the names and permissions that those directories have when the deletion
        arrives, so it must arrive before another client changes them."""
        return self._reintegrator.has_deletions() and any(
            known is None or known.attributes.kind is Kind.DIRECTORY
            for known in map(self._attributes.peek, inodes)
        )

    async def _return_leases(
        self, files: list[File], inodes: list[int], forgotten: Awaitable[None] | None
    ) -> None:
        await self._send_changes()
        for file in files:
            await file.data.wait_reads()
            file.data.stop_fetching()
            await self._open_files.announce([file.inode])
            if file.inode in self._leases.unanswered:
                try:
                    await self._writer.write_back(file)
                except TideError as error:
                    log.warning("inode %d, which is recalled: %s", file.inode, error)
            self._leases.unanswered.discard(file.inode)
        cached_meanwhile = self._invalidate_kernel(inodes)
        for one in (forgotten, cached_meanwhile):
            if one is not None:
                await one

    async def _send_changes(self) -> None:
        """Send the write-back log. While the servers cannot accept it, as when a metaserver's disk
        is full, the recall is not answered: other clients would otherwise miss the changes."""
        connection, logged = self._attributes.connection, ""
        while connection == self._attributes.connection:
            try:
                await self._reintegrator.flush()
            except TideError as error:
                if logged != str(error):
                    logged = str(error)
                    log.warning("a recall waits for changes that cannot be sent yet: %s", error)
                await trio.sleep(WRITE_BACK_MS / 1000)
            else:
                return

    def downgrade(self, locked: Iterable[int]) -> list[int]:
        """Downgrade all write leases except those of inodes that are open, ``locked`` or have
        unsent changes. Returns those inodes."""
        kept = {*self._files.in_use(), *self._reintegrator.held(), *locked}
        self._attributes.downgrade(kept)
        return sorted(kept)

    def keep(self, locked: Iterable[int]) -> list[int]:
        """End the leases before the session is resumed on a new connection, after which other
        clients may be granted leases. Returns the inodes whose write leases are reclaimed: those in
        ``locked``, and those with changes that must not be seen in part, even if their recall is
        still unanswered."""
        written = [
            file.inode
            for file in self._files.modified()
            if self._attributes.owned(file.inode) or file.inode in self._leases.unanswered
        ]
        self._kept = list(dict.fromkeys([*written, *self._reintegrator.held(), *locked]))
        self._keep_only(self._kept)
        return self._kept

    def _keep_only(self, inodes: Iterable[int]) -> None:
        self._attributes.recall_all(inodes)
        self._kernel.invalidate_all(self._files.all_open())

    def recall_all(self, *, resumed: bool) -> None:
        """End all leases on a new connection or session, except those reclaimed when the session
        was ``resumed``. (The metaservers know which files are open, except for files opened
        meanwhile.)"""
        if not resumed:
            self._reintegrator.end_exclusivity()
        self._keep_only(self._kept if resumed else ())
        self._kept = []
        if not resumed:
            self._leases.unanswered.clear()
        unannounced = self._open_files.unannounced
        if unannounced:
            self._nursery.start_soon(self._open_files.announce, list(unannounced))
        self._leases.confirm_in(self._nursery)
