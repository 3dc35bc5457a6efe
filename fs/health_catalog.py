"""The name, cause and remedy of every health check. Does no I/O.

docs/reference/health-checks.md is generated from this catalog. The checks themselves are in
`metaserver/service/health/` and `deploy/admin/reports/`; a test compares the names.
"""

from typing import NamedTuple

from .messages.health import ERROR, NOTICE, WARNING


class Check(NamedTuple):
    """One health check. ``cause`` states the cases in which the severity differs."""

    name: str
    severity: str
    cause: str
    remedy: str


class CheckGroup(NamedTuple):
    """The checks of one subject."""

    title: str
    remarks: str
    checks: tuple[Check, ...]


GROUPS = (
    CheckGroup(
        "Servers and data",
        "The servers of one machine that are down are one problem. Their effects"
        " (`MAJORITY_AT_RISK`, `TOO_FEW_CHUNKSERVERS` and `REPLICAS_MISSING`) are then notices. The"
        " metrics do not merge findings: they have a `METASERVER_DOWN` or `CHUNKSERVER_DOWN` for"
        " each server, and the effects as warnings.",
        (
            Check(
                "MACHINE_DOWN",
                WARNING,
                "A machine has several servers, and all are down",
                "Run `tidefs up DIR` on it. If it is lost, `tidefs join` a new machine, and run"
                " `tidefs retire`",
            ),
            Check(
                "SERVERS_DOWN",
                WARNING,
                "Several servers of one machine are down, but not all",
                "Run `tidefs up DIR` on that machine",
            ),
            Check(
                "METASERVER_DOWN",
                WARNING,
                "A metaserver has not answered for 2 s",
                "If the metaserver does not run, start it. If its data is lost or an old copy, run"
                " `tidefs cluster replace`",
            ),
            Check(
                "MAJORITY_AT_RISK",
                WARNING,
                "A metaserver is down, and if one more fails, no file can be read or changed",
                "Start or replace the metaservers that are down",
            ),
            Check(
                "METASERVER_BEHIND",
                WARNING,
                "A metaserver lags the leader by more than 10,000 log entries, or is receiving a"
                " checkpoint. For a spare, the severity is notice",
                "Wait. If it does not catch up, check its disk and network",
            ),
            Check(
                "SINGLE_POINT_OF_FAILURE",
                WARNING,
                "The servers are on three or more machines, but one of them has all chunkservers,"
                " or at least half of the voting metaservers",
                "Give three machines a chunkserver and one voting metaserver each, with `tidefs"
                " invite`, `tidefs chunkserver add`, `tidefs cluster add` or `tidefs cluster"
                " replace`",
            ),
            Check(
                "CHANGE_PENDING",
                NOTICE,
                "The leader is changing the voters, raising the replica count, or retiring a"
                " machine",
                "None: the work continues by itself",
            ),
            Check(
                "CHANGE_BLOCKED",
                WARNING,
                "A retirement or a change of the voters waits for a server that is down, for a"
                " spare, or for space",
                "Do what the finding says, and the work continues by itself. `tidefs retire --undo`"
                " ends a retirement",
            ),
            Check(
                "CHECKPOINT_FAILED",
                WARNING,
                "The leader cannot write a checkpoint, so its operation log keeps growing",
                "Free space on the leader's disk, or repair the disk",
            ),
            Check(
                "METADATA_DISK_FAILING",
                WARNING,
                "In the last 24 hours, the disk of a metaserver has lost or damaged a part of the"
                " working copy, or the server has crashed with a signal such as SIGBUS. The server"
                " has rebuilt the copy, and no change is lost",
                "Check the disk and the kernel's log, and replace a failing disk. A restart of the"
                " metaserver clears the warning",
            ),
            Check(
                "METADATA_DISK_LOW",
                WARNING,
                "The free space on the leader's disk is below twice the reserve. The reserve is"
                " 32 MiB, or 5 % of a disk below 640 MiB",
                "Free space on the leader's disk",
            ),
            Check(
                "METADATA_DISK_FULL",
                WARNING,
                "The free space on a metaserver's disk is below the reserve. On the leader's"
                " disk, the severity is error, because changes to the file system then fail with"
                " ENOSPC",
                "Free the space that the finding states, or move the metaserver's data directory"
                " to a larger disk",
            ),
            Check(
                "CHUNKSERVER_DOWN",
                WARNING,
                "A chunkserver is disconnected, or has not answered for 5 s",
                "Start the chunkserver. If it is lost permanently, run `tidefs chunkserver remove`",
            ),
            Check(
                "ADDRESS_UNREACHABLE",
                WARNING,
                "A server sends heartbeats, but the leader cannot connect to its recorded address,"
                " or large packets between the leader and a chunkserver are dropped",
                "If the address of the server's machine has changed, run `tidefs cluster"
                " readdress` on that machine. Otherwise check the firewall, the routes and the MTU",
            ),
            Check(
                "INTERNAL_ERROR",
                WARNING,
                "A running metaserver, chunkserver or mount has logged a traceback, which shows a"
                " bug in TideFS. A mount without a connection appears only in `tidefs status` on"
                " its own machine",
                "Report the bug with the log that the finding names. The finding ends with the"
                " process: restart the server, or run `tidefs mount --takeover`",
            ),
            Check(
                "TOO_FEW_CHUNKSERVERS",
                WARNING,
                "The number of chunkservers that are up is below the replica count of a volume",
                "Start or add chunkservers, or lower the replica count",
            ),
            Check(
                "DRAIN_BLOCKED",
                WARNING,
                "A chunkserver cannot be drained: the other chunkservers are too few, those that"
                " lack its chunks are too full, the moves fail, its last chunks have no good"
                " replica, or the configuration key `move_rate` is 0",
                "Add chunkservers or space, or raise `move_rate`. `tidefs chunkserver drain"
                " --undo` cancels the drain",
            ),
            Check(
                "CHUNKSERVER_FULL",
                WARNING,
                "A chunkserver has less than 5 % free space",
                "Delete files or snapshots, or add disks or chunkservers",
            ),
            Check(
                "INODES_LOW",
                WARNING,
                "A server's disk has at most 256 free inodes, and at most 5 % of its inodes are"
                " free. It gets no new replicas. A metaserver's disk appears in `tidefs status`,"
                " but not in the metrics",
                "Delete files on that disk",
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
                "Chunks have fewer replicas than the replica count of their volume, or stripes"
                " lack parts",
                "Wait for re-replication. If the finding says that it cannot finish, start or add"
                " chunkservers, free space on them, or lower the replica count",
            ),
            Check(
                "CHUNKS_UNAVAILABLE",
                ERROR,
                "Chunks have no replica on a working disk of a running chunkserver, or only"
                " replicas that have lost power, while a better one may return. The finding names"
                " the first files",
                "Start the chunkservers that are down. Repair or mount failed disks, and run"
                " `tidefs disk add`. For the disks of a lost chunkserver, run `tidefs disk adopt`."
                " To stop waiting for a better replica, remove its chunkserver or its disk",
            ),
            Check(
                "CHUNKS_LOST",
                ERROR,
                "Data is lost: all chunkservers are up, and none has a replica of certain chunks."
                " The causes are a power loss before a file was synced, removed disks, and a"
                " restore or a recovery"
                " that brought back a deleted or replaced file or snapshot",
                "If a removed disk is still readable, use `tidefs disk adopt`. Otherwise"
                " rewrite or delete the files that `tidefs fsck` names. Then purge the old files"
                " with `tidefs trash empty`, and remove the snapshots that `tidefs fsck` names",
            ),
            Check(
                "REPLICA_COUNT_LOW",
                WARNING,
                "The cluster's replica count is below 3, and also below the number of machines"
                " with chunkservers. The severity is notice if an administrator has set that"
                " count, or if every volume has its own count",
                "Raise or confirm the count with `tidefs cluster set SOURCE --replicas N`",
            ),
            Check(
                "REPLICAS_ON_ONE_HOST",
                WARNING,
                "All replicas of a chunk are on one host, although another host is up",
                "Wait while the leader moves replicas to another host. That host needs free"
                " space, and the configuration key `move_rate` must be above 0",
            ),
            Check(
                "STORAGE_CLASS_UNMET",
                WARNING,
                "Data cannot move to the label of its storage class, or stripes cannot be built,"
                " moved or dissolved. The severity is notice during a maintenance, and while"
                " replicas stay for a metadata backup",
                "Start, label or add chunkservers, free space on them, or change the class",
            ),
            Check(
                "PARITY_UNSUPPORTED",
                WARNING,
                "A chunkserver has parts of stripes, but lacks pyeclib",
                "Install the extra `parity` there, and restart the chunkserver",
            ),
            Check(
                "BAD_BLOCK",
                WARNING,
                "A block of a replica was unreadable or failed its checksum in the last 10 minutes",
                "Check the disk, and run `tidefs fsck --read`",
            ),
            Check(
                "SCRUB_OVERDUE",
                WARNING,
                "The scrub has not verified all data of a disk in the last 30 days",
                "Leave the chunkserver running, and raise or remove its configuration key `scrub`",
            ),
            Check(
                "CHUNKSERVER_STARTING",
                NOTICE,
                "A chunkserver without a valid index reads the header of each chunk",
                "None: its files can be used meanwhile",
            ),
            Check(
                "CHUNKSERVER_REVERTED",
                WARNING,
                "A chunkserver has returned with an old image of its disks. Its replicas are being"
                " verified, or some had no other replica to compare with in the last 24 hours",
                "Start all other chunkservers. Compare recently written files with a backup",
            ),
            Check(
                "REPLICAS_DIFFER",
                WARNING,
                "`tidefs fsck --read` has found replicas of one chunk with different data. A new"
                " leader does not know of the finding",
                "Follow the report of `tidefs fsck --read`, and run that command again",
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
                "The clock of a metaserver or chunkserver differs by more than 10 s from the"
                " clocks of a majority of the metaservers. Files get wrong timestamps only if the"
                " leader's clock is wrong and no majority agrees on the time. Sessions and leases"
                " are unaffected",
                "Run `timedatectl set-ntp true` on the machine of that server",
            ),
            Check(
                "SCHEDULE_STALLED",
                WARNING,
                "A scheduled snapshot has failed, or has been waiting for 30 s",
                "Remove the cause that the finding names. `tidefs snapshot list SOURCE` shows the"
                " cause for every schedule",
            ),
            Check(
                "MAINTENANCE",
                NOTICE,
                "A server is in maintenance",
                "No action is needed. `tidefs maintenance stop` ends the maintenance early",
            ),
        ),
    ),
    CheckGroup(
        "Disks",
        "These checks apply to chunkservers that have, or had, several disks. Each"
        " finding names the host and the path.",
        (
            Check(
                "DISK_FAILED",
                WARNING,
                "A disk has failed or is not mounted, and the chunkserver has stopped using it",
                "Repair or mount the disk and run `tidefs disk add`, or abandon it with `tidefs"
                " disk remove`",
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
                "A replica cannot move off a draining disk: the chunkserver's other disks are"
                " full or have failed, or the replica is damaged",
                "Add a disk, or cancel the drain with `tidefs disk drain --undo`. A damaged"
                " replica is replaced automatically if the chunk has an intact replica",
            ),
        ),
    ),
    CheckGroup(
        "Backups and recovery",
        "",
        (
            Check(
                "BACKUP_OLD",
                WARNING,
                "The last metadata backup is older than the configuration key `backup_max_age`"
                " allows (by default 7 days) or than the move of a volume, or the key is set and no"
                " backup exists",
                "Run `tidefs backup create`",
            ),
            Check(
                "BACKUP_UNPINNED",
                WARNING,
                "The last metadata backup does not pin its chunks: the pin could not be created,"
                " has expired, or was given up for lack of space",
                "Run `tidefs backup create`, or accept the risk with `tidefs backup release`",
            ),
            Check(
                "FILE_BACKUP_OLD",
                WARNING,
                "The last complete file backup is older than the configuration key"
                " `file_backup_max_age` allows (by default 7 days), or the key is set and no file"
                " backup exists",
                "Run `tidefs backup run`, or read the log of the service that runs it",
            ),
            Check(
                "FILE_BACKUP_FAILED",
                WARNING,
                "The last `tidefs backup run` has failed or was interrupted. `file_backup_max_age`"
                " 0 disables the check",
                "Read the output of the command or the log of its service, remove the cause, and"
                " repeat the backup",
            ),
            Check(
                "RESTORE_UNFINISHED",
                WARNING,
                "`tidefs backup restore-files` is running, or has failed",
                "Wait for the command, or repeat it",
            ),
            Check(
                "MIRROR_LAG",
                WARNING,
                "On the target of a mirror: the last complete round of a volume is older than"
                " three intervals of `--every`, or than 3 days without that option. Meanwhile the"
                " common snapshot retains deleted data on the source",
                "Read the output of `tidefs mirror run` or the log of its service, and remove the"
                " cause",
            ),
            Check(
                "MIRROR_UNPROTECTED",
                WARNING,
                "On the target of a mirror: a promotion would not serve a volume of the source as"
                " it should, and that volume is not excluded",
                "Follow the remedy that `tidefs mirror promote --dry-run` prints, or exclude the"
                " volume with `tidefs mirror run --exclude`",
            ),
            Check(
                "TWO_ACTIVE_COPIES",
                WARNING,
                "A mirror command has found that a volume accepts changes in this cluster and in"
                " another. Both clusters report it",
                "Run `tidefs mirror demote OLD NEW`. If the other cluster is gone for good, run"
                " `tidefs mirror promote --force` for this one",
            ),
            Check(
                "VOLUMES_RETIRED",
                NOTICE,
                "`tidefs mirror demote` has made volumes read-only",
                "Finish the switch: repeat that command if it has failed, promote the other"
                " cluster, and mirror from there to this one",
            ),
            Check(
                "RECOVERY_HOLD",
                WARNING,
                "Garbage collection is suspended, because a recovery or a restore has not been"
                " accepted. The finding counts the chunks that belong to no file; they are deleted"
                " after `tidefs backup accept`",
                "Run `tidefs fsck --read`, then `tidefs backup accept`",
            ),
            Check(
                "FORMER_MEMBER",
                WARNING,
                "A metaserver from before a recovery or a restore has restarted. The severity is"
                " warning while it runs, and notice for ten minutes after it has stopped",
                "Run `tidefs cluster rejoin` on its machine, or stop its process. If it runs from a"
                " configuration file, disable its service",
            ),
        ),
    ),
    CheckGroup(
        "Several clusters",
        "`tidefs status` and the dashboard ask the member clusters themselves, with the access of"
        " the user. So only the first three checks appear in the metrics.",
        (
            Check(
                "MOVE_UNFINISHED",
                WARNING,
                "The switch of a volume to another cluster began over a minute ago. On a source or"
                " target that only has to report its last step, the severity is notice",
                "Start the cluster that the finding names, or repair the network. Only if a"
                " cluster is lost for good, run `tidefs volume reopen --force`",
            ),
            Check(
                "MIGRATION_INCOMING",
                NOTICE,
                "A migration into this cluster is running, or was interrupted",
                "Repeat `tidefs volume migrate`, or remove the volumes `NAME.incoming` and"
                " `NAME.migration`, and the migration's snapshots in the source",
            ),
            Check(
                "MOVED_VOLUME_UNPROTECTED",
                WARNING,
                "A volume had file backups or a mirror before it moved to this cluster, and has"
                " none here yet",
                "Run `tidefs backup run` or `tidefs mirror run` for this cluster, or accept the"
                " lack with `tidefs volume set --accept-unprotected`",
            ),
            Check(
                "RETAINED_COPY",
                NOTICE,
                "A volume has moved to another cluster, and its old copy still uses space. The"
                " severity is warning if a restore has brought the copy back, until"
                " `tidefs backup accept`",
                "Back up the volume in its new cluster, then run `tidefs volume remove --force`",
            ),
            Check(
                "MEMBER_CLUSTER_UNREACHABLE",
                WARNING,
                "No leader of a member cluster answers within 4 s",
                "Start that cluster. If its addresses have changed, repeat `tidefs volume link`",
            ),
            Check(
                "MEMBER_CLUSTER_WRONG",
                WARNING,
                "A cluster with another id answers at the addresses of a member cluster",
                "Repeat `tidefs volume link` with the right addresses. If the cluster was"
                " replaced, run `tidefs volume unlink` first",
            ),
            Check(
                "MEMBER_CLUSTER_NO_ACCESS",
                NOTICE,
                "This user has no access to a member cluster, or to a linked volume",
                "Get a token from `tidefs access add` for that cluster, and use it in the command"
                " that the finding states",
            ),
            Check(
                "MEMBER_CLUSTER_UNHEALTHY",
                NOTICE,
                "A member cluster has a warning or an error",
                "Run `tidefs status` for that cluster",
            ),
            Check(
                "REFERRAL_DANGLING",
                WARNING,
                "The volume to which a referral leads was removed, or has moved",
                "Run `tidefs volume unlink`, and link the volume where it is now",
            ),
        ),
    ),
    CheckGroup(
        "The certificate authority",
        "",
        (
            Check(
                "ACCESS_SUSPENDED",
                WARNING,
                "A restore or a recovery has lost the last change of a machine's limits, or of a"
                " user, so the machine or the user's machines are refused",
                "Run `tidefs access set` or `tidefs user set`, or remove the machine or the user",
            ),
            Check(
                "AUTHORITY_EXPOSED",
                NOTICE,
                "A machine with a metaserver has lost its access, but still knows the authority's"
                " key. The machine on which the cluster was created also knows the key, but this"
                " check does not detect its retirement",
                "Run `tidefs access replace-authority`",
            ),
            Check(
                "AUTHORITY_REPLACEMENT_INCOMPLETE",
                WARNING,
                "A replacement of the authority waits for the machines that the finding names",
                "Start these machines, or continue without them: `tidefs access"
                " replace-authority --force`",
            ),
            Check(
                "AUTHORITY_REPLACEMENT_MISSED",
                NOTICE,
                "The authority was replaced, but the machines that the finding names may still"
                " trust the old authority",
                "Start a server or a mount on each of these machines, or remove their access",
            ),
            Check(
                "KEY_REFUSED",
                WARNING,
                "In the last two minutes, a server or a client was refused a new certificate,"
                " because the cluster has not recorded its key. The severity is warning if its"
                " current certificate is valid, because replacing the authority would lock it out,"
                " and otherwise notice",
                "On a machine with a metaserver, run the `tidefs access readmit` command that the"
                " refused machine shows in its log or error message",
            ),
        ),
    ),
    CheckGroup(
        "Checks that need no leader",
        "`tidefs status` runs these checks itself. It checks the servers of the local machine"
        " only if its argument SOURCE is a cluster directory, which is called DIR below.",
        (
            Check(
                "NO_LEADER",
                ERROR,
                "No metaserver answers, or the metaservers that answer have no leader",
                "Check the address in SOURCE, name resolution and the network, and start a majority"
                " of the metaservers. Only if the disks of a majority are lost, run `tidefs cluster"
                " recover`",
            ),
            Check(
                "METADATA_UPGRADING",
                ERROR,
                "The leader converts the metadata of an earlier release, and serves clients only"
                " afterwards",
                "Wait; the finding states the progress, or the disk space to free",
            ),
            Check(
                "NO_ACCESS",
                ERROR,
                "The metaservers refuse this machine: its access is missing, revoked or expired",
                "Run the command that the message names, usually `tidefs access add`, on a machine"
                " that has a metaserver",
            ),
            Check(
                "MOUNT_DEAD",
                WARNING,
                "The process of a mount on this machine has ended, so its files cannot be"
                " accessed. The severity is notice unless SOURCE is that mount point",
                "Mount it again, or run `tidefs umount`",
            ),
            Check(
                "MOUNT_PAUSED",
                WARNING,
                "The servers refuse a mount on this machine, because it runs another release. Calls"
                " on the mount wait, unless it is in mode `coda`",
                "Install the same release on all machines, and mount again",
            ),
            Check(
                "MOUNT_UNRESPONSIVE",
                WARNING,
                "The process of a mount on this machine is stopped or frozen, so calls on the mount"
                " wait. The severity is notice unless SOURCE is that mount point",
                "Continue the process, for example with `kill -CONT`",
            ),
            Check(
                "ADDRESS_MISSING",
                WARNING,
                "The servers of DIR are configured to listen on an IP address that this machine"
                " does not have, or on a host name that cannot be resolved",
                "Run `tidefs cluster readdress`, or repair name resolution",
            ),
            Check(
                "SERVER_NOT_RUNNING",
                WARNING,
                "Servers of DIR are not running. If the leader reports them as down, only its"
                " finding appears",
                "Run `tidefs up DIR`",
            ),
            Check(
                "SERVER_CRASH_LOOP",
                WARNING,
                "A supervised server has crashed or failed to start three times in a row",
                "Remove the cause, which is in the finding or the server's log. `tidefs up DIR`"
                " then starts the server without waiting for the supervisor's next attempt",
            ),
            Check(
                "SERVER_UNREACHABLE",
                WARNING,
                "A server of DIR runs, but the leader receives no heartbeats from it",
                "Read the server's log",
            ),
            Check(
                "METASERVER_WAITING",
                WARNING,
                "A metaserver of DIR waits to join the group",
                "Run `tidefs cluster add` or `tidefs cluster replace` with the arguments that the"
                " finding shows",
            ),
            Check(
                "METASERVER_REMOVED",
                WARNING,
                "A command on another machine has removed or replaced a metaserver of DIR",
                "Run `tidefs cluster remove DIR NAME` with the name of that metaserver, such as"
                " meta-1",
            ),
            Check(
                "METASERVER_DATA_LOST",
                WARNING,
                "The data directory of a metaserver is missing",
                "Run `tidefs cluster replace`",
            ),
            Check(
                "METASERVER_REVERTED",
                WARNING,
                "A running metaserver on any machine lacks log entries that it has"
                " acknowledged, as after the revert of a virtual machine. Or all metaservers lack"
                " a state that chunkservers know, and so do not use these",
                "Run `tidefs cluster replace`. For all metaservers, restore a backup",
            ),
            Check(
                "METASERVER_FENCED",
                WARNING,
                "A metaserver of DIR cannot run, because a recovery or a restore has replaced its"
                " group",
                "Run `tidefs cluster rejoin`",
            ),
        ),
    ),
)
