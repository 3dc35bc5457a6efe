"""Checks the states and roles of volumes, and the moves that the cluster coordinates."""

from collections.abc import Iterator

from ....fs.attributes import referral_epoch
from ....fs.messages.referrals import Phase
from ....fs.messages.volumes import VolumeState
from ..move_protocol import is_committed
from ..tables.catalog import Tables
from ..tables.inode import Inode
from ..tables.referrals import StateRecord
from ..volume_rules import SWITCHING
from .finding import Finding, found


def check_referrals(tables: Tables) -> Iterator[Finding]:
    """Yield all findings."""
    linked: dict[tuple[str, int], int] = {}
    for record in tables.volume_states.all():
        root = tables.inodes.get(record.root)
        if root is None or not tables.volumes.exists(record.root):
            yield found(f"the state of volume {record.root}", "there is no such volume")
            continue
        what = f"volume {tables.volumes.get(record.root).name}"
        yield from (found(what, reason) for reason in _of_record(record, root))
        if record.location and linked.setdefault(record.location.key, record.root) != record.root:
            yield found(what, "another referral leads to the same volume")
    for volume in tables.volumes.all():
        if not volume.removed and (root := tables.inodes.get(volume.root)) is not None:
            is_referral = tables.volume_states.of(volume.root) is VolumeState.REFERRAL
            if is_referral != bool(referral_epoch(root.attributes())):
                reason = "its root and its state disagree on whether it is a referral"
                yield found(f"volume {volume.name}", reason)
    for copies in tables.volume_roles.all():
        if not tables.volumes.exists(copies.root):
            yield found(f"the role of volume {copies.root}", "there is no such volume")
    yield from _of_moves(tables)


def _of_record(record: StateRecord, root: Inode) -> Iterator[str]:
    state = record.state
    if (state is VolumeState.REFERRAL) != (record.location is not None):
        yield f"it is in state {state.name}, but has {'a' if record.location else 'no'} location"
    if state is VolumeState.REFERRAL and root.size:
        yield "it is a referral, but has entries"
    if state in (*SWITCHING, VolumeState.ACTIVE) and record.coordinator is None:
        yield f"it is in state {state.name} of a move, but has no coordinator"
    if state is VolumeState.MOVED and root.mounted_in:
        yield "it has moved, but still has a path"


def _of_moves(tables: Tables) -> Iterator[Finding]:
    moving: set[int] = set()
    for move in tables.moves.all():
        what = f"move {move.number} of volume {move.name}"
        progress = move.progress
        is_unanimous = progress.has_source_voted and progress.has_target_voted
        if is_committed(progress.phase) and not is_unanimous:
            yield found(what, "it is committed without both votes")
        if progress.phase is Phase.OPEN:
            if not tables.volumes.exists(move.root):
                yield found(what, "it is open, but there is no such volume")
            elif move.root in moving:
                yield found(what, "another move of the volume is open")
            moving.add(move.root)
