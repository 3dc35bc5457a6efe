"""The entries of a move, which store the decisions of `move_protocol.py` and carry them out."""

from itertools import count

from msgspec.structs import replace

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.ids import ROOT
from ....fs.messages.base import Done, Message
from ....fs.messages.locks import LockKind
from ....fs.messages.referrals import (
    MOVE_ID_BYTES,
    AbortMove,
    BeginMove,
    Move,
    MoveProgress,
    Phase,
    ReopenVolume,
)
from ....fs.messages.volumes import Role, VolumeState
from ....fs.replicated_limits import AUTHORITIES_MAX_BYTES, MOVES_MAX, VOLUME_NAME_MAX
from .. import keys
from .. import move_protocol as protocol
from ..effects import Context, MovesChanged
from ..entries import ConfirmVolumes, FollowMove, JoinMove, NoteReport, RepeatMove
from ..tables.catalog import Tables
from ..tables.referrals import StateRecord
from ..tables.roles import RoleRecord
from ..volume_rules import SWITCHING, FrozenError, volume_of
from . import referrals, volumes
from .lost_rights import INDEX_END
from .registry import Perform, operation, unconditional

# --- the coordinator -----------------------------------------------------------------------------


@operation(BeginMove)
def begin_move(tables: Tables, request: BeginMove, payload: Buffer) -> Perform:
    """Apply ``BeginMove``."""
    source = request.source
    target = request.target
    referrals.check_location(source)
    referrals.check_location(target)
    if len(request.id) != MOVE_ID_BYTES or tables.moves.get(request.id) is not None:
        raise TideError(Code.INVALID, f"the id of a move is {MOVE_ID_BYTES} new random bytes")
    if source.contact.cluster == target.contact.cluster:
        raise TideError(Code.INVALID, "the volume is in that cluster already")
    volume = volumes.movable(tables, request.root)
    record = tables.volume_states.get(volume.root)
    if record is not None and record.location is not None:
        current = record.location.key
    else:
        current = tables.totals.cluster, volume.root
        volumes.check_count(tables)
    if source.key != current:
        raise TideError(Code.STALE_HANDLE, f"volume {volume.name} has moved meanwhile")
    referrals.check_not_linked(tables, target)
    moves = tables.moves.all()
    finished = [move for move in moves if protocol.may_forget(move.progress.phase)]
    if len(moves) >= MOVES_MAX and not finished:
        raise TideError(Code.IN_USE, f"{MOVES_MAX} moves are unfinished, which is the limit")

    def perform(context: Context) -> Message:
        if len(moves) >= MOVES_MAX:
            tables.moves.delete(finished[0])
        what = request.id, context.log_index, volume.name, volume.root, source, target
        _store(tables, Move(*what, context.time_ns, _history(tables), MoveProgress()), context)
        return Done()

    return perform


@operation(AbortMove)
def abort_move(tables: Tables, request: AbortMove, payload: Buffer) -> Perform:
    """Apply ``AbortMove``."""
    move = tables.moves.get(request.id)

    def perform(context: Context) -> Message:
        if move is None:
            return protocol.UNKNOWN
        progress = protocol.after_abort(move.progress)
        _store(tables, replace(move, progress=progress), context)
        return progress

    return perform


@operation(NoteReport)
def note_report(tables: Tables, request: NoteReport, payload: Buffer) -> Perform:
    """Apply ``NoteReport``. The last vote also switches the path."""
    move = tables.moves.get(request.id)
    if move is None:
        return lambda context: Done()
    progress = progress_after(tables, move, request)

    def perform(context: Context) -> Message:
        if move.progress.phase is Phase.OPEN and progress.phase is Phase.COMMITTED:
            _switch(tables, move, context)
            tables.recoveries.note_move(context.log_index)
        _store(tables, replace(move, progress=progress), context)
        return Done()

    return perform


def progress_after(tables: Tables, move: Move, report: NoteReport) -> MoveProgress:
    """After a recovery, the lost end of the log may have had an abort."""
    progress = move.progress
    if move.history != _history(tables):
        progress = protocol.after_abort(progress)
    after = protocol.after_source_report if report.is_source else protocol.after_target_report
    result = after(progress, report.state)
    if progress.phase is Phase.OPEN and result.phase is Phase.COMMITTED:
        for location, state in (
            (move.source, VolumeState.FROZEN),
            (move.target, VolumeState.PREPARED),
        ):
            is_local = location.contact.cluster == tables.totals.cluster
            if is_local and tables.volume_states.of(location.root) is not state:
                return protocol.after_abort(progress)  # it was reopened by force
    return result


def _switch(tables: Tables, move: Move, context: Context) -> None:
    """Point the path and the name of the volume at the target."""
    own = tables.totals.cluster
    old = tables.inodes.require(move.root)
    if own not in (move.source.contact.cluster, move.target.contact.cluster):
        referrals.refer(tables, old, move.target, context)
        return
    volume = tables.volumes.get(move.root)
    directory = volumes.unmount(tables, volume, old, context) if old.mounted_in else None
    if move.target.contact.cluster == own:
        volumes.remove(tables, volume, old, context)
        _rename(tables, move.target.root, move.name)
        new = tables.inodes.require(move.target.root)
    else:
        tables.inodes.put(old)
        _rename_retained(tables, move.root, move.name)
        new = referrals.new_referral(tables, move.name, old, move.target, context)
    volumes.mount(tables, new, directory, volume.entry, context)


def _store(tables: Tables, move: Move, context: Context) -> None:
    tables.moves.put(move)
    context.effects.append(MovesChanged())


def _history(tables: Tables) -> int:
    recovery = tables.recoveries.last
    return 0 if recovery is None else recovery.term


# --- a participant -------------------------------------------------------------------------------


@operation(JoinMove)
def join_move(tables: Tables, request: JoinMove, payload: Buffer) -> Perform:
    """Apply ``JoinMove``. WOULD_BLOCK: a file is locked."""
    coordinator = request.coordinator
    volume = tables.volumes.require(request.root)
    referrals.check_contact(coordinator.contact)
    if len(coordinator.id) != MOVE_ID_BYTES or len(coordinator.authority) > AUTHORITIES_MAX_BYTES:
        raise TideError(Code.INVALID, "the id of the move, or the authority of its home cluster")
    volumes.check_not_root(volume.root)
    state = tables.volume_states.of(volume.root)
    if state in SWITCHING:
        raise FrozenError(volume.name)
    if not protocol.may_join(state) or request.state not in SWITCHING:
        raise TideError(Code.INVALID, f"volume {volume.name} has moved, or is a referral")
    _check_no_nested(tables, volume.root)
    role = tables.volume_roles.of(volume.root)
    if request.state is VolumeState.FROZEN and role is not Role.ACTIVE:
        raise TideError(Code.INVALID, f"volume {volume.name} is a {role.name.lower()} copy")
    if request.state is VolumeState.PREPARED:
        volumes.check_volume_name(request.name)
        if tables.inodes.require(volume.root).mounted_in:
            raise TideError(Code.INVALID, f"the copy {volume.name} must not have a path")
    if not request.force and locks_in(tables, volume.root):
        raise TideError(Code.WOULD_BLOCK, f"volume {volume.name}")

    def perform(context: Context) -> Message:
        name = request.name if request.state is VolumeState.PREPARED else volume.name
        record = StateRecord(volume.root, request.state, context.time_ns, coordinator, name)
        tables.volume_states.put(record)
        context.effects.append(MovesChanged())
        return Done()

    return perform


@operation(FollowMove)
def follow_move(tables: Tables, request: FollowMove, payload: Buffer) -> Perform:
    """Apply ``FollowMove``, unless the report is out of date."""
    record = tables.volume_states.get(request.root)
    if record is None or record.coordinator is None:
        return lambda context: Done()
    if (record.coordinator.id, record.state) != (request.id, request.reported):
        return lambda context: Done()
    standing = protocol.after_answer(record.state, request.phase)
    return lambda context: _enter(tables, record, standing, context)


@operation(ReopenVolume)
def reopen_volume(tables: Tables, request: ReopenVolume, payload: Buffer) -> Perform:
    """Apply ``ReopenVolume``. The coordinator learns of a withdrawn vote, if it returns."""
    name = tables.volumes.require(request.root).name
    record = tables.volume_states.get(request.root)
    if record is None or record.state is VolumeState.REFERRAL:
        raise TideError(Code.INVALID, f"volume {name} is neither moving nor a retained copy")
    if record.coordinator is not None and not request.force:
        raise TideError(Code.IN_USE, f"the move of volume {name} is not finished")
    standing = protocol.Standing(VolumeState.ACTIVE, reports=record.state in SWITCHING)
    return lambda context: _enter(tables, record, standing, context)


def _enter(
    tables: Tables, record: StateRecord, standing: protocol.Standing, context: Context
) -> Message:
    is_reopened = record.state is VolumeState.MOVED and standing.state is VolumeState.ACTIVE
    if record.state is VolumeState.FROZEN and standing.state is VolumeState.MOVED:
        _retain(tables, record, context)
        tables.recoveries.note_move(context.log_index, record.root)
    elif record.state is VolumeState.PREPARED and standing == (VolumeState.ACTIVE, True):
        _rename(tables, record.root, record.name)
        tables.volume_roles.clear(record.root)
        tables.recoveries.note_move(context.log_index, -record.root)
    elif is_reopened:
        # Old working directories and offline changes still name the inodes of this copy.
        tables.volume_roles.put(RoleRecord(record.root, Role.RETIRED))
    if standing == (VolumeState.ACTIVE, False):
        tables.volume_states.delete(record.root)
    else:
        coordinator = record.coordinator if standing.reports else None
        tables.volume_states.put(replace(record, state=standing.state, coordinator=coordinator))
    context.effects.append(MovesChanged())
    return Done()


def _retain(tables: Tables, record: StateRecord, context: Context) -> None:
    """Free the path and the name of a moved volume. Its schedules would remove its snapshots."""
    volume = tables.volumes.get(record.root)
    root = tables.inodes.require(record.root)
    if root.mounted_in:
        volumes.unmount(tables, volume, root, context)
        volumes.mount(tables, root, None, b"", context)
    tables.volume_roles.clear(record.root)
    if volume.name == record.name:
        _rename_retained(tables, record.root, record.name)
    for key, _ in list(tables.kv.scan(keys.SCHEDULE)):
        if volume_of(tables, keys.last_number(key)) == record.root:
            tables.kv.delete(key)


def _rename_retained(tables: Tables, root: int, name: str) -> None:
    taken = {volume.name for volume in tables.volumes.all()}
    endings = (f".moved-{number}" for number in count(1))
    names = (name[: VOLUME_NAME_MAX - len(ending)] + ending for ending in endings)
    free = next(candidate for candidate in names if candidate not in taken)
    tables.volumes.put(replace(tables.volumes.get(root), name=free, entry=b""))


def _rename(tables: Tables, root: int, name: str) -> None:
    """The volume retains its name if the new one has been taken."""
    if all(volume.removed or volume.name != name for volume in tables.volumes.all()):
        tables.volumes.put(replace(tables.volumes.get(root), name=name))


def _check_no_nested(tables: Tables, volume: int) -> None:
    for other in tables.volumes.all():
        root = tables.inodes.get(other.root)
        if root is not None and volume_of(tables, root.mounted_in) == volume:
            detail = f"volume {other.name} is mounted in this volume, and would lose its path"
            raise TideError(Code.INVALID, detail)


def locks_in(tables: Tables, volume: int) -> list[tuple[int, int]]:
    """The (session, inode) of the locks that applications hold in a volume."""
    held = (keys.lock_of(key) for key, _ in tables.kv.scan(keys.HELD))
    found = {(session, inode) for inode, kind, *_, session, _ in held if kind != LockKind.APPEND}
    return sorted(lock for lock in found if volume_of(tables, lock[1]) == volume)


# --- after a recovery ----------------------------------------------------------------------------


def is_lost(tables: Tables, subject: int, index: int) -> bool:
    """Whether the state lacks a pair of ``NoteMoves``, and has its volume."""
    root = abs(subject)
    if not tables.recoveries.moves.get(subject, 0) < index < INDEX_END:
        return False
    is_volume = ROOT < root <= keys.NUMBER_MAX and tables.volumes.exists(root)
    return is_volume and not tables.volumes.get(root).removed


@unconditional(RepeatMove)
def repeat_move(tables: Tables, request: RepeatMove, context: Context) -> None:
    """Apply ``RepeatMove``. The copy of a volume that has left is outdated. That of one that has
    arrived is incomplete, unless it is PREPARED, and then its home cluster decides."""
    if not is_lost(tables, request.subject, request.index):
        return
    root = abs(request.subject)
    state = tables.volume_states.of(root)
    is_complete = state is VolumeState.PREPARED and request.subject < 0
    is_repeated = not is_complete and state not in (VolumeState.MOVED, VolumeState.REFERRAL)
    tables.recoveries.put_move(request.subject, request.index, is_repeated=is_repeated)
    if is_repeated:
        record = tables.volume_states.get(root)
        if record is None or state is not VolumeState.FROZEN:  # else the home awaits its report
            record = StateRecord(root, state, context.time_ns, name=tables.volumes.get(root).name)
        _retain(tables, record, context)
        tables.volume_states.put(replace(record, state=VolumeState.MOVED))
        context.effects.append(MovesChanged())


@unconditional(ConfirmVolumes)
def confirm_volumes(tables: Tables, request: ConfirmVolumes, context: Context) -> None:
    """Apply ``ConfirmVolumes``."""
    tables.volume_states.put_unconfirmed(are_unconfirmed=False)
