"""All mounts transfer amounts between the accounts of one SQLite database.

The database has a rollback journal. WAL mode needs shared memory, and so works on no network file
system (docs/reference/offline.md).

Two known bugs can damage the database after a fault has interrupted a transaction: a lost lock does
not fence the journal, and ``nfs`` can miss the journal. Such damage is counted, and the workers
move to a spare database. The excuse ends once the database has been found intact.
"""

import errno
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from math import inf
from pathlib import Path

from ..checkers import excused
from ..checkers.call_errors import Call
from ..checkers.excuses import Excuse
from ..checkers.exposure import (
    RECOVERY_S,
    SESSION_EXPIRY_S,
    STALE_MAX_S,
    WHOLE_FILE_MODES,
    Change,
    Exposure,
)
from ..model import Check, Mount, Setting, Step, Verdict, ViolationError
from ..time_source import now_s
from ..worker import InterruptedByFaultError, Worker
from .allowances import after_late_error
from .base import Workload
from .sharing import SharedFiles, commit

NAME = "sqlite"
BALANCED = "every transaction sees the same total"
INTACT = "the database passes integrity_check"
DURABLE = "every committed transaction is in the database"
DATABASES = 4
ACCOUNTS, OPENING_BALANCE = 8, 1000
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
    step: Step
    change: Change


@dataclass
class _Database:
    """``is_retired``: a known bug has damaged the database. ``intact_s``: when the last
    successful inspection began."""

    name: str
    transfers: list[_Transfer] = field(default_factory=list)
    is_retired: bool = False
    intact_s: float = -inf


class Transfers(Workload):
    """Each transaction has its own connection."""

    STEPS_PER_S = 2

    def __init__(self, setting: Setting, workers: list[Worker]) -> None:
        super().__init__(setting, workers)
        self._shared = SharedFiles(workers)
        spares = DATABASES if setting.plan.faults else 1
        self._databases = [_Database(f"bank-{number + 1}.db") for number in range(spares)]
        self._numbers = count(1)
        self._audits: list[Step] = []
        self._journal = _journal_mode(setting)

    def prepare(self) -> None:
        """Build the database on the local disk, and copy it."""
        template = Path(self.setting.scratch, f"{self.setting.directory}-bank.db")
        with closing(sqlite3.connect(template)) as connection:
            connection.executescript("pragma synchronous = off;" + SCHEMA)
        data = template.read_bytes()
        template.unlink()
        for database in self._databases:
            self._shared.create(database.name, data)
            if self._journal != "delete":
                self._shared.create(f"{database.name}-journal", b"\0" * 512)

    def step(self, worker: Worker) -> None:
        """Run one transaction, unless the database stays locked."""
        self._transact(worker, writes=worker.rng.random() < WRITES)
        self._shared.probe_if_due(worker)

    def interrupted(self, worker: Worker, error: InterruptedByFaultError) -> None:
        """Note that the worker's transaction may have failed."""
        self._shared.abandon(worker)

    def _transact(self, worker: Worker, *, writes: bool) -> None:
        database = next((one for one in self._databases if not one.is_retired), None)
        if database is None:
            return
        with self._excusing_damage(database), suppress(BlockingIOError):
            began_s = now_s()
            if any(until_s < began_s for _, _, until_s in self._dangers(database)):
                self._inspect(worker, database.name, self._committed(database), is_final=False)
                database.intact_s = began_s
            if writes:
                self._transfer(worker, database)
            else:
                self._audit(worker, database.name)

    def _transfer(self, worker: Worker, database: _Database) -> None:
        number, amount = next(self._numbers), worker.rng.randint(1, AMOUNT_MAX)
        source, target = worker.rng.sample(range(ACCOUNTS), 2)
        what = f"transfer {number}: {amount} from account {source} to {target}"
        with self._connected(worker, database.name, what) as (connection, step):
            connection.execute("begin immediate")
            change = self._shared.begin_change(worker)
            database.transfers.append(_Transfer(number, step, change))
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

    def _last_transfers(self, name: str) -> list[Step]:
        same = [database for database in self._databases if database.name == name]
        return [transfer.step for database in same for transfer in database.transfers[-3:]]

    @contextmanager
    def _connected(
        self, worker: Worker, name: str, what: str, *, is_final: bool = False
    ) -> Iterator[tuple[sqlite3.Connection, Step]]:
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
                opened = sqlite3.connect(uri, timeout_s, isolation_level=None, uri=True)
                with closing(opened) as connection:
                    connection.execute(f"pragma journal_mode = {self._journal}")
                    # Only EXTRA syncs the deletion of the journal, which is the commit.
                    connection.execute("pragma synchronous = extra")
                    yield connection, step
        except sqlite3.DatabaseError as error:
            step.result = str(error)
            steps = [*self._last_transfers(name), step]
            raise ViolationError(INTACT, f"{name}: {error}", steps, [name]) from None

    @contextmanager
    def _excusing_damage(self, database: _Database) -> Iterator[None]:
        try:
            yield
        except ViolationError as error:
            danger = next(self._dangers(database), None)
            if error.guarantee not in (BALANCED, INTACT, DURABLE) or danger is None:
                raise
            self.workers[0].ledger.use(danger[0], danger[1].scope(database.name))
            database.is_retired = True

    def _dangers(self, database: _Database) -> Iterator[tuple[Excuse, Step, float]]:
        """The transactions through which a known bug can have damaged the database since it was
        last intact, each with the time until which it can do so."""
        exposure, transfers = self._shared.exposure(), [*database.transfers]
        for transfer in transfers:
            change, step, mount = transfer.change, transfer.step, transfer.change.mount
            ended_s = step.ended_s or inf
            # A coda mount completes the transaction offline, and sends the journal at any time.
            if change.committed_s < inf and mount.mode != "coda":
                continue
            until_s = inf if mount.mode == "coda" else ended_s + RECOVERY_S
            successors = (one.change.began_s for one in transfers if one.change.mount != mount)
            if (
                database.intact_s <= until_s
                and _may_lose_lock(exposure, mount, change.began_s, ended_s)
                and any(change.began_s < began_s < until_s for began_s in successors)
            ):
                yield excused.UNFENCED_JOURNAL, step, until_s
            # SQLite looks at the name and size of a journal, but always reads a persistent one.
            if mount.mode == "nfs" and self._journal != "persist" and step.error != errno.EAGAIN:
                period, until_s = (
                    Change(mount, change.began_s, ended_s, ended_s),
                    ended_s + STALE_MAX_S,
                )
                if database.intact_s <= until_s and not exposure.is_certain(period, in_chunks=True):
                    yield excused.MISSED_JOURNAL, step, until_s

    def _committed(self, database: _Database) -> list[_Transfer]:
        exposure = self._shared.exposure()
        return [
            transfer
            for transfer in database.transfers
            if transfer.change.committed_s < inf and not exposure.may_be_offline(transfer.change)
        ]

    def check(self) -> list[Check]:
        """Transfer once more on every mount. Check each used database, and its conflict copies."""
        for worker in self.workers:
            after_late_error(self, worker, partial(self._transact, worker, writes=True))
        self._shared.probe_connections()
        intact = durable = 0
        for database in self._databases:
            if database.is_retired or (not database.transfers and intact):
                continue
            committed = self._committed(database)
            with self._excusing_damage(database):
                for worker in self.workers:
                    self._inspect(worker, database.name, committed)
                for name in self._shared.conflict_copies(self.workers[0], database.name):
                    self._inspect(self.workers[0], name, [])
                intact, durable = intact + len(self.workers), durable + len(committed)
        counts = {BALANCED: len(self._audits), INTACT: intact, DURABLE: durable}
        return [Check(NAME, guarantee, Verdict.PASSED, one) for guarantee, one in counts.items()]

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


def _may_lose_lock(exposure: Exposure, mount: Mount, began_s: float, ended_s: float) -> bool:
    """Whether a transaction began in a session that an isolation of its mount can have ended."""
    isolations = exposure.isolations(mount, began_s, ended_s)
    return any(began_s < fault.began_s + SESSION_EXPIRY_S for fault in isolations)


def _journal_mode(setting: Setting) -> str:
    modes = {setting.plan.mode, setting.plan.guarantees}
    choices = ["delete"] if modes & set(WHOLE_FILE_MODES) else ["delete", "truncate", "persist"]
    return choices[(setting.plan.seed + setting.number) % len(choices)]


@contextmanager
def _as_os_errors(worker: Worker, name: str, step: Step) -> Iterator[None]:
    """Translate the I/O errors of SQLite, which hide the errno. Any other error indicates damage,
    and remains a DatabaseError."""
    try:
        yield
    except sqlite3.DatabaseError as error:
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        if code == sqlite3.SQLITE_BUSY:
            raise BlockingIOError(errno.EAGAIN, str(error)) from None
        # SQLite can report EIO from a read as damage (SQLITE_IOERR_CORRUPTFS).
        faults = worker.log.faults()
        if code == sqlite3.SQLITE_CORRUPT and _may_lose_lock(
            Exposure(faults), worker.mount, step.began_s, inf
        ):
            worker.ledger.use(excused.FAILED_READ, step.scope(name))
        elif code not in IO_ERRORS:
            raise
        step.what += f" ({error})"
        if code == sqlite3.SQLITE_FULL:
            raise OSError(errno.ENOSPC, str(error)) from None
        call, errors = (
            Call(name, step.began_s, reports=True),
            (errno.ENONET, errno.EIO, errno.ENOSPC),
        )
        causes = (one for one in errors if worker.errors.explains(one, call, faults))
        raise OSError(next(causes, errno.EIO), str(error)) from None
