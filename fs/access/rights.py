"""What a client or a chunkserver may ask of a server over the network. Pure.

The rest is between metaservers: votes, the log, snapshots, what chunkservers are told. A server
lets a request through only if it is named here. Over a Unix socket everything may be asked.
"""

from typing import Any

from ..errors import TideError
from ..messages import (
    access,
    authority,
    check,
    chunk,
    chunkservers,
    clients,
    disks,
    leases,
    locks,
    maintenance,
    meta,
    modlog,
    monitoring,
    names,
    own_snapshots,
    quotas,
    raft,
    recovery,
    replica_count,
    snapshot_usage,
    snapshots,
    trash,
    tree_size,
    volumes,
)
from ..messages.base import METHODS, Request

OF_STRANGERS = frozenset({access.GetAuthority, access.Enrol, authority.Renew})
"""What somebody without an identity may ask."""

OF_ALL_CLIENTS = frozenset(
    {
        *(meta.Lookup, meta.GetAttributes, meta.ReadLink, meta.ReadDirectory, meta.ListXattrs),
        *(meta.GetXattr, meta.GetSpace, meta.Open, meta.GetContent, meta.Release, meta.GetLayout),
        *(meta.ReportFailure, meta.GetStatus, meta.Compound, meta.GetExtents),
        *(meta.OpenSession, meta.ResumeSession, meta.KeepAlive, meta.CloseSession),
        *(meta.Create, meta.MakeDirectory, meta.MakeSymlink, meta.Link, meta.Unlink),
        *(meta.RemoveDirectory, meta.Rename, meta.SetAttributes, meta.SetXattr, meta.RemoveXattr),
        *(meta.Commit, meta.CreateUnnamed, meta.Punch, meta.NoteReadings, meta.Publish),
        *(modlog.BeginLog, modlog.Reintegrate, meta.KeepUpload, meta.DiscardUpload),
        *(trash.Restore, trash.RestoreEntries),
        *(locks.SetLock, locks.Unlock, locks.Withdraw, locks.GetSessionLocks, locks.TestLock),
        *(leases.Claim, leases.Confirm, leases.ClaimFree, leases.GetContents),
        *(chunk.ReadChunk, chunk.WriteChunk, chunk.SyncChunk, chunk.CloneChunk, chunk.LocateChunk),
        *(chunk.GetFingerprints, chunk.GetChunkRanges, chunk.AssembleChunk),
        *(volumes.ListVolumes, raft.GetMember, tree_size.GetTreeSize),
        authority.Renew,
        *(own_snapshots.CreateOwnSnapshot, own_snapshots.RemoveOwnSnapshot),
        *(own_snapshots.SetOwnSchedule, own_snapshots.ListOwnSnapshots),
    }
)

OF_THE_UNLIMITED = frozenset(
    {
        *(volumes.CreateVolume, volumes.SetVolume, volumes.MountVolume, volumes.RemoveVolume),
        *(clients.ListClients, clients.EvictClient),
        *(quotas.SetQuota, quotas.ListQuotas, quotas.ReserveBudgets),
        *(raft.GetDigest, raft.ChangeMembers, raft.TransferLeadership, raft.GetMetrics),
        *(names.FindNames, names.GetNames, locks.ListLocks),
        *(snapshots.CreateSnapshot, snapshots.RemoveSnapshot, snapshots.ListSnapshots),
        *(snapshots.SetSchedule, snapshots.SetTrash, snapshots.ListChanges),
        snapshot_usage.ListSnapshotUsage,
        *(monitoring.GetSamples, monitoring.GetActivity),
        *(check.CheckCopies, check.ReadCopies, check.ListDamage),
        *(check.CheckState, check.RepairState),
        own_snapshots.ListSchedules,
        access.Identify,
        *(chunkservers.ListChunkservers, chunkservers.DrainChunkservers),
        chunkservers.ForgetChunkservers,
        *(maintenance.ListMaintenance, maintenance.StartMaintenance, maintenance.StopMaintenance),
        replica_count.SetReplicaCount,
        *(disks.ListDisks, disks.ChangeDisk),
    }
)
"""What a client may not ask whose access is limited, by any option of `tidefs access add`."""

OF_CLIENTS = OF_ALL_CLIENTS | OF_THE_UNLIMITED

OF_OWNERS = frozenset(
    {
        *(access.ListAccess, access.AddAccess, access.RemoveAccess),
        *(recovery.ReadBackup, recovery.RecordBackup, recovery.AcceptRecovery, recovery.GetLogEnd),
        *(authority.GetReplacement, authority.ReplaceAuthority, authority.Readmit),
    }
)
"""What only the owner of the cluster may ask."""

OF_CHUNKSERVERS = frozenset(
    {
        *(raft.GetMember, chunk.Register, chunk.ReportChunks, chunk.Heartbeat, chunk.ReportBad),
        *(chunk.ReadChunk, chunk.WriteChunk, chunk.SyncChunk, chunk.CloneChunk),
        chunk.GetBlockSums,
        disks.ReportDisks,
        authority.Renew,
    }
)
"""What a chunkserver may ask: who has taken one over has the bytes there, but not the names."""


_WITH_OWNERS = OF_CLIENTS | OF_OWNERS


class HiddenError(TideError):
    """A refusal that the client is to take for a missing inode."""


def reserved(request: Request[Any], of: access.Access | None) -> str | None:
    """The name of what a client with this access may not ask: the request, or a step of it."""
    allowed = OF_CLIENTS
    if of is None or of.is_limited:
        allowed = OF_ALL_CLIENTS
    elif of.is_owner:
        allowed = _WITH_OWNERS
    kinds = [type(request)]
    if isinstance(request, meta.Compound):
        kinds += [METHODS[step.method] for step in request.steps if step.method in METHODS]
    return next((kind.__name__ for kind in kinds if kind not in allowed), None)
