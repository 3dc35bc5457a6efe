"""Mutations in which mounts lose data without reporting it: see ``catalog.py``."""

from functools import partial
from typing import Any

from tidefs.client.file_io.file import File
from tidefs.client.modlog.decisions import DecisionFacts, Drop, Send, Write
from tidefs.client.modlog.flusher import Flusher
from tidefs.client.modlog.log import Record
from tidefs.client.modlog.replay import Replay
from tidefs.client.modlog.rule import Rule
from tidefs.client.modlog.transmission import Transmission
from tidefs.client.salvage.store import SalvageStore
from tidefs.client.servers.maybe_awaitable import MaybeAwaitable
from tidefs.client.vfs.append import Appender
from tidefs.client.vfs.directories import Directories
from tidefs.client.vfs.files import FileOperations
from tidefs.client.vfs.open_files import OpenFiles
from tidefs.fs.errors import TideError
from tidefs.fs.messages.meta import Open, SetAttributes
from tidefs.metaserver.sessions.coherence import AppendHolders
from tidefs.metaserver.state.tables.write_back_logs import WriteBackLogs

from ..harness import client_host, nemesis_outages
from ..workloads import mail, movers
from .fault_scripts import expiring_before_the_sync
from .locks import APPENDING, TWO
from .mutation import WITHOUT_RIVALS, Mutation, Patched, all_of, constants, nothing, patching


def _discards_idle_logs(end: Any) -> Any:
    """Discard each log that was unused for a second when any session ends, even if its own session
    lives. A mount then meets a forgotten log without an outage of a day."""

    def discarding(self: WriteBackLogs, session: int, time_ns: int, *, expired: bool) -> None:
        end(self, session, time_ns, expired=expired)
        for summary in list(self._summaries):
            if time_ns - summary.used_ns > 10**9:
                self.drop(summary.number)

    return discarding


def _gives_up(_tell_anew: Any) -> Any:
    async def give_up(self: Flusher, error: TideError) -> None:
        self._mispredicted(self._log.touched(), None)
        while batch := self._log.next_batch():
            self._log.done(batch)
        self._sender.abandon()

    return give_up


def _waits_only_at_the_end(wait_saved: Any) -> Any:
    async def wait(self: Transmission, replay: Replay) -> None:
        if not self._log.count:
            await wait_saved(self, replay)

    return wait


def _loses_the_rest(dropped: Any) -> Any:
    def lose(self: Rule, record: Record, error: TideError | None) -> Any:
        if error is not None:
            self._log.give_up(error)
        return dropped(self, record, error)

    return lose


def _saves_no_data(add: Any) -> Any:
    return lambda self, tasks, change: add(self, tasks, change._replace(pieces=()))


def _leaves_copies_empty(change_contents: Any) -> Any:
    def change(self: Rule, record: Record, facts: DecisionFacts) -> Any:
        decision = change_contents(self, record, facts)
        return Drop() if isinstance(decision, Send | Write) else decision

    return change


def _closes_under_locks(flush: Any) -> Any:
    """Do not report earlier losses at close if the process holds a lock."""

    def close(self: FileOperations, handle: int, owner: int | None = None, **named: Any) -> Any:
        file, locks = self._open_files.usable(handle).file, self._file_locks
        holders = locks.at_close(file, owner)
        return locks.unlock_all(file, holders) if holders else flush(self, handle, owner, **named)

    return close


def _syncs_what_it_can(_fsyncdir: Any) -> Any:
    def sync(self: Directories, handle: int) -> MaybeAwaitable[None]:
        return self._sync(self._open.get(handle).inode)

    return sync


def _opens_for_a_turn(obtain: Any) -> Any:
    async def obtain_and_open(self: Appender, file: File, *arguments: Any) -> None:
        await obtain(self, file, *arguments)
        if self.has_append_lock(file):
            self._files.opened(file)

    return obtain_and_open


def _closes_after_a_turn(give_back: Any) -> Any:
    async def give_back_and_close(self: Appender, file: File) -> None:
        had_turn = self.has_append_lock(file)
        await give_back(self, file)
        if had_turn and not self.has_append_lock(file):
            self._files.released(file)

    return give_back_and_close


def _says_only_that_it_is_open(_announce: Any) -> Any:
    async def announce(self: OpenFiles, inode: int) -> None:
        self.unannounced.discard(inode)
        await self._meta.start_exchange(Open(inode, 0))

    return announce


def _truncates_at_once(_set_in_order: Any) -> Any:
    async def set_at_once(self: Appender, file: File, request: SetAttributes) -> Any:
        return await self._writer.set_attributes(file, request)

    return set_at_once


# --- the runs that reveal each mutation --------------------------------------------------------

MAIL = {**TWO, "mailers": 4, "steps": 20, "think_max_s": 0.3}
IDLE = {**MAIL, "mode": "strict", "clients": 1, "mailers": 1, "passersby": 2, "think_max_s": 5.0}
MOVING = {**TWO, "mode": "strict", "movers": 2, "steps": 25, "think_max_s": 1.0} | {
    "faults": ("outage",),
    "pause_max_s": 4.0,
}


def _contested(doing: str, intrusion: str) -> Patched:
    """Movers with one kind of step, whose clients have slow disks."""
    return all_of(
        constants(nemesis_outages, PACKETS_MAX=10_000, RELAPSES_IN=0),
        constants(movers, DOINGS=(doing,), INTRUSIONS=(intrusion,), FIRST_FILES=20, HELPED_IN=1),
        patching(client_host, "CrashDisk", lambda disk: partial(disk, latency_s=0.1)),
    )


BROKEN_SILENCE: dict[str, Mutation] = {
    "removes-after-a-loss": Mutation(
        patched=patching(Transmission, "wait_saved", _waits_only_at_the_end),
        options=MOVING,
        set_up=_contested("move_locked", "lock"),
    ),
    "loses-unrelated-changes": Mutation(
        patched=patching(Rule, "dropped", _loses_the_rest),
        options=MOVING,
        set_up=_contested("move_locked", "lock"),
    ),
    "salvages-no-data": Mutation(
        patched=patching(SalvageStore, "add", _saves_no_data),
        options=MOVING,
        set_up=_contested("move_locked", "lock"),
    ),
    "leaves-copies-empty": Mutation(
        patched=patching(Rule, "_change_contents", _leaves_copies_empty),
        options=MOVING,
        set_up=_contested("overwrite", "write"),
    ),
    "removes-unseen-versions": Mutation(
        patched=patching(Rule, "_conflicts", nothing),
        options=MOVING,
        set_up=_contested("move", "write"),
    ),
    "forgets-who-was-idle": Mutation(
        patched=patching(Flusher, "_move_to_new_log", _gives_up),
        set_up=patching(WriteBackLogs, "end", _discards_idle_logs),
        options={**IDLE, "faults": ()},
    ),
    "closes-under-locks-without-a-word": Mutation(
        patched=patching(FileOperations, "flush", _closes_under_locks),
        # Few steps, or a mailbox is replaced between the last quota and the final check.
        options={**MAIL, "mode": "nfs", "volumes": True, "mailers": 6, "steps": 12}
        | {"think_max_s": 0.1},
    ),
    "syncs-folders-without-a-word": Mutation(
        patched=patching(Directories, "fsyncdir", _syncs_what_it_can),
        options={**MAIL, "mode": "strict", "mailers": 2, "think_max_s": 5.0, "steps": 7},
        set_up=all_of(
            WITHOUT_RIVALS,
            constants(mail, DOINGS=("take_numbers",)),
            patching(mail.Mailer, "_wait", expiring_before_the_sync),
        ),
    ),
    "counts-turns-as-openings": Mutation(
        patched=all_of(
            patching(Appender, "_acquire_lock", _opens_for_a_turn),
            patching(Appender, "_commit_and_release", _closes_after_a_turn),
            patching(OpenFiles, "_announce", _says_only_that_it_is_open),
        ),
        options={**MAIL, "mode": "strict", "think_max_s": 1.0},
    ),
    "truncates-without-turn": Mutation(
        patched=all_of(
            patching(Appender, "set_attributes", _truncates_at_once),
            patching(AppendHolders, "excludes", nothing),
        ),
        options={**APPENDING, "mode": "nfs", "logs_emptied": True, "steps": 4}
        | {"clients": 3, "appenders": 3, "think_max_s": 0.01},
    ),
}
