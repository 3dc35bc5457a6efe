"""One mount of the workload: makes calls as a user, and follows each change to the servers."""

import errno
import os
import random
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from math import inf
from pathlib import Path

from ......client.coda.disconnected.connectivity import Order
from ......fs.limits import INLINE_MAX_BYTES
from ......fs.messages.mount import FlushLog
from .....machine.user_ids import acting_as
from ....testbed.time_source import now_s
from ...checkers import excused
from ...checkers.call_errors import NO_ERRORS
from ...checkers.delivery import Delivery, faults_near
from ...model import ViolationError, WorkloadStep
from ...worker import ConnectedPeriods, Worker
from .. import file_calls
from . import control

LABEL_BYTES_MAX = 60


def content_of(label: str, size: int) -> bytes:
    """Unique data that begins with its label."""
    return (f"{label}\n".encode() + random.Random(label).randbytes(size))[:size]


def label_of(content: bytes | None) -> str:
    """Describe the data of ``content_of``; None stands for a missing file."""
    if content is None:
        return "no such file"
    label = content[:LABEL_BYTES_MAX].partition(b"\n")[0].decode(errors="replace")
    is_intact = bool(content) and content == content_of(label, len(content))
    return f"{label if is_intact else 'other data'} ({len(content)} bytes)"


def any_size(rng: random.Random) -> int:
    """Mostly the size of an inline file."""
    return rng.randint(100, 2_000) + INLINE_MAX_BYTES * (rng.randrange(4) == 0)


class OpenDirectory:
    """Calls relative to an open directory. Other users may be unable to reach the mount point."""

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self.has_changed = False

    def read(self, name: str) -> bytes:
        """Return the contents of a file."""
        with open(os.open(name, os.O_RDONLY, dir_fd=self.descriptor), "rb", buffering=0) as file:
            return file.readall()

    def write(
        self, name: str, content: bytes, mode: int | None = None, *, syncs: bool = True
    ) -> None:
        """Create a file with ``mode``; without it, overwrite a file in place."""
        flags = os.O_WRONLY | (0 if mode is None else os.O_CREAT | os.O_EXCL)
        descriptor = os.open(name, flags, mode or 0, dir_fd=self.descriptor)
        self.has_changed = True
        try:
            file_calls.write_all(descriptor, content, None)
            if mode is None:
                os.ftruncate(descriptor, len(content))
            if syncs:
                os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def mkdir(self, name: str, mode: int) -> None:
        """Create a directory."""
        os.mkdir(name, mode, dir_fd=self.descriptor)
        self.has_changed = True

    def rename(self, old: str | Path, new: str) -> None:
        """Rename a file. An absolute ``old`` is outside the directory."""
        os.rename(old, new, src_dir_fd=self.descriptor, dst_dir_fd=self.descriptor)
        self.has_changed = True

    def unlink(self, name: str) -> None:
        """Remove a file."""
        os.unlink(name, dir_fd=self.descriptor)
        self.has_changed = True


class MixedActor:
    """A worker, and the state of its connection.

    ``is_offline``: the workload has disconnected the mount. ``cached_s``: when the mount last
    validated its cache of the shared files. ``paused``: why its offline log was paused at the last
    ``poll``.
    """

    def __init__(self, worker: Worker, *, is_laptop: bool) -> None:
        self.worker = worker
        self.name = worker.mount.name
        self.rng = worker.rng
        self.is_laptop = is_laptop
        self.is_offline = False
        self.cached_s = -inf
        self.paused = ""
        self.deliveries: list[Delivery] = []
        self._underway: list[Delivery] = []
        self.can_work_offline = worker.mount.mode == control.OFFLINE_MODE

    @property
    def has_sent_all(self) -> bool:
        """Whether all changes are known to have reached the servers."""
        return not self._underway

    @contextmanager
    def calls(
        self,
        what: str,
        directory: Path,
        user: int | None = None,
        expected: Collection[int] = (),
        syncs_since_s: float = inf,
    ) -> Iterator[OpenDirectory]:
        """As ``operation``. The laptop also expects ENONET."""
        errors = [*expected, *[errno.ENONET] * self.is_laptop]
        try:
            with self.operation(what, directory, user, errors, syncs_since_s) as opened:
                yield opened
        except OSError as error:
            if error.errno == errno.ENONET:
                self._check_disconnection(self.worker.recent[-1], self._relative(directory))
            raise

    @contextmanager
    def operation(
        self,
        what: str,
        directory: Path,
        user: int | None,
        expected: Collection[int],
        syncs_since_s: float,
    ) -> Iterator[OpenDirectory]:
        """One operation of the worker in ``directory``, which is relative to the workload's."""
        file = self._relative(directory)
        with (
            self.worker.operation(what, expected, file=file, syncs_since_s=syncs_since_s),
            file_calls.opened(self.worker.directory / directory, os.O_DIRECTORY) as descriptor,
            acting_as(user),
        ):
            yield OpenDirectory(descriptor)

    def _relative(self, directory: Path) -> str:
        return os.path.relpath(self.worker.directory / directory, self.worker.directory)

    def _check_disconnection(self, step: WorkloadStep, file: str) -> None:
        """ENONET needs a mount that was not connected, or a fault."""
        scope = step.scope(file)
        period = (scope.began_s, scope.ended_s)
        connection = ConnectedPeriods(self.worker)
        if not (self.is_offline or faults_near(self.worker.log.faults(), *period)):
            connection.probe()
            if connection.was_connected(*period):
                detail = f"{step.what} failed with ENONET while {self.name} was connected"
                raise ViolationError(NO_ERRORS, detail, self.worker.recent, [file])
        self.worker.ledger.use(excused.NOT_CACHED, scope)

    def plan(self, what: str, size: int = 0) -> Delivery:
        """Return the record of a change that ``change`` is about to make."""
        step = WorkloadStep(self.name, what + " while offline" * self.is_offline, now_s())
        delivery = Delivery(step, inf if self.is_offline else step.began_s, size)
        self.deliveries.append(delivery)
        self._underway.append(delivery)
        return delivery

    @contextmanager
    def change(
        self,
        delivery: Delivery,
        directory: Path,
        user: int | None = None,
        expected: Collection[int] = (),
        since_s: float = inf,
    ) -> Iterator[OpenDirectory]:
        """As ``calls``, and sync the directory afterwards. ``since_s``: when the reads began on
        which the change depends."""
        opened: OpenDirectory | None = None
        delivery.directory = self._relative(directory)
        try:
            with self.calls(delivery.step.what, directory, user, expected, now_s()) as opened:
                delivery.step = self.worker.recent[-1]
                yield opened
                os.fsync(opened.descriptor)
        except OSError:
            delivery.is_void = opened is None or not opened.has_changed
            raise
        delivery.is_complete = True
        delivery.is_direct = self.poll(min(since_s, delivery.step.began_s))

    def poll(self, since_s: float) -> bool:
        """Note which changes have arrived. Return whether the mount has been connected since the
        given time. The caller has synced all complete changes."""
        if self.is_offline:
            return False
        is_direct = has_sent_all = True
        if self.can_work_offline:
            with self.worker.operation("query the connection") as step:
                status = control.ask(self.worker.mount, FlushLog())
                step.result = f"{status.state}, {status.changes} changes to send"
            self.paused = status.paused
            is_direct = control.was_connected_for(status, now_s() - since_s)
            has_sent_all = control.has_sent_all(status)
        if has_sent_all:
            self.note_arrival()
        return is_direct

    def note_arrival(self) -> None:
        """Record that the servers have processed all changes."""
        for delivery in self._underway:
            delivery.arrived_s = now_s()
        self._underway.clear()

    def disconnect(self) -> None:
        """Take the laptop offline. Changes that are still underway can arrive at any time."""
        with self.worker.operation("disconnect"):
            control.order(self.worker.mount, Order.DISCONNECT)
        self.is_offline = True

    def reconnect(self) -> None:
        """Let the laptop reintegrate."""
        self.is_offline = False
        for delivery in self._underway:
            delivery.leaves_s = min(delivery.leaves_s, now_s())
        with self.worker.operation("reconnect"):
            control.order(self.worker.mount, Order.NONE)

    def note_restart(self) -> None:
        """Record that the laptop may have reconnected without an order."""
        for delivery in self._underway:
            delivery.leaves_s = min(delivery.leaves_s, delivery.step.began_s)

    def assess(self) -> None:
        """Decide which changes are doubtful, after the load."""
        self.note_arrival()
        faults = self.worker.log.faults()
        for delivery in self.deliveries:
            delivery.assess(faults)

    def read_tree(self, top: Path, expected: Collection[int] = ()) -> dict[str, bytes]:
        """Return the files in ``top`` and in its subdirectories, by their relative paths."""
        found = {}
        with self.calls(f"read all files in {top}", top, None, expected) as opened:
            pending = [Path()]
            while pending:
                directory = pending.pop()
                with os.scandir(self.worker.directory / top / directory) as entries:
                    for entry in entries:
                        path = directory / entry.name
                        if entry.is_dir():
                            pending.append(path)
                        else:
                            found[str(path)] = opened.read(str(path))
        return found
