"""The name, cause and remedy of every health check. Pure.

docs/reference/health-checks.md is generated from this catalog. The checks themselves are in
`metaserver/service/health/` and `deploy/admin/cluster_report.py`; a test compares the names.
"""

from typing import NamedTuple

from .messages.health import ERROR, NOTICE, WARNING


class Check(NamedTuple):
    """One health check. ``cause`` states the cases in which the severity differs."""

    name: str
    severity: str
    cause: str
    remedy: str


class Group(NamedTuple):
    """The checks of one subject."""

    title: str
    remarks: str
    checks: tuple[Check, ...]


GROUPS = (
    Group(
        "Servers and data",
        "",
        (
            Check(
                "METASERVER_DOWN",
                WARNING,
                "A metaserver has not answered for 2 s",
                "Start it. If its disk is lost, run `tidefs cluster replace`",
            ),
            Check(
                "MAJORITY_AT_RISK",
                WARNING,
                "A metaserver is down, and one more failure stops the cluster",
                "Start or replace the metaservers that are down",
            ),
            Check(
                "METASERVER_BEHIND",
                WARNING,
                "A metaserver lags by more than 10,000 entries, or is receiving a checkpoint",
                "Wait. If it does not catch up, check its disk and network",
            ),
            Check(
                "MEMBER_NOT_VOTING",
                WARNING,
                "The addition of a metaserver is incomplete",
                "Repeat `tidefs cluster add` or `replace`, or remove the member",
            ),
            Check(
                "CHECKPOINT_FAILED",
                WARNING,
                "The leader cannot write a checkpoint, so its log grows",
                "Free space on its disk, or repair the disk",
            ),
            Check(
                "MIGRATION_PAUSED",
                WARNING,
                "The leader lacks the space to migrate metadata after an upgrade",
                "Free the stated amount",
            ),
            Check(
                "METADATA_DISK_LOW",
                WARNING,
                "The leader's disk is close to its reserve",
                "Free space on that disk",
            ),
            Check(
                "METADATA_DISK_FULL",
                WARNING,
                "A metaserver's disk is full. An error on the leader, which refuses changes",
                "Free the stated amount, or move the directory to a larger disk",
            ),
            Check(
                "CHUNKSERVER_DOWN",
                WARNING,
                "A chunkserver is disconnected, or has not answered for 5 s",
                "Start it. If it is lost permanently, run `tidefs chunkserver remove`",
            ),
            Check(
                "ADDRESS_UNREACHABLE",
                WARNING,
                "A server sends heartbeats, but the leader cannot connect to its recorded address",
                "Run `tidefs cluster readdress` on its machine if the address has changed."
                " Otherwise check the firewall and the routes",
            ),
            Check(
                "TOO_FEW_CHUNKSERVERS",
                WARNING,
                "Fewer chunkservers are up than a volume has replicas",
                "Start or add chunkservers, or lower the replica count",
            ),
            Check(
                "DRAIN_BLOCKED",
                WARNING,
                "A drain lacks servers or space, or `move_rate` is 0",
                "Remove the obstacle, or `tidefs chunkserver drain --undo`",
            ),
            Check(
                "CHUNKSERVER_FULL",
                WARNING,
                "A chunkserver has less than 5 % free space",
                "Delete files or snapshots, or add disks or chunkservers",
            ),
            Check(
                "LOW_SPACE",
                WARNING,
                "All chunkservers together have less than 10 % free space. The trash counts as"
                " free",
                "Delete files or snapshots, or add disks or chunkservers",
            ),
            Check(
                "REPLICAS_MISSING",
                WARNING,
                "Chunks have fewer replicas than the replica count of their volume",
                "Wait for re-replication, which needs enough chunkservers with free space",
            ),
            Check(
                "CHUNKS_UNAVAILABLE",
                ERROR,
                "Chunks have no replica on a working disk of a running chunkserver",
                "Start the chunkservers that are down. Repair or mount failed disks, and run"
                " `tidefs disk add`",
            ),
            Check(
                "CHUNKS_LOST",
                ERROR,
                "All chunkservers are up, and none has these chunks. After a restore, their files"
                " were deleted or replaced, or their snapshots removed, since the backup",
                "Rewrite or delete the files that `tidefs fsck` names. Then run `tidefs trash"
                " empty`, and remove the snapshots that hold the chunks",
            ),
            Check(
                "REPLICA_COUNT_LOW",
                WARNING,
                "The cluster's replica count is below 3 and below the number of machines with"
                " chunkservers",
                "Set the count with `tidefs cluster set SOURCE --replicas N`",
            ),
            Check(
                "REPLICAS_ON_ONE_HOST",
                WARNING,
                "All replicas of a chunk are on one host, although another host is up",
                "Wait for the moves, which need free space on another host and a `move_rate`"
                " above 0",
            ),
            Check(
                "BAD_BLOCK",
                WARNING,
                "A block was unreadable or failed its checksum in the last 10 minutes",
                "Check the disk, and run `tidefs fsck --read`",
            ),
            Check(
                "DUPLICATE_ID",
                WARNING,
                "Two running processes have one server id",
                "Stop the duplicate process, and give it a new id and an empty data directory",
            ),
            Check(
                "CLOCK_SKEW",
                WARNING,
                "The clock of a metaserver or chunkserver is more than 10 s from the majority of"
                " the metaservers. Chunkservers of release 0.2 are not checked",
                "Run `timedatectl set-ntp true` on that machine",
            ),
            Check(
                "SCHEDULE_STALLED",
                WARNING,
                "A snapshot schedule failed, or has waited for 30 s",
                "The alert names the obstacle; `tidefs snapshot list` shows all of them",
            ),
            Check(
                "MAINTENANCE",
                NOTICE,
                "A server is in maintenance",
                "`tidefs maintenance stop` ends it early",
            ),
        ),
    ),
    Group(
        "Disks",
        "These checks apply to chunkservers that have, or had, several disks. Each"
        " finding names the host and the path.",
        (
            Check(
                "DISK_FAILED",
                WARNING,
                "A disk is out of service",
                "Repair it and run `tidefs disk add`, or run `tidefs disk remove`",
            ),
            Check(
                "DISK_NEARLY_FULL",
                WARNING,
                "A disk has less than 5 % free",
                "Delete files, or add a disk",
            ),
            Check(
                "DISK_DRAINING",
                NOTICE,
                "A disk is draining or drained",
                "Run `tidefs disk remove` when the disk is empty",
            ),
            Check(
                "DISK_DRAIN_STALLED",
                WARNING,
                "A replica cannot move: the other disks are full or have failed, or the replica"
                " is damaged",
                "Add a disk, or run `tidefs disk drain --undo`. A damaged replica is replaced if"
                " the chunk has another one",
            ),
        ),
    ),
    Group(
        "Backups and recovery",
        "",
        (
            Check(
                "BACKUP_OLD",
                WARNING,
                "The last backup is older than `backup_max_age`",
                "Run `tidefs backup create`",
            ),
            Check(
                "RECOVERY_HOLD",
                WARNING,
                "A recovery or a restore has not been accepted. The check counts the chunks that"
                " belong to no file",
                "Run `tidefs fsck --read`, then `tidefs backup accept`",
            ),
            Check(
                "FORMER_MEMBER",
                WARNING,
                "A metaserver of a replaced group has restarted. A warning while it runs, and a"
                " notice for ten minutes after it has stopped",
                "Run `tidefs cluster rejoin` on its machine, or stop its process. If it runs from a"
                " configuration file, disable its service",
            ),
        ),
    ),
    Group(
        "The certificate authority",
        "",
        (
            Check(
                "AUTHORITY_EXPOSED",
                NOTICE,
                "The access of a machine with a metaserver was removed. The machine that secured"
                " the cluster has no access record, so retiring it raises no notice",
                "Run `tidefs access replace-authority`",
            ),
            Check(
                "AUTHORITY_REPLACEMENT_INCOMPLETE",
                WARNING,
                "A replacement waits for the named machines",
                "Start or upgrade them, or use `--force`",
            ),
            Check(
                "AUTHORITY_REPLACEMENT_MISSED",
                NOTICE,
                "The named machines have not reported that they dropped the old authority",
                "Start a server or a mount there, or remove their access",
            ),
            Check(
                "KEY_REFUSED",
                WARNING,
                "In the last two minutes, a server or a machine asked for a renewal with a key"
                " that is not recorded. A warning if its certificate is valid, so that a"
                " replacement would lock it out; otherwise a notice",
                "Run the `tidefs access readmit` command from its log or error message",
            ),
        ),
    ),
    Group(
        "Checks of the command",
        "`tidefs status` runs these checks itself. It checks processes only if SOURCE is"
        " a cluster directory.",
        (
            Check(
                "NO_LEADER",
                ERROR,
                "No metaserver leads or answers",
                "Check the address, and start a majority of the metaservers. If the disks of a"
                " majority are lost, run `tidefs cluster recover`",
            ),
            Check(
                "NO_ACCESS",
                ERROR,
                "The metaservers refuse this machine: its access is missing, revoked or expired",
                "Run the command that the message names, usually `tidefs access add`, on a machine"
                " that has a metaserver",
            ),
            Check(
                "ADDRESS_MISSING",
                WARNING,
                "This machine does not have the address on which the servers of this directory"
                " listen",
                "Run `tidefs cluster readdress`",
            ),
            Check(
                "SERVER_NOT_RUNNING",
                WARNING,
                "A server of this directory has no process",
                "Run `tidefs up DIR`",
            ),
            Check(
                "SERVER_CRASH_LOOP",
                WARNING,
                "A supervised server has crashed or failed to start three times in a row",
                "Remove the cause that the message and the server's log name. `tidefs up DIR`"
                " starts the server without the delay",
            ),
            Check(
                "SERVER_UNREACHABLE",
                WARNING,
                "A server of this directory runs, but the leader receives no heartbeats from it",
                "Read the server's log",
            ),
            Check(
                "METASERVER_WAITING",
                WARNING,
                "A metaserver of this directory waits to join the group",
                "Run `tidefs cluster add` or `tidefs cluster replace`; the alert has the arguments",
            ),
            Check(
                "METASERVER_REMOVED",
                WARNING,
                "A metaserver of this directory was removed or replaced from another machine",
                "Run `tidefs cluster remove DIR NAME`",
            ),
            Check(
                "METASERVER_DATA_LOST",
                WARNING,
                "The data directory of a metaserver is missing",
                "Run `tidefs cluster replace`",
            ),
            Check(
                "METASERVER_FENCED",
                WARNING,
                "A recovery has replaced the group of a metaserver in this directory",
                "Run `tidefs cluster rejoin`",
            ),
            Check(
                "UNCLASSIFIED",
                WARNING,
                "A leader of release 0.2 or earlier reports a problem; those releases name no"
                " checks",
                "Follow the message",
            ),
        ),
    ),
)
