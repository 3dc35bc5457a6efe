"""The name and the meaning of every metric. Pure. docs/monitoring.md lists them with their labels.

A name that ends in ``_total`` is a counter, one that ends in ``_duration_seconds`` is a histogram,
and any other is a gauge. Released names never change.
"""

from ... import __version__
from ..messages.monitoring import Sample

PREFIX = "tidefs_"
MOUNT = "mount"
"""The role of a mount in ``process_info``."""

HELP = {
    # every process
    "process_info": "Always 1. The labels describe the process.",
    # every server
    "disk_size_bytes": "Size of the storage that the server may use.",
    "disk_free_bytes": "Free space in the storage that the server may use.",
    "request_duration_seconds": "Time from the arrival of a request to its answer.",
    "request_errors_total": "Requests that were answered with an error.",
    "payload_received_bytes_total": "Payload bytes in requests.",
    "payload_sent_bytes_total": "Payload bytes in replies.",
    # every metaserver
    "up": "1 if the metaserver answers, else 0.",
    "raft_term": "Current Raft term.",
    "raft_leads": "1 on the leader, else 0.",
    "raft_commit_index": "Last log entry that is known to be durable on a majority.",
    "raft_applied_index": "Last log entry that was applied to the state.",
    "raft_elections_total": "Elections in which the metaserver was a candidate.",
    "raft_lag_max": "Log entries that the slowest member lacks; 0 on a follower.",
    "log_first_index": "First entry in the log.",
    "log_last_index": "Last entry in the log.",
    "log_syncs_total": "Syncs of the log; one sync can cover many entries.",
    "entries_applied_total": "Log entries applied.",
    "cluster_version": "Version of the rules by which the log is applied.",
    "session_lease_told_ms": "Longest session lease that a live session may have been granted.",
    "locks_held": "File locks that clients hold.",
    "locks_waiting": "File locks that clients wait for.",
    "promises_held": "Cache leases that clients hold; 0 on a follower.",
    "recalls_waiting": "Lease recalls in progress; 0 on a follower.",
    "recalls_sent_total": "Lease recalls sent.",
    "recalls_answered_total": "Lease recalls that clients answered.",
    "recall_longest_ms": "Duration of the longest lease recall since the start.",
    "recall_sessions_ended_total": "Sessions ended because they did not answer a recall in time.",
    "checkpoint_index": "Log entry of the newest checkpoint.",
    "checkpoint_age_s": "Age of the newest checkpoint; -1 if it is older than the process.",
    "snapshots_sent_total": "Checkpoints sent to other members.",
    "snapshots_installed_total": "Checkpoints received from other members.",
    # the leader
    "health_check": "Findings of a health check; absent while the check passes.",
    "health_findings": "Findings of all health checks.",
    "space_size_bytes": "Capacity of all chunkservers, before replication.",
    "space_free_bytes": "Free space of the chunkservers that are up, before replication.",
    "stored_bytes": "File data outside the trash, for one replica.",
    "inodes": "Files, directories and links outside the trash.",
    "sessions": "Client sessions.",
    "replicas_wanted": "Default number of replicas of a chunk.",
    "chunks": "Chunks of file data.",
    "chunks_under_replicated": "Chunks with fewer replicas than wanted.",
    "chunks_unavailable": "Chunks without a replica on a chunkserver that is up, except lost ones.",
    "chunks_lost": "Chunks without a replica although all chunkservers are up.",
    "chunkserver_up": "1 if the chunkserver is connected to the leader, else 0.",
    "chunkserver_draining": "1 if the chunkserver is being drained, else 0.",
    "chunkserver_size_bytes": "Capacity of the chunkserver, as last reported.",
    "chunkserver_free_bytes": "Free space of the chunkserver, as last reported.",
    "chunkserver_replicas": "Replicas on the chunkserver.",
    "chunkserver_disk_up": "1 if the disk is in service, 0 if it has failed.",
    "chunkserver_disk_draining": "1 if the disk is draining or drained, else 0.",
    "chunkserver_disk_size_bytes": "Capacity of the disk; 0 if it has failed.",
    "chunkserver_disk_free_bytes": "Free space of the disk; 0 if it has failed.",
    "chunkserver_disk_replicas": "Replicas on the disk; 0 if it has failed.",
    "maintenance_remaining_seconds": "Time left in maintenance mode; 0 for a server outside it.",
    "last_backup_timestamp_seconds": "Unix time of the last metadata backup; 0 if there is none.",
    "snapshots": "Snapshots of directories.",
    "snapshot_bytes": "Data that only snapshots hold, for one replica.",
    "trash_bytes": "File data in the trash, for one replica.",
    "trash_inodes": "Inodes in the trash.",
    "volume_stored_bytes": "File data of the volume outside the trash, for one replica.",
    "volume_inodes": "Inodes of the volume outside the trash.",
    "volume_limit_bytes": "Byte quota of the volume; absent without one.",
    "volume_limit_inodes": "Inode quota of the volume; absent without one.",
    "volume_replicas_wanted": "Number of replicas of each chunk of the volume.",
    "volume_snapshots": "Snapshots in the volume.",
    "volume_trash_bytes": "File data in the trash of the volume, for one replica.",
    "quota_used_bytes": "File data of a user or group that has a byte quota.",
    "quota_limit_bytes": "Byte quota of a user or group.",
    "quota_used_inodes": "Inodes of a user or group that has an inode quota.",
    "quota_limit_inodes": "Inode quota of a user or group.",
    "quotas_omitted": "Quotas of users and groups that exceed the limit of time series.",
    # every mount
    "mount_connected": "1 if the mount has a session on the leader, else 0.",
    "mount_operations_total": "Requests of the kernel.",
    "mount_wait_duration_seconds": "Latency of the kernel's requests not answered from memory.",
    "mount_requests_total": "Requests sent to servers; each attempt counts.",
    "mount_transfer_duration_seconds": "Latency of operations on chunks.",
    "mount_read_bytes_total": "Bytes read from chunks.",
    "mount_written_bytes_total": "Bytes written to chunks, for one replica.",
    "mount_recalls_total": "Inodes whose cache lease was recalled.",
    "mount_dirty_bytes": "Written bytes that are not on the servers yet.",
    "mount_offline_changes": "Changes in the offline log that are not reintegrated yet.",
    "mount_conflicts": "Unresolved conflicts.",
}


def help_of(name: str) -> str:
    """The meaning of a metric, which may come from a server of another release."""
    return HELP.get(name, "A metric of another release of TideFS.")


def type_of(name: str) -> str:
    """The Prometheus type of a metric."""
    if name.endswith("_total"):
        return "counter"
    return "histogram" if name.endswith("_duration_seconds") else "gauge"


def process_info(role: str, **labels: str) -> Sample:
    """The sample that identifies this process."""
    return Sample("process_info", 1, {"role": role, "version": __version__, **labels})


def labelled(samples: list[Sample], **labels: str) -> list[Sample]:
    """The samples with additional labels."""
    return [Sample(one.name, one.value, one.labels | labels, one.buckets) for one in samples]
