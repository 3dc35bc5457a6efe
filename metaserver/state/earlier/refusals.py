"""The requests that a cluster version does not have yet, and the error for each.

The codes and texts differ because each is that of a release, and all members must answer an entry
alike. Clients do not retry on NOT_SUPPORTED: an upgrade may take days.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ....fs.errors import Code, TideError
from ....fs.messages.access import AddAccess, ListAccess, RemoveAccess
from ....fs.messages.base import Request
from ....fs.messages.chunkservers import DrainChunkservers, ForgetChunkservers
from ....fs.messages.clones import CloneAsUser
from ....fs.messages.feed import ReportCloses
from ....fs.messages.meta import SHARING_VERSION, ShareData
from ....fs.messages.modlog import XATTR_CHANGES, Reintegrate
from ....fs.messages.quotas import ReserveBudgets, SetQuota
from ....fs.messages.referrals import AbortMove, BeginMove, LinkVolume, ReopenVolume, SetContact
from ....fs.messages.replace import Replace
from ....fs.messages.roles import NoteCopies, SetRole
from ....fs.messages.snapshots import CreateSnapshot, SetSchedule, SetTrash
from ....fs.messages.tails import CloseTail, OpenTail
from .. import entries
from ..versions import Rules


class _Refusal(NamedTuple):
    """``requests`` fail with this error while ``rule`` is not in force."""

    rule: Callable[[Rules], bool]
    requests: Sequence[type[Request[Any]]]
    detail: str
    code: Code = Code.NOT_SUPPORTED


_NEEDS_0_2 = "not all metaservers run the new release yet: upgrade the others first"
_NEEDS_0_3 = "not all metaservers run release 0.3 or later: upgrade them first"
_NEEDS_0_5 = "not all metaservers run release 0.5 or later: upgrade them first"
_NEEDS_0_6 = "not all metaservers run release 0.6 or later: upgrade them first"

_REFUSALS = (
    _Refusal(
        lambda rules: rules.access,
        (entries.SecureCluster, entries.UseToken, AddAccess, RemoveAccess, ListAccess),
        _NEEDS_0_2,
    ),
    _Refusal(
        lambda rules: rules.corrections,
        (entries.CorrectRecords, entries.Reconnect, entries.CorrectCounts, entries.RaiseNumbers),
        _NEEDS_0_2,
    ),
    _Refusal(lambda rules: rules.snapshots, (CreateSnapshot, SetSchedule, SetTrash), _NEEDS_0_2),
    _Refusal(
        lambda rules: rules.draining,
        (DrainChunkservers, ForgetChunkservers),
        "not all metaservers run the new release yet: upgrade them first",
    ),
    _Refusal(
        lambda rules: rules.draining,
        (entries.DrainServers, entries.ForgetServers),
        "not all metaservers run the new release yet",
        Code.UNAVAILABLE,
    ),
    _Refusal(
        lambda rules: rules.cluster_settings,
        (entries.ChooseReplicaCount, entries.SetWindows),
        _NEEDS_0_3,
    ),
    _Refusal(
        lambda rules: rules.authority_replacement,
        (
            entries.RecordKey,
            entries.BeginReplacement,
            entries.ForceReplacement,
            entries.AdvanceReplacement,
        ),
        "replacing the authority needs release 0.3 on all metaservers: upgrade them first",
    ),
    _Refusal(
        lambda rules: rules.replacement,
        (Replace,),
        "Replace needs cluster version 3",
        Code.UNKNOWN_METHOD,
    ),
    _Refusal(lambda rules: rules.recovery, (entries.NoteBackup, entries.EndHold), _NEEDS_0_3),
    _Refusal(
        lambda rules: rules.backup_pins,
        (entries.PinChunks, entries.EndPins),
        "pins need cluster version 4: upgrade all metaservers",
    ),
    _Refusal(lambda rules: rules.generations, (entries.NoteGeneration,), _NEEDS_0_5),
    _Refusal(
        lambda rules: rules.referrals,
        (LinkVolume, SetContact, BeginMove, AbortMove, entries.JoinMove, ReopenVolume),
        _NEEDS_0_5,
    ),
    _Refusal(
        lambda rules: rules.shared_data,
        (ShareData,),
        f"ShareData needs cluster version {SHARING_VERSION}",
        Code.UNKNOWN_METHOD,
    ),
    _Refusal(
        lambda rules: rules.shared_data,
        (CloneAsUser,),
        f"a clone needs cluster version {SHARING_VERSION}",
    ),
    _Refusal(lambda rules: rules.volume_roles, (SetRole, NoteCopies), _NEEDS_0_6),
    _Refusal(
        lambda rules: rules.open_tails,
        (OpenTail, CloseTail),
        "open tails need release 0.6 on all metaservers",
    ),
)
_BY_METHOD = {request.METHOD: refusal for refusal in _REFUSALS for request in refusal.requests}

_NEED_MIGRATION = frozenset(
    request.METHOD
    for request in (
        SetQuota,
        ReserveBudgets,
        entries.CorrectUsage,
        entries.KeepFeed,
        entries.TrimFeed,
        ReportCloses,
        CloneAsUser,
    )
)


def check_available(rules: Rules, request: type[Request[Any]]) -> None:
    """Raise the error of a request that these rules do not have. ``decide`` calls this for every
    operation; the leader calls it for the requests that it does not log."""
    refusal = _BY_METHOD.get(request.METHOD)
    if refusal is not None and not refusal.rule(rules):
        raise TideError(refusal.code, refusal.detail)
    if request.METHOD in _NEED_MIGRATION:
        check_migrated(rules)


def check_migrated(rules: Rules) -> None:
    """Raise NOT_SUPPORTED until the migration is complete."""
    if rules.is_migrated:
        return
    if rules.writes_back_references:
        reason = "the metadata is being migrated: `tidefs status` shows the progress"
    else:
        reason = "not all metaservers run release 0.3 or later: upgrade the others first"
    raise TideError(Code.NOT_SUPPORTED, reason)


def check_batched_changes(rules: Rules, batch: Reintegrate) -> None:
    """Raise MALFORMED for a batch with a kind of change that these rules do not have in batches."""
    changes = [batched.request for batched in batch.changes]
    takes_xattrs = batch.guards is not None or rules.buffered_xattrs
    if not takes_xattrs and any(isinstance(change, XATTR_CHANGES) for change in changes):
        raise TideError(Code.MALFORMED, "an extended attribute outside a transaction")
    if not rules.shared_data and any(type(change) is ShareData for change in changes):
        raise TideError(Code.MALFORMED, f"method {ShareData.METHOD:#06x} in a write-back log")
