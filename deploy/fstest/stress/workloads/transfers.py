"""All mounts transfer amounts between the accounts of one SQLite database.

The database has a rollback journal. WAL mode needs shared memory, and so works on only one machine
(docs/recipes/databases.md).
"""

import errno
import os
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from math import inf
from pathlib import Path

from ...testbed.time_source import now_s
from ..checkers import excused
from ..checkers.call_errors import EndedCall
from ..checkers.exposure import SESSION_EXPIRY_S, ExposedChange
from ..model import Check, Setting, Verdict, ViolationError, WorkloadStep
from ..worker import InterruptedByFaultError, Worker
from .base import Workload, after_late_error
from .sharing import SharedFiles, commit

NAME = "sqlite"
BALANCED = "every transaction sees the same total"
INTACT = "the database passes integrity_check"
DURABLE = "every committed transaction is in the database"
DATABASE = "bank.db"
JOURNAL_MODES = "delete", "truncate", "persist"
ACCOUNTS = 8
OPENING_BALANCE = 1000
AMOUNT_MAX = 100
WRITES = 0.6
BUSY_TIMEOUT_S = 1.0
FINAL_BUSY_TIMEOUT_S = 4 * SESSION_EXPIRY_S
"""A client that was killed at the end of the load holds its locks until its session expires."""
SCHEMA = f"""
    create table accounts (id integer primary key, balance integer, padding blob);
    create table transfers (id integer primary key, source, target, amount);
    with recursive ids(id) as (select 0 union all select id + 1 from ids limit {ACCOUNTS})
    insert into accounts select id, {OPENING_BALANCE}, zeroblob(1500) from ids;
"""
"""The padding spreads the accounts over several pages, and the file beyond the inline limit."""
IO_ERRORS = (
    sqlite3.SQLITE_IOERR,
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_CANTOPEN,
    sqlite3.SQLITE_READONLY,
    sqlite3.SQLITE_PERM,
)


@dataclass
class _Transfer:
    """``change`` begins when the transaction has the lock, and is committed with it."""

    number: int
    step: WorkloadStep
    change: ExposedChange


class Transfers(Workload):
    """Each transaction has its own connection."""

    STEPS_PER_S = 2

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._shared = SharedFiles(workers)
        self._transfers: list[_Transfer] = []
        self._numbers = count(1)
        self._audits: list[WorkloadStep] = []
        self._journal = JOURNAL_MODES[(setting.plan.seed + setting.number) % len(JOURNAL_MODES)]
        self._is_suspect = False

    def prepare(self) -> None:
        """Build the database on the local disk, and copy it."""
        template = Path(self.setting.scratch, f"{self.setting.directory}-bank.db")
        with closing(sqlite3.connect(template)) as connection:
            connection.executescript("pragma synchronous = off;" + SCHEMA)
        data = template.read_bytes()
        template.unlink()
        self._shared.create(DATABASE, data)

    def step(self, worker: Worker) -> None:
        """Run one transaction, unless the database stays locked."""
        self._transact(worker, writes=worker.rng.random() < WRITES)
        self._shared.probe_if_due(worker)

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        """Note that the worker's transaction may have failed."""
        self._shared.abandon(worker)

    def _transact(self, worker: Worker, *, writes: bool) -> None:
        with suppress(BlockingIOError):
            if self._is_suspect:
                self._inspect(worker, DATABASE, self._committed(), is_final=False)
                self._is_suspect = False
            if writes:
                self._transfer(worker)
            else:
                self._audit(worker, DATABASE)

    def _transfer(self, worker: Worker) -> None:
        number = next(self._numbers)
        amount = worker.rng.randint(1, AMOUNT_MAX)
        source, target = worker.rng.sample(range(ACCOUNTS), 2)
        what = f"transfer {number}: {amount} from account {source} to {target}"
        with self._connected(worker, DATABASE, what) as (connection, step):
            connection.execute("begin immediate")
            change = self._shared.begin_change(worker, DATABASE)
            self._transfers.append(_Transfer(number, step, change))
            connection.executemany(
                "update accounts set balance = balance + ? where id = ?",
                [(-amount, source), (amount, target)],
            )
            row = number, source, target, amount
            connection.execute("insert into transfers values (?, ?, ?, ?)", row)
            connection.execute("commit")
            step.result = "committed"
        commit([change], synced=True)

    def _audit(self, worker: Worker, name: str) -> None:
        with self._connected(worker, name, f"sum the accounts of {name}") as (connection, step):
            (total,) = connection.execute("select sum(balance) from accounts").fetchone()
            step.result = str(total)
        if total != ACCOUNTS * OPENING_BALANCE:
            detail = f"the accounts of {name} total {total}, not {ACCOUNTS * OPENING_BALANCE}"
            raise ViolationError(BALANCED, detail, [*self._last_transfers(name), step], [name])
        self._audits.append(step)

    def _last_transfers(self, name: str) -> list[WorkloadStep]:
        return [transfer.step for transfer in self._transfers[-3:] if name == DATABASE]

    @contextmanager
    def _connected(
        self, worker: Worker, name: str, what: str, *, is_final: bool = False
    ) -> Iterator[tuple[sqlite3.Connection, WorkloadStep]]:
        """One operation on a new connection. Raises BlockingIOError if the database stays
        locked, except in the final check."""
        expected = () if is_final else (errno.EAGAIN,)
        timeout_s = FINAL_BUSY_TIMEOUT_S if is_final else BUSY_TIMEOUT_S
        uri = f"{(worker.directory / name).absolute().as_uri()}?mode=rw"
        try:
            with (
                worker.operation(what, expected, file=name, syncs_since_s=now_s()) as step,
                _as_os_errors(worker, name, step),
            ):
                opened = sqlite3.connect(uri, timeout=timeout_s, isolation_level=None, uri=True)
                with closing(opened) as connection, self._noting_failed_read(worker, name, step):
                    connection.execute(f"pragma journal_mode = {self._journal}")
                    # Only EXTRA syncs the deletion of the journal, which is the commit.
                    connection.execute("pragma synchronous = extra")
                    yield connection, step
        except sqlite3.DatabaseError as error:
            step.result = str(error)
            steps = [*self._last_transfers(name), step]
            raise ViolationError(INTACT, f"{name}: {error}", steps, [name]) from None

    @contextmanager
    def _noting_failed_read(self, worker: Worker, name: str, step: WorkloadStep) -> Iterator[None]:
        """SQLite reports EIO from a read as damage (SQLITE_IOERR_CORRUPTFS). If its descriptor
        does give EIO, that error needs a fault like any other, and the database is inspected."""
        try:
            yield
        except sqlite3.DatabaseError as error:
            if _code(error) != sqlite3.SQLITE_CORRUPT or not _read_fails(worker.directory / name):
                raise
            worker.ledger.use(excused.FAILED_READ, step.scope(name))
            self._is_suspect = True
            raise OSError(errno.EIO, str(error)) from None

    def _committed(self) -> list[_Transfer]:
        exposure = self._shared.exposure()
        return [
            transfer
            for transfer in self._transfers
            if transfer.change.committed_s < inf and not exposure.may_be_offline(transfer.change)
        ]

    def check(self) -> list[Check]:
        """Transfer once more on every mount. Check the database, and its conflict copies."""
        for worker in self.workers:
            after_late_error(self, worker, partial(self._transact, worker, writes=True))
        self._shared.probe_connections()
        committed = self._committed()
        for worker in self.workers:
            self._inspect(worker, DATABASE, committed)
        for name in self._shared.conflict_copies(self.workers[0], DATABASE):
            self._inspect(self.workers[0], name, [])
        counts = {BALANCED: len(self._audits), INTACT: len(self.workers), DURABLE: len(committed)}
        return [
            Check(NAME, guarantee, Verdict.PASSED, passed) for guarantee, passed in counts.items()
        ]

    def _inspect(
        self, worker: Worker, name: str, committed: list[_Transfer], *, is_final: bool = True
    ) -> None:
        with self._connected(worker, name, f"check {name}", is_final=is_final) as (
            connection,
            step,
        ):
            connection.execute("begin")
            (step.result,) = connection.execute("pragma integrity_check(1)").fetchone()
            balances = dict(connection.execute("select id, balance from accounts"))
            rows = connection.execute("select * from transfers").fetchall()
        steps = [*self._last_transfers(name), step]
        if step.result != "ok":
            raise ViolationError(INTACT, f"{name}: {step.result}", steps, [name])
        expected = dict.fromkeys(range(ACCOUNTS), OPENING_BALANCE)
        for _, source, target, amount in rows:
            expected[source] -= amount
            expected[target] += amount
        if balances != expected:
            detail = f"the balances in {name} are not those that its transfers give"
            raise ViolationError(BALANCED, detail, steps, [name])
        self._audits.append(step)
        present = {row[0] for row in rows}
        for transfer in committed:
            if transfer.number not in present:
                detail = f"transfer {transfer.number} is not in {name}"
                raise ViolationError(DURABLE, detail, [transfer.step, step], [name])


def _code(error: sqlite3.DatabaseError) -> int:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def _read_fails(path: Path) -> bool:
    """Whether a descriptor that this process has of a file gives EIO. The close of a descriptor of
    its own would release the locks of SQLite."""
    name = path.resolve()
    for link in Path("/proc/self/fd").iterdir():
        try:
            if link.readlink() == name:
                os.posix_fadvise(int(link.name), 0, 0, os.POSIX_FADV_DONTNEED)
                os.pread(int(link.name), 1, 0)
        except OSError as error:
            if error.errno == errno.EIO:
                return True
    return False


@contextmanager
def _as_os_errors(worker: Worker, name: str, step: WorkloadStep) -> Iterator[None]:
    """Translate the I/O errors of SQLite, which hide the errno. Any other error indicates damage,
    and remains a DatabaseError."""
    try:
        yield
    except sqlite3.DatabaseError as error:
        code = _code(error)
        if code == sqlite3.SQLITE_BUSY:
            raise BlockingIOError(errno.EAGAIN, str(error)) from None
        faults = worker.log.faults()
        if code not in IO_ERRORS:
            raise
        step.what += f" ({error})"
        if code == sqlite3.SQLITE_FULL:
            raise OSError(errno.ENOSPC, str(error)) from None
        call = EndedCall(name, step.began_s, reports=True)
        errors = (errno.ENONET, errno.EIO, errno.ENOSPC)
        causes = (number for number in errors if worker.errors.explains(number, call, faults))
        raise OSError(next(causes, errno.EIO), str(error)) from None
