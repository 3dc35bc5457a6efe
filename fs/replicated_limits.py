"""The limits that the replicated state machine uses: all members must have the same values.

Members of two releases apply the same log. If a limit differed, one member would refuse an entry
that another one carries out. So these values are never changed. A new value gets a new name, and
applies from a new cluster version on (``metaserver/state/versions.py``). ``limits.py`` exports
these names for all other code.
"""

_KIB = 1024
_MIB = 1024 * _KIB

# Sessions.
SESSION_SLOTS = 64
READINGS_MAX = 1_024  # inodes in one NoteReadings

# Files and directories.
NAME_MAX_BYTES = 255
SYMLINK_MAX_BYTES = 4_095
XATTR_NAME_MAX_BYTES = 255
XATTR_VALUE_MAX_BYTES = 64 * _KIB
XATTRS_PER_INODE_MAX_BYTES = 64 * _KIB
LINKS_MAX = 1_000_000
INLINE_MAX_BYTES = 16 * _KIB
FILE_MAX_BYTES = 1 << 53
VOLUME_NAME_MAX = 64  # characters
VOLUMES_MAX = 1_000  # searched for a name, and listed in one reply

# Background work of cluster version 3: some milliseconds of CPU in each entry.
MIGRATED_AT_ONCE = 400  # records
PROPAGATED_AT_ONCE = 400  # directories
RESTORED_AT_ONCE = 64  # names from the trash

# Snapshots.
INDEXED_SNAPSHOTS_MAX = 16_000
SNAPSHOTS_MAX = 1_000  # without the index, a read visits each later snapshot
VERSIONS_AT_ONCE = 250  # preserved records that one entry indexes, passes on or deletes
REACH_STEPS_MAX = 256  # present and preserved names of a file and of its ancestors
SCHEDULED_MAX = 400  # of a kind, and of one directory

# Machines with access. All of them are looked at to find one by its name.
ACCESS_NAME_MAX = 64  # characters
ACCESSES_MAX = 4_096

# Chunks.
CHUNK_BYTES = 64 * _MIB
REPLICAS_MAX = 9
CHUNKS_DROPPED_MAX = 1_000  # in one entry: about 10 ms of CPU on each member

# Locks. A grant may split a lock that its owner held, so there may be slightly more than this.
LOCK_END = 1 << 63  # the end of a lock that covers the file however it grows
LOCKS_PER_INODE_MAX = 8_192  # of one kind
LOCK_WAITS_PER_INODE_MAX = 1_024  # of one kind
LOCKS_PER_SESSION_MAX = 32_768  # held and requested

# Quotas, and the budgets of sessions.
QUOTAS_MAX = 4_096  # of users and groups, in all volumes: a status reads the usage of each
BUDGETS_MAX = 64  # of one session
BUDGET_PARTS = 4  # a budget is one such part of what is free
BUDGET_MIN_BYTES = 64 * _KIB
BUDGET_MAX_BYTES = 256 * _MIB
BUDGET_MIN_INODES = 8
BUDGET_MAX_INODES = 16_384

# Modification logs of clients.
LOG_INODES = 1 << 20  # inode numbers that are reserved with a log; from version 3 on, at most
LOG_INODES_MIN = 1_024
LOG_INODES_GROWTH = 8  # a log gets so many times the numbers that its predecessor has used
REINTEGRATED_AT_ONCE_MAX = 256  # changes in one entry: some milliseconds of CPU on the leader
# files that a client may overwrite and sync in place before it reports the change
OVERWRITTEN_MAX = 64
MODLOG_KEPT_MS = 24 * 3_600_000  # after the end of its session, if the client does not return
