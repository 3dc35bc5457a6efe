"""Health checks of the moves of volumes between clusters."""

from collections.abc import Iterator

from ....fs.attributes import LACKS_BACKUP_XATTR, LACKS_MIRROR_XATTR, MIRROR_STATE_XATTR
from ....fs.messages.health import NOTICE, WARNING, Alert
from ....fs.messages.referrals import STATE_ENDING, Move, Phase
from ....fs.messages.volumes import Role, VolumeState
from ....fs.process.quantities import format_size
from ...state.move_protocol import may_forget
from ...state.volume_rules import SWITCHING
from ..leader import Leader

UNFINISHED_S = 60
"""A switch takes seconds."""


def check_moves(leader: Leader) -> Iterator[Alert]:
    """Report the moves that take too long, as their participant and as their coordinator."""
    tables = leader.state.tables
    before_ns = leader.driver.group_clock.wall_ns() - UNFINISHED_S * 10**9
    for record in tables.volume_states.all():
        if record.coordinator is None or record.since_ns > before_ns:
            continue
        name = tables.volumes.get(record.root).name
        home = record.coordinator.contact.name
        trouble = leader.participant.troubles.get(record.root) or "it waits for another party"
        cause = f"the move of volume {name} waits for its home cluster {home} ({trouble})"
        remedy = f"see `tidefs status {home}`"
        if record.state is not VolumeState.ACTIVE:
            remedy += (
                f"; only if a cluster is lost for good, run `tidefs volume reopen SOURCE {name}"
                " --force`"
            )
        if record.state in SWITCHING:
            yield Alert("MOVE_UNFINISHED", WARNING, f"changes are paused, because {cause}", remedy)
        else:
            yield Alert("MOVE_UNFINISHED", NOTICE, cause, remedy)
    for move in tables.moves.all():
        if not may_forget(move.progress.phase) and move.began_ns <= before_ns:
            yield _of_coordinator(move)


def _of_coordinator(move: Move) -> Alert:
    if move.progress.phase is Phase.OPEN:
        party = "`tidefs volume migrate`"
        remedy = "read the output of that command, or interrupt it to abort the move"
    else:
        is_source = move.progress.phase is Phase.COMMITTED
        cluster = (move.source if is_source else move.target).contact.name
        party = f"its {'source' if is_source else 'target'} cluster {cluster}"
        remedy = f"see `tidefs status {cluster}`; that leader must reach this cluster"
    cause = f"the move of volume {move.name} waits for {party}"
    return Alert("MOVE_UNFINISHED", WARNING, cause, remedy)


def check_incoming(leader: Leader) -> Iterator[Alert]:
    """Report the migrations into this cluster that are running, or were abandoned."""
    tables = leader.state.tables
    for volume in tables.volumes.all():
        is_named = volume.name.endswith(STATE_ENDING) and not volume.removed
        if is_named and tables.xattrs.get(volume.root, MIRROR_STATE_XATTR):
            cause = f"volume {volume.name} has the state of an unfinished migration"
            remedy = "unless `tidefs volume migrate` is running, repeat that command"
            yield Alert("MIGRATION_INCOMING", NOTICE, cause, remedy)


def check_unprotected(leader: Leader) -> Iterator[Alert]:
    """Report the arrived volumes that lack the backups or the mirror of their former cluster."""
    tables = leader.state.tables
    unsaved = list[str]()
    unmirrored = list[str]()
    for volume in tables.volumes.all():
        copies = tables.volume_roles.get(volume.root)
        state = tables.volume_states.of(volume.root)
        if volume.removed or copies.role is not Role.ACTIVE or state is not VolumeState.ACTIVE:
            continue
        if tables.xattrs.get(volume.root, LACKS_BACKUP_XATTR):
            unsaved.append(volume.name)
        if copies.partner is None and tables.xattrs.get(volume.root, LACKS_MIRROR_XATTR):
            unmirrored.append(volume.name)
    for names, protection, command in (
        (unsaved, "file backups", "backup run SOURCE -- COMMAND..."),
        (unmirrored, "a mirror", "mirror run SOURCE TARGET"),
    ):
        if names:
            cause = f"volume {names[0]} had {protection} before its move, and has none here"
            if len(names) > 1:
                cause += f" ({len(names)} volumes are affected)"
            remedy = (
                f"run `tidefs {command}`, or accept the lack with `tidefs volume set SOURCE"
                f" {names[0]} --accept-unprotected`"
            )
            yield Alert("MOVED_VOLUME_UNPROTECTED", WARNING, cause, remedy)


def check_retained(leader: Leader) -> Iterator[Alert]:
    """Report the copies that finished moves have left here. One that a recovery has brought back
    may be the only one, so no removal is advised until the recovery is accepted."""
    tables = leader.state.tables
    last = tables.recoveries.last
    repeated = tables.recoveries.repeated_moves() if last and last.is_held else ()
    unexpected = {abs(subject): subject > 0 for subject in repeated}
    finished = (record for record in tables.volume_states.all() if record.coordinator is None)
    moved = (
        tables.volumes.get(record.root) for record in finished if record.state is VolumeState.MOVED
    )
    living = [volume for volume in moved if not volume.removed]
    for volume in (volume for volume in living if volume.root in unexpected):
        cause = f"volume {volume.name} has moved after the restored state, so this copy is"
        if unexpected[volume.root]:
            cause += " outdated"
            remedy = "if its path is missing, run `tidefs volume link` with its new cluster"
        else:
            cause += " incomplete"
            remedy = "run `tidefs volume reopen --writable` for the copy in its former cluster"
        yield Alert("RETAINED_COPY", WARNING, cause, remedy)
    if retained := [volume for volume in living if volume.root not in unexpected]:
        largest = max(retained, key=lambda volume: volume.stored_bytes)
        size = format_size(largest.stored_bytes)
        cause = f"volume {largest.name}, the retained copy of a moved volume, uses {size}"
        if len(retained) > 1:
            total = format_size(sum(volume.stored_bytes for volume in retained))
            cause += f" ({len(retained)} retained copies use {total})"
        remedy = f"`tidefs volume remove SOURCE {largest.name} --force` frees its space"
        yield Alert("RETAINED_COPY", NOTICE, cause, remedy)
