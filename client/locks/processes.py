"""The processes that hold locks or have lost them, and the inodes that they are changing. Pure.

A lock often protects other files than the locked one, such as the journal of a database. So every
change of a process that holds a lock is *bound* to the session of the lock, and is never applied in
a later session. `client/fuse/fencing.py` reports the calls of these processes.
"""

from collections import Counter
from collections.abc import Callable, Container, Iterable
from typing import NamedTuple

from ...fs.messages.locks import LockKind
from ..takeover_record import LocksRecord, ProcessRecord
from .table import Holder, holder_of

CheckUse = Callable[[Callable[[], set[int]], int, bytes | None], None]
"""Raises TideError if a process must not use this file (None), or this name in this directory. The
function finds the files that the process has locked, which can be slow."""


class Acquired(NamedTuple):
    """Locks that a process has acquired through one open file."""

    holder: Holder
    handle: int
    pid: int


class Process:
    """``files``: the open files that the process has changed while it held a lock. ``calls``: its
    changing calls in progress, each as the function that fails the call, with the inode."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.held: set[Acquired] = set()
        self.lost: set[Acquired] = set()
        self.files: set[int] = set()
        self.calls: dict[Callable[[], None], int] = {}


class LockingProcesses:
    """The table of one vfs. It is empty while no lock is held or lost."""

    def __init__(
        self,
        is_open: Callable[[int], bool],
        discard: Callable[[int], None],
        check_use: CheckUse | None,
    ) -> None:
        """``is_open``: whether an inode is open as a file. ``discard`` drops the uncommitted data
        of an inode, and reports the loss. ``check_use``: None except in mode ``coda``."""
        self.by_pid: dict[int, Process] = {}
        self.bound: Counter[int] = Counter()
        """The inodes whose changes are now bound to the session."""
        self._listeners: list[Callable[[], None]] = []
        self.discard = discard
        self.check_use = check_use
        self._is_open = is_open
        self._held: dict[int, set[Acquired]] = {}

    def listen(self, changed: Callable[[], None]) -> None:
        """Call ``changed`` whenever the locks of a process have changed."""
        self._listeners.append(changed)

    # --- locks

    def acquired(self, lock: Acquired) -> None:
        process = self._process(lock.pid)
        if lock not in process.held:
            process.held.add(lock)
            self._held.setdefault(lock.holder.inode, set()).add(lock)
            for changed in self._listeners:
                changed()

    def unlocked(self, inode: int, holds: Callable[[Holder], bool]) -> None:
        """Remove the locks on a file that have ended."""
        for lock in self._held.pop(inode, ()):
            if holds(lock.holder):
                self._held.setdefault(inode, set()).add(lock)
            else:
                self.by_pid[lock.pid].held.remove(lock)
                self._changed(self.by_pid[lock.pid])

    def lose(self, inodes: Iterable[int], open_handles: Container[int]) -> None:
        """Fence the holders of locks on these files: fail their calls, and drop their data."""
        for lock in sorted(lock for inode in inodes for lock in self._held.pop(inode, ())):
            process = self.by_pid[lock.pid]
            process.held.remove(lock)
            if lock.handle in open_handles:
                process.lost.add(lock)
            for inode in sorted({*process.files, *process.calls.values()}):
                self.discard(inode)
            for fail in list(process.calls):
                fail()
            self._changed(process)

    def closed(self, handle: int, owner: int | None) -> None:
        """End the fence for the locks that a close(2) by ``owner`` would have released. None: the
        last close of the open file."""
        for process in [one for one in self.by_pid.values() if one.lost]:
            process.lost -= {
                lock
                for lock in process.lost
                if lock.handle == handle and owner in (None, lock.holder.owner)
            }
            self._changed(process)

    def _process(self, pid: int) -> Process:
        return self.by_pid.get(pid) or self.by_pid.setdefault(pid, Process(pid))

    def _changed(self, process: Process) -> None:
        if not process.held:
            while process.files:
                self._unbind(process.files.pop())
            if not process.lost:
                del self.by_pid[process.pid]
        for changed in self._listeners:
            changed()

    # --- changes

    def begin_call(self, process: Process, inode: int, fail: Callable[[], None]) -> None:
        process.calls[fail] = inode
        self.bound[inode] += 1

    def end_call(self, process: Process, fail: Callable[[], None]) -> None:
        inode = process.calls.pop(fail)
        if process.held and inode not in process.files and self._is_open(inode):
            process.files.add(inode)
        else:
            self._unbind(inode)
        if process.lost and not process.held:  # a failed call runs until it would have to wait
            self.discard(inode)

    def changed_under(self, holder: Holder) -> list[int]:
        """The open files that were changed by the processes with the locks of ``holder``."""
        pids = {lock.pid for lock in self._held.get(holder.inode, ()) if lock.holder == holder}
        return sorted({inode for pid in pids for inode in self.by_pid[pid].files})

    def file_closed(self, inode: int) -> None:
        """Record that a file is not open any more. Its data is committed, or in the write-back
        log."""
        for process in self.by_pid.values():
            if inode in process.files:
                process.files.remove(inode)
                self._unbind(inode)

    def _unbind(self, inode: int) -> None:
        self.bound[inode] -= 1
        if not self.bound[inode]:
            del self.bound[inode]

    # --- takeover

    def export(self) -> list[ProcessRecord]:
        return [
            ProcessRecord(pid, [(*lock.holder, lock.handle) for lock in one.lost], [*one.files])
            for pid, one in self.by_pid.items()
        ]

    def inherit(self, locks: LocksRecord, records: list[ProcessRecord]) -> None:
        """Adopt the table of a predecessor."""
        pids = dict(zip(map(holder_of, locks.known), locks.pids, strict=True))
        for held in locks.held:
            for handle in held.handles:
                self.acquired(Acquired(holder_of(held), handle, pids[holder_of(held)]))
        for record in records:
            process = self._process(record.pid)
            for inode, kind, owner, handle in record.lost:
                process.lost.add(Acquired(Holder(inode, LockKind(kind), owner), handle, record.pid))
            process.files.update(record.files)
            self.bound.update(record.files)
            self._changed(process)
