"""The operations that older cluster versions perform differently."""

from collections.abc import Callable
from functools import partial
from itertools import takewhile
from typing import Any, NoReturn

from msgspec.structs import replace

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.messages.access import AddAccess, RemoveAccess
from ...fs.messages.base import Done, Message, Request
from ...fs.messages.locks import LockKind, SetLock
from ...fs.messages.meta import Commit, NoteReadings, Publish, RemoveDirectory, ShareData, Unlink
from ...fs.messages.modlog import XATTR_CHANGES, Reintegrate
from ...fs.messages.quotas import OwnerKind, ReserveBudgets, SetQuota
from ...fs.snapshot_inodes import is_in_trash
from ..state import keys
from ..state.effects import Context
from ..state.entries import CorrectRecords, NoteBackup, SilenceSession
from ..state.operations import access, lock
from ..state.operations.quotas import reserve_budgets
from ..state.quota_reads import require_volume
from ..state.records import Totals
from ..state.rights import Rights
from ..state.tables.catalog import OPERATIONS, Perform, Row, Tables
from .refusals import Refusal, refusals_at
from .rules import Rules

_LATEST_NS = 2**63


def operations_under(rules: Rules, totals: Totals) -> dict[int, Row]:
    """All operations of a state, by method number."""
    replaced: list[tuple[bool, type[Request[Any]], Callable[..., Perform]]] = [
        (rules.no_future_atimes, NoteReadings, _update_atimes),
        (rules.people, AddAccess, partial(_add_access, rules)),
        (rules.key_records, RemoveAccess, _remove_access),
        (rules.trash_tree, Unlink, _remove_name),
        (rules.trash_tree, RemoveDirectory, _remove_name),
        (rules.write_times, Commit, _write_without_time),
        (rules.write_times, Publish, _write_without_time),
        (rules.default_quotas, SetQuota, _set_quota),
        (rules.backup_pins, NoteBackup, _note_backup),
        (False, CorrectRecords, partial(_correct_records, rules)),
        (False, Reintegrate, partial(_reintegrate, rules)),
        (False, SilenceSession, partial(_silence_session, rules)),
    ]
    rows = [Row(request, old) for is_in_force, request, old in replaced if not is_in_force]
    if not rules.presence_locks:
        rows.append(Row(SetLock, of_session=partial(_set_lock, rules)))
    if not rules.people:
        rows.append(Row(ReserveBudgets, of_session=_reserve_budgets))
    for refusal in refusals_at(totals):
        rows += [Row(request, partial(_refuse, refusal)) for request in refusal.requests]
    return OPERATIONS | {row.request.METHOD: row for row in rows}


def _current(tables: Tables, request: Request[Any], payload: Buffer = b"") -> Perform:
    """The decide phase of the operation in `state/operations/`."""
    operation = OPERATIONS[request.METHOD].operation
    assert operation is not None
    return operation(tables, request, payload)


def _refuse(refusal: Refusal, tables: Tables, request: Request[Any], payload: Buffer) -> NoReturn:
    raise TideError(refusal.code, refusal.detail)


# --- files ---------------------------------------------------------------------------------------


def _update_atimes(tables: Tables, request: NoteReadings, payload: Buffer) -> Perform:
    perform = _current(tables, request)
    return lambda context: perform(context._replace(time_ns=_LATEST_NS))


def _remove_name(tables: Tables, request: Unlink | RemoveDirectory, payload: Buffer) -> Perform:
    if is_in_trash(request.parent):
        return tables.trash.bins.decide_discard(request.parent, request.name)
    return _current(tables, request, payload)


def _write_without_time(tables: Tables, request: Commit | Publish, payload: Buffer) -> Perform:
    return _current(tables, replace(request, written_ns=None), payload)


def _reintegrate(rules: Rules, tables: Tables, batch: Reintegrate, payload: Buffer) -> Perform:
    if batch.closes and not rules.closes_in_batches:
        raise TideError(Code.MALFORMED, "earlier releases cannot decode closes in a batch")
    if not rules.stated_ancestors:
        batch = replace(batch, changes=[replace(change, ancestors=()) for change in batch.changes])
    perform = _current(tables, batch, payload)
    if batch.batch == tables.write_back_logs.require(batch.log).batch:
        return perform  # a retransmission
    changes = [batched.request for batched in batch.changes]
    takes_xattrs = batch.guards is not None or rules.buffered_xattrs
    if not takes_xattrs and any(isinstance(change, XATTR_CHANGES) for change in changes):
        raise TideError(Code.MALFORMED, "an extended attribute outside a transaction")
    if not rules.shared_data and any(type(change) is ShareData for change in changes):
        raise TideError(Code.MALFORMED, f"method {ShareData.METHOD:#06x} in a write-back log")
    return perform


def _correct_records(
    rules: Rules, tables: Tables, request: CorrectRecords, payload: Buffer
) -> Perform:
    unknown = () if rules.chunk_writers else (keys.WRITER, keys.WRITTEN)
    unknown_shared = () if rules.shared_data else (keys.ALIAS, keys.REFERENCE, keys.BASE)
    prefixes = (*unknown, *unknown_shared)
    known = [*takewhile(lambda change: not change.key.startswith(prefixes), request.changes)]
    perform = _current(tables, replace(request, changes=known))
    if len(known) < len(request.changes):
        raise TideError(Code.INVALID, "a record cannot be corrected")
    return perform


def _set_quota(tables: Tables, request: SetQuota, payload: Buffer) -> Perform:
    if request.kind == OwnerKind.DEFAULT:
        require_volume(tables, request.volume)
        raise TideError(
            Code.INVALID, "a default quota needs release 0.8 on all metaservers: upgrade them first"
        )
    return _current(tables, request, payload)


def _note_backup(tables: Tables, request: NoteBackup, payload: Buffer) -> Perform:
    def perform(context: Context) -> Message:
        tables.recoveries.put_last_backup(context.wall_ns)
        return Done()

    return perform


# --- sessions and access -------------------------------------------------------------------------


def _silence_session(
    rules: Rules, tables: Tables, request: SilenceSession, payload: Buffer
) -> Perform:
    if not rules.silent_sessions:
        return lambda context: Done()
    protects = request.protects and rules.lock_protection
    volumes = request.leased_volumes if rules.leased_volumes else ()
    return _current(tables, replace(request, protects=protects, leased_volumes=volumes))


def _set_lock(rules: Rules, tables: Tables, request: SetLock, session: int) -> Perform:
    if not rules.write_only_files and (
        machine := tables.accesses.get(tables.sessions.machine(session))
    ):
        # Every lock needs the permission of a read lock.
        Rights(tables, machine).check(replace(request, kind=LockKind.RANGE, exclusive=False))
    return lock.decide_lock(tables, *lock.checked_lock(tables, request, session), wait=request.wait)


def _reserve_budgets(tables: Tables, request: ReserveBudgets, session: int) -> Perform:
    if tables.sessions.machine(session):
        raise TideError(
            Code.WRONG_ROLE, "a machine with limited access may not send ReserveBudgets"
        )
    return reserve_budgets(tables, request, session)


def _add_access(rules: Rules, tables: Tables, request: AddAccess, payload: Buffer) -> Perform:
    new = request.access
    access.check_new_access(tables, new)
    if rules.has_back_references and new.directory:
        tables.inodes.linked_directory(new.directory)
    before = tables.accesses.named(new.name)
    if not rules.access_servers_change:
        if tables.accesses.get(new.number) is not None:
            raise TideError(Code.EXISTS, f"access number {new.number:016x}")
        access.check_no_member(tables, before)
    perform = access.decide_access(tables, new)
    if rules.key_records or before is None:
        return perform

    def replace_without_trace(context: Context) -> Message:
        tables.accesses.remove(before)
        tables.accesses.put(new)
        return Done()

    return replace_without_trace


def _remove_access(tables: Tables, request: RemoveAccess, payload: Buffer) -> Perform:
    _current(tables, request)
    found = tables.accesses.named(request.name)
    assert found is not None

    def perform(context: Context) -> Message:
        tables.accesses.remove(found)
        return Done()

    return perform
