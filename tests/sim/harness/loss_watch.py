"""Instruments the mounts for ``expiries.py``: their losses, and the locks of their processes."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any
from unittest import mock

import trio
from tidefs.client.locks.processes import Acquired, LockingProcesses, Process
from tidefs.client.modlog.log import Record, WriteBackLog
from tidefs.client.modlog.rule import Rule
from tidefs.client.salvage.changes import LostChange, Outcome, Salvage
from tidefs.client.salvage.store import SalvageStore
from tidefs.client.vfs.core import Core, Environment
from tidefs.fs.errors import Code, TideError

from .checkers.expiries import Expiries, Loss, Subject
from .determinism import HOST


class _Watch:
    """The facts of one run from which its losses are described."""

    def __init__(self, expiries: Expiries) -> None:
        self.locked: defaultdict[object, set[int]] = defaultdict(set)
        """By process, the files that it has locked."""
        self.decided: dict[str, Record] = {}
        """By host, the last change that needed a decision."""
        self.dropped: Record | None = None
        """The change that is being reported."""
        self._expiries = expiries

    def reported(self, host: str, change: LostChange) -> Loss:
        is_notice = change.outcome not in (Outcome.LOST, Outcome.WAITING)
        record, self.dropped = self.decided[host] if is_notice else self.dropped, None
        subjects: set[Subject] = {change.inode}
        directories: set[int] = set()
        locks = set(self._expiries.locks_over[host, change.inode])
        if record is not None:
            subjects.update(one.inode for one in (record.result, *record.subjects))
            subjects.update(filter(None, (record.source, record.target)))
            if change.outcome is Outcome.COPIED and record.target is not None:
                # After several saves, the changed file is not the one that the last replaces.
                subjects.update(self._expiries.inodes_under(record.target))
            directories.update(one.inode for one in record.directories)
            locks.update(*(self.locked[owner] for owner in record.owners))
        facts = map(frozenset, (subjects, directories, locks, self._expiries.paths_of(subjects)))
        loss = Loss(trio.current_time(), change, *facts)
        self._expiries.losses[host].append(loss)
        return loss


async def _note_saved(salvage: Salvage, loss: Loss) -> None:
    unsaved = salvage.unsaved_writes
    await salvage.wait_saved()
    if salvage.unsaved_writes == unsaved:
        loss.saved_s = trio.current_time()


@contextmanager
def losses_noted(expiries: Expiries) -> Iterator[None]:
    """Within this context, record what each mount gives to salvage."""
    watch = _Watch(expiries)
    begin, for_salvage, decide = Core.__init__, Record.for_salvage, Rule.decide
    log, acquired = WriteBackLog.add, LockingProcesses.acquired
    begin_call, add_container = LockingProcesses.begin_call, SalvageStore.add_container

    def seen_begin(self: Core, environment: Environment, *more: Any) -> None:
        salvage, add = environment.salvage, environment.salvage.add

        def seen_add(change: LostChange) -> None:
            if change.outcome is Outcome.CONTESTED:  # all was applied, so this excuses nothing
                add(change)
                return
            loss = watch.reported(environment.host, change)
            add(change)
            with suppress(RuntimeError):  # the mount has ended
                environment.nursery.start_soon(_note_saved, salvage, loss)

        salvage.add = seen_add
        begin(self, environment, *more)

    def seen_container(self: SalvageStore, tasks: trio.Nursery, inode: int, *more: Any) -> None:
        """The working copy of a file is quarantined. That of a lock's holder is a loss."""
        if expiries.locks_over[HOST.get(), inode]:
            watch.reported(HOST.get(), LostChange(inode, "write", TideError(Code.FENCED)))
        add_container(self, tasks, inode, *more)

    def seen_for_salvage(self: Record, cause: TideError) -> LostChange:
        watch.dropped = self
        return for_salvage(self, cause)

    def seen_decide(self: Rule, record: Record, *more: Any) -> Any:
        watch.decided[HOST.get()] = record
        return decide(self, record, *more)

    def seen_log(self: WriteBackLog, record: Record) -> None:
        if record.target is not None:
            expiries.named(record.result.inode, record.target)
        log(self, record)

    def seen_acquired(self: LockingProcesses, lock: Acquired) -> None:
        acquired(self, lock)
        watch.locked[self.by_pid[lock.pid]].add(lock.holder.inode)
        expiries.locks_over[HOST.get(), lock.holder.inode].add(lock.holder.inode)

    def seen_call(self: LockingProcesses, process: Process, inode: int, *more: Any) -> None:
        expiries.locks_over[HOST.get(), inode] |= watch.locked[process]
        begin_call(self, process, inode, *more)

    with (
        mock.patch.object(Core, "__init__", seen_begin),
        mock.patch.object(SalvageStore, "add_container", seen_container),
        mock.patch.object(Record, "for_salvage", seen_for_salvage),
        mock.patch.object(Rule, "decide", seen_decide),
        mock.patch.object(WriteBackLog, "add", seen_log),
        mock.patch.multiple(LockingProcesses, acquired=seen_acquired, begin_call=seen_call),
    ):
        yield
