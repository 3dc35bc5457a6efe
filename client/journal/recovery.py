"""Sends the journals that earlier mounts of a cluster have left.

Each gets a client of its own, whose write-back log takes the changes that the servers lack. The
replay rule (`client/modlog/rule.py`) then treats them like changes after an outage. If this process
ends too, the next one continues at the position that the servers report.
"""

import logging
from collections.abc import Callable, Collection, Container, Iterable
from contextlib import AbstractAsyncContextManager, suppress
from typing import NamedTuple, Protocol

import trio

from ...fs.attributes import Attributes, Kind, was_rewritten
from ...fs.concurrent_calls import each
from ...fs.errors import Code, TideError
from ...fs.limits import LOCK_END
from ...fs.messages.locks import LockKind, SetLock
from ...fs.messages.meta import GetAttributes
from ...fs.messages.modlog import JournalResumed, ResumeJournal
from ...fs.messages.names import GetNames
from ..cache.dentries import Places
from ..modlog.log import Record
from ..salvage.changes import LostChange
from ..salvage.store import EntrySource
from ..servers.interface import MetaServers
from ..vfs.core import Core
from .directory import JournalFiles
from .reader import UNSAVED, JournalContents, drop_stored_data, load

log = logging.getLogger(__name__)

RETRY_S = 5
QUERIES_AT_ONCE = 32
UNKNOWN = (
    "the servers cannot tell whether they have it, because the cluster was restored or the journal"
    " is more than a year old"
)
LOCK_TAKEN = "it was made under a lock, and another client has used the locked files since"
DAMAGED = "its journal has an incomplete or damaged entry: check the last changes of that mount"
_LASTING = frozenset({Code.ACCESS_DENIED, Code.NOT_SUPPORTED, Code.NO_SPACE, Code.READ_ONLY})
"""The errors after which a journal is left for a later mount."""

OpenCore = Callable[[EntrySource], AbstractAsyncContextManager[Core]]
"""Opens a client with leases and without write-back, whose salvage store knows these entries."""


class OfflineFacts(Protocol):
    """What a ``coda`` cache knows about the journals in its directory."""

    def position(self, journal: int) -> int:
        """The changes before this position are sent, or in the offline log."""

    def to_remote(self, inode: int) -> int: ...

    async def show(self, inodes: Iterable[int]) -> None:
        """Update the cache after a replay has changed these inodes on the servers."""


class KnownEntries(NamedTuple):
    """Implements ``EntrySource``."""

    known: Places

    def places(self) -> Places:
        return self.known


class JournalRecovery:
    """Sends some locked journals, the oldest first."""

    def __init__(
        self,
        journals: list[JournalFiles],
        open_core: OpenCore,
        offline: OfflineFacts | None,
        locked: Container[int],
    ) -> None:
        """``locked``: the files whose locks this mount has inherited in a takeover."""
        self.done = trio.Event()
        self.pending = journals
        self.obstacle = ""
        """The last error of the first ``pending`` journal."""
        self.failures: dict[int, str] = {}
        """By id, why journals are left for another mount."""
        self._locked = locked
        self._open_core = open_core
        self._offline = offline

    async def run(self) -> None:
        """Return when each journal is sent, or is left for another mount."""
        pending = self.pending
        try:
            with suppress(TideError):
                begun = {files: (await load(files)).start for files in pending}
                pending.sort(key=lambda files: ((start := begun[files]) and start.time_ns) or 0)
            while pending:
                try:
                    await self._send(pending[0])
                except TideError as error:
                    if self.obstacle != str(error):
                        log.warning("the journal of an earlier mount is not sent: %s", error)
                    self.obstacle = str(error)
                    if error.code not in _LASTING:
                        await trio.sleep(RETRY_S)
                        continue
                    self.failures[pending[0].id] = self.obstacle
                self.obstacle = ""
                pending.pop(0).unlock()
            self.done.set()
        finally:
            for files in pending:
                files.unlock()

    async def _send(self, files: JournalFiles) -> None:
        contents = await load(files)
        if (offline := self._offline) is not None:
            contents.sent = max(contents.sent, offline.position(files.id))
            contents.renumber({inode: offline.to_remote(inode) for inode in contents.seen})
        entries = KnownEntries(contents.places())
        async with self._open_core(entries) as core:
            await _wait_for_tails(core.meta, contents)
            resumed = await _resume(core.meta, files.id)
            records = contents.unsent(0 if resumed is None else resumed.progress.position)
            unsaved = contents.unsaved()
            if resumed is not None:
                changes = [*unsaved, *records]
                old = contents.seen.keys() - {record.created_inode for record in changes}
                names = await names_of(core.meta, old if changes else ())
                entries.known.update(names | entries.known)
            for record in unsaved:
                core.salvage.add(record.for_salvage(TideError(Code.DEVICE_ERROR, UNSAVED)))
            await core.salvage.wait_saved()
            if resumed is None:
                for record in records:
                    core.salvage.add(record.for_salvage(TideError(Code.DEVICE_ERROR, UNKNOWN)))
            else:
                is_exact = bool(contents.start and contents.start.page_cache == files.page_cache)
                is_exact &= not contents.is_damaged
                drop_stored_data(records, resumed.progress, is_exact=is_exact)
                await _check_locks(core.meta, contents, records, self._locked)
                core.write_back_users.inherited = contents.seen, entries.known
                core.write_back.resume_journal(resumed, records)
                await core.write_back.flush()
            if contents.is_damaged:
                cause = TideError(Code.DEVICE_ERROR, DAMAGED)
                core.salvage.add(LostChange(0, "earlier mount", cause))
            await core.salvage.wait_saved()
            if core.salvage.lacks_changes:
                raise TideError(Code.NO_SPACE, "lost changes cannot be saved on the local disk")
            await files.remove_durably()
            with suppress(TideError):  # the servers then forget the log after a year
                await core.write_back.end_journal()
        if offline is not None:
            await offline.show(contents.seen)
        if records:
            log.info("replayed %d changes from the journal of an earlier mount", len(records))


async def _resume(meta: MetaServers, journal: int) -> JournalResumed | None:
    try:
        return await meta.call(ResumeJournal(journal))
    except TideError as error:
        if error.code is not Code.NO_ENTRY:
            raise
        return None


async def attributes_of(meta: MetaServers, inodes: Collection[int]) -> dict[int, Attributes]:
    """The attributes of those inodes that exist, and that this machine may see."""
    found: dict[int, Attributes] = {}

    async def ask(inode: int) -> None:
        try:
            found[inode] = (await meta.call(GetAttributes(inode))).attributes
        except TideError as error:
            if error.retryable or error.code is Code.SESSION_EXPIRED or error.data.is_soft_timeout:
                raise

    await each(ask, sorted(inodes), QUERIES_AT_ONCE, cancels=False)
    return found


async def _wait_for_tails(meta: MetaServers, contents: JournalContents) -> None:
    """The leader recovers the tail of a file before it tells its attributes."""
    records = [record for at, record in contents.records.items() if at >= contents.sent]
    new = {record.created_inode for record in records}
    await attributes_of(meta, {one.result.inode for one in records if one.request is None} - new)


async def names_of(meta: MetaServers, inodes: Iterable[int]) -> Places:
    """The entries of inodes that the changes name only by number, for conflict copies and for
    the paths in the record."""
    wanted = sorted(inodes)
    places: Places = {}
    while wanted:
        try:
            names = await meta.call(GetNames(wanted))
        except TideError as error:
            log.info("the paths of some changes are unknown: %s", error)
            break
        places.update((name.inode, (name.directory, name.name)) for name in names.found)
        del wanted[: max(1, names.done)]
    return places


async def _check_locks(
    meta: MetaServers,
    contents: JournalContents,
    records: list[Record],
    inherited: Container[int],
) -> None:
    """Mark the changes under a lock as lost, unless the lock can be taken again and nobody has
    changed the files that it protects. They would otherwise mix with another transaction. The locks
    end with the session."""
    expected: dict[int, Attributes] = {}
    protected: dict[int, set[int]] = {}
    for record in records:
        files = [before for before in record.subjects if before.kind is Kind.FILE]
        for before in files:
            expected.setdefault(before.inode, before)
        for locked in contents.locked.get(record.position, ()):
            protected.setdefault(locked, {locked}).update(before.inode for before in files)
    new = {record.created_inode for record in records}
    expected = {at: known for at, (known, _) in contents.seen.items() if known.links} | expected
    causes: dict[int, TideError] = {}
    for locked, inodes in sorted(protected.items()):
        is_free = locked not in expected or locked in inherited or await _try_lock(meta, locked)
        checked = (inodes & expected.keys()) - new
        now = await attributes_of(meta, checked)
        if not is_free or any(_is_changed(expected[at], now.get(at)) for at in checked):
            causes[locked] = TideError(Code.FENCED, LOCK_TAKEN)
    for record in records:
        locks = contents.locked.get(record.position, ())
        if record.loss is not None:  # the later changes under its locks may rely on it
            causes.update(dict.fromkeys(locks, record.loss))
        elif not record.restricts:
            record.loss = next((causes[locked] for locked in locks if locked in causes), None)


def _is_changed(expected: Attributes, now: Attributes | None) -> bool:
    return now is None or (now.kind is Kind.FILE and was_rewritten(expected, now))


async def _try_lock(meta: MetaServers, inode: int) -> bool:
    """The journal does not say which locks its mount had, so this takes both kinds."""
    for kind in (LockKind.RANGE, LockKind.WHOLE):
        try:
            await meta.call(SetLock(inode, kind, 1, True, 0, LOCK_END, False, 0))
        except TideError as error:
            if error.code in (Code.WOULD_BLOCK, Code.STALE_HANDLE):
                return False
            if error.code not in (Code.ACCESS_DENIED, Code.NOT_PERMITTED):  # it was a shared lock
                raise
    return True
