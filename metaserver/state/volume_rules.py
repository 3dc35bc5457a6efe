"""Which requests a volume refuses because of its state. Does no I/O.

| state            | reads                      | changes       |
|------------------|----------------------------|---------------|
| REFERRAL         | only the root's attributes | NOT_SUPPORTED |
| FROZEN, PREPARED | all                        | BUSY          |
| MOVED            | STALE_HANDLE               | STALE_HANDLE  |

A volume in none of these states follows the rules of its role (`role_rules.py`). After a
recovery, its changes get BUSY until it is known not to have moved.
"""

from collections.abc import Iterable
from typing import Any

from ...fs.errors import Code, ErrorData, TideError
from ...fs.ids import ROOT
from ...fs.messages import leases, locks, meta, quotas, snapshots, tails, trash, volumes
from ...fs.messages.base import Request
from ...fs.messages.modlog import Reintegrate
from ...fs.messages.referrals import LinkVolume
from ...fs.messages.replace import Replace
from ...fs.messages.volumes import VolumeState
from ...fs.snapshot_inodes import is_in_trash
from .entries import ChooseStorageClass
from .rights import inodes_of
from .role_rules import check_role, check_volume_request, may_change
from .tables.catalog import Tables
from .trash_view import inode_with_acl

SWITCHING = (VolumeState.FROZEN, VolumeState.PREPARED)

_OF_FILES = (
    meta.Create,
    meta.MakeDirectory,
    meta.MakeSymlink,
    meta.CreateUnnamed,
    meta.Link,
    Replace,
    meta.Unlink,
    meta.RemoveDirectory,
    meta.Rename,
    trash.Restore,
    trash.RestoreEntries,
    trash.PurgeEntries,
    meta.SetAttributes,
    meta.SetXattr,
    meta.RemoveXattr,
    meta.Commit,
    meta.Punch,
    meta.Publish,
    locks.SetLock,
    leases.Claim,
    meta.GetLayout,
    tails.OpenTail,
)
_OF_ONE_INODE: dict[type[Request[Any]], str] = {
    meta.ShareData: "inode",  # its source is only read
    volumes.CreateVolume: "parent",
    volumes.MountVolume: "parent",
    LinkVolume: "parent",
    volumes.SetVolume: "root",
    ChooseStorageClass: "root",
    quotas.SetQuota: "volume",
    snapshots.SetTrash: "volume",
    snapshots.SetSchedule: "directory",
}
"""The field that has the affected inode."""


class FrozenError(TideError):
    """A change must wait for the end of a move. The reply cache does not store this error."""

    def __init__(self, name: str, reason: str = "is moving to another cluster") -> None:
        detail = f"volume {name} {reason}"
        super().__init__(Code.BUSY, detail, data=ErrorData(is_frozen=True))


def moved_error() -> TideError:
    detail = "the volume has moved to another cluster, so use its path again"
    return TideError(Code.STALE_HANDLE, detail, data=ErrorData(is_moved=True))


def volume_of(tables: Tables, number: int) -> int:
    """The volume of an inode that is live or in the trash; otherwise 0."""
    inode = inode_with_acl(tables, number)[0] if is_in_trash(number) else tables.inodes.get(number)
    return 0 if inode is None else inode.volume


def state_at(tables: Tables, inode: int) -> VolumeState:
    """The state of the volume of an inode."""
    states = tables.volume_states
    return states.of(volume_of(tables, inode)) if states.any else VolumeState.ACTIVE


def check_read(tables: Tables, inode: int, *, of_entries: bool = False) -> None:
    """``of_entries``: the request needs the contents of a directory."""
    state = state_at(tables, inode)
    if state is VolumeState.MOVED or (of_entries and state is VolumeState.REFERRAL):
        raise _refusal(tables, inode)


def is_writable(tables: Tables, inode: int, session: int) -> bool:
    """Whether the volume of an inode accepts the changes of a session."""
    if tables.volume_roles.restrict and not may_change(tables, volume_of(tables, inode), session):
        return False
    if tables.volume_states.are_unconfirmed and _may_have_moved(tables, inode):
        return False
    return state_at(tables, inode) is VolumeState.ACTIVE


def check_change(tables: Tables, request: Request[Any], session: int) -> None:
    """Check a change, or a request for the right to make one."""
    if isinstance(request, snapshots.CreateSnapshot):  # a move copies a snapshot
        check_read(tables, request.directory, of_entries=True)
    for inode in _changed(request):
        if tables.volume_states.are_unconfirmed:
            _check_confirmed(tables, inode)
        if state_at(tables, inode) is not VolumeState.ACTIVE:
            is_removal = isinstance(request, meta.Unlink | meta.RemoveDirectory)
            if not (is_removal and tables.volumes.get(volume_of(tables, inode)).removed):
                raise _refusal(tables, inode)
        elif tables.volume_roles.restrict:
            check_role(tables, volume_of(tables, inode), request, session)
    if tables.volume_roles.restrict:
        check_volume_request(tables, request, session)


def check_batch(tables: Tables, batch: Reintegrate) -> None:
    """A batch waits as a whole, because the refusal of one of its changes would be final."""
    for inode in (inode for change in batch.changes for inode in _changed(change.request)):
        if state_at(tables, inode) in SWITCHING:
            raise _refusal(tables, inode)
        if tables.volume_states.are_unconfirmed:
            _check_confirmed(tables, inode)


def _may_have_moved(tables: Tables, inode: int) -> bool:
    volume = volume_of(tables, inode)
    return volume not in (0, ROOT) and not tables.volumes.get(volume).removed


def _check_confirmed(tables: Tables, inode: int) -> None:
    if _may_have_moved(tables, inode):
        raise FrozenError(
            tables.volumes.get(volume_of(tables, inode)).name,
            "may have moved before the recovery, which only a chunkserver can tell: rejoin the"
            " chunkservers, or run `tidefs backup accept`",
        )


def _changed(request: Request[Any]) -> Iterable[int]:
    if isinstance(request, _OF_FILES):
        return inodes_of(request)
    field = _OF_ONE_INODE.get(type(request))
    return () if field is None else (getattr(request, field),)


def _refusal(tables: Tables, inode: int) -> TideError:
    record = tables.volume_states.get(volume_of(tables, inode))
    assert record is not None
    name = tables.volumes.get(record.root).name
    if record.location is not None:
        return TideError(
            Code.NOT_SUPPORTED,
            f"volume {name} is a referral to volume {record.location.volume} of"
            f" {record.location.contact.name}: name that cluster",
        )
    return FrozenError(name) if record.state in SWITCHING else moved_error()
