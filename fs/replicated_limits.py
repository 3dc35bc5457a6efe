"""The limits of the replicated state machine, which must be equal on all members.

Later releases replay the same log. If a limit differed, one would reject an entry that another has
applied. So a value changes only with a new cluster version, and `metaserver/upgrade/` keeps the old
one. ``limits.py`` re-exports these names for all other code.
"""

_KIB = 1024
_MIB = 1024 * _KIB

# --- Sessions ---

SESSION_SLOTS = 64
"""The maximum number of mutations that one session can have in flight."""
RETAINED_SESSIONS_MAX = 1_024
"""The number of ended sessions whose last replies are retained."""
ATIME_UPDATES_MAX = 1_024
"""The maximum number of atime updates in one NoteReadings request."""

# --- Files and directories ---

WRITE_AGE_MAX_MS = 60_000
"""If a write is older than this at its commit, the file's ctime is the time of the commit."""
NAME_MAX_BYTES = 255
"""The maximum length of a file name."""
SYMLINK_MAX_BYTES = 4_095
"""The maximum length of the target of a symbolic link."""
XATTR_NAME_MAX_BYTES = 255
"""The maximum length of the name of an extended attribute."""
XATTR_VALUE_MAX_BYTES = 64 * _KIB
"""The maximum size of the value of an extended attribute."""
XATTRS_PER_INODE_MAX_BYTES = 64 * _KIB
"""The maximum total size of the values of all extended attributes of one inode. Their names can
occupy the same amount again."""
LINKS_MAX = 1_000_000
"""The maximum link count of an inode, which also limits the number of subdirectories of a
directory."""
INLINE_MAX_BYTES = 16 * _KIB
"""The largest file whose data is stored in its inode on the metaservers, not in chunks."""
FILE_MAX_BYTES = 1 << 53
"""The maximum size of a file."""
CLUSTER_NAME_MAX = 4_096
"""Characters in the id or the SOURCE of a cluster that has a copy of a volume."""
VOLUME_NAME_MAX = 64
"""The maximum number of characters in the name of a volume."""
VOLUMES_MAX = 1_000  # a lookup by name scans all volumes, and one reply lists them all
"""The maximum number of volumes, including referrals."""
MOVES_MAX = 32
"""The moves of volumes that a home cluster remembers. It forgets only finished ones."""
MOVED_MAX = 4_000
"""The departures and arrivals of volumes that the servers remember for a restore."""
CONTACT_MAX_BYTES = 4_096
"""The id, directory and addresses of a member cluster in a referral."""
AUTHORITIES_MAX_BYTES = 16_384
"""The certificates of a home cluster that a participant of a move stores."""

# --- Background work ---

MIGRATED_AT_ONCE = 400
"""The number of metadata records that one log entry migrates to cluster version 3. An entry takes a
few milliseconds of CPU."""
PROPAGATED_AT_ONCE = 400
"""The number of directories whose recursive sizes one log entry updates. An entry takes a few
milliseconds of CPU."""
RESTORED_AT_ONCE = 64
"""The number of directory entries that one log entry restores from the trash. An entry takes a few
milliseconds of CPU."""
PURGED_AT_ONCE = 64
"""The number of names that one log entry purges from a directory in the trash."""

# --- Snapshots ---

INDEXED_SNAPSHOTS_MAX = 16_000
"""The maximum number of snapshots in a cluster."""
SNAPSHOTS_MAX = 1_000  # without the snapshot index, a read visits each later snapshot
"""The maximum number of snapshots in the replay of a log from before the end of the migration."""
VERSIONS_AT_ONCE = 250
"""The number of preserved versions that one log entry indexes, reassigns to another snapshot, or
deletes."""
REACH_STEPS_MAX = 256
"""The maximum number of current and preserved names, of a file and of its ancestors, that are
examined to find the snapshots that contain the file. Beyond the limit, all snapshots of the volume
are assumed to contain it."""
SCHEDULED_MAX = 400
"""The maximum number of hourly snapshots, and of daily snapshots, that the schedule of one
directory retains."""

# --- Enrolled machines ---

ACCESS_NAME_MAX = 64
"""The maximum number of characters in the name of an enrolled machine."""
METASERVER_MACHINES_SPARE = 2
"""How many more machines than voters get a metaserver by an invitation."""
TOKEN_VALID_S = 7 * 86_400
PEOPLE_MAX = 10_000
"""The most users of a cluster, with removed ones, and the most groups."""
PERSON_NAME_MAX = 32  # as useradd(8)
PERSON_ID_MAX = (1 << 32) - 2
GROUPS_OF_USER_MAX = 1_024
ACCESSES_MAX = 4_096  # a lookup by name scans all machines
"""The maximum number of enrolled machines."""
REVOCATIONS_MAX = 10_000
"""The number of revoked accesses that the servers remember."""
CHANGED_MAX = ACCESSES_MAX + PEOPLE_MAX
"""The number of machines and users whose last change a chunkserver remembers."""

# --- Chunks ---

CHUNK_BYTES = 64 * _MIB
"""The maximum size of a chunk."""
REPLICAS_MAX = 9
"""The maximum replica count."""
STRIPE_DATA_MAX = 8
"""The most data parts of a stripe."""
STRIPE_PARITY_MAX = 3
"""The most parity parts of a stripe."""
STRIPE_PIECE_BYTES = 1 * _MIB
"""The unit in which the parts of a stripe are coded and verified."""
COLD_AFTER_MAX_S = 100 * 365 * 86_400
"""The longest time after which data becomes cold."""
CHUNKS_DROPPED_MAX = 1_000
"""The maximum number of chunks that one log entry deletes. An entry takes about 10 ms of CPU on
each member."""
SHARED_CHUNKS_MAX = 500
"""The maximum number of chunks that one log entry shares between files."""
SHARED_INLINE_MAX_BYTES = 1 * _MIB
"""The most inline data that one log entry copies from a snapshot."""

# --- Locks ---

LOCK_END = 1 << 63
"""The end offset of a lock that covers the file however far it grows."""
LOCKS_PER_INODE_MAX = 8_192
"""The maximum number of held locks of one kind (fcntl or flock) on an inode. Further requests fail
with ENOLCK, but a request that is already waiting is still granted."""
LOCK_WAITS_PER_INODE_MAX = 1_024
"""The maximum number of waiting lock requests of one kind (fcntl or flock) on an inode. Further
requests that would wait fail with ENOLCK."""
LOCKS_PER_SESSION_MAX = 32_768
"""The maximum number of held locks and waiting lock requests of one mount. Further requests fail
with ENOLCK, but a request that is already waiting is still granted."""

# --- Quotas and budgets ---

QUOTAS_MAX = 4_096  # a status query reads the usage of each quota
"""The maximum number of user and group quotas in all volumes together."""
BUDGETS_MAX = 64
"""The maximum number of quota budgets of one session."""
BUDGET_PARTS = 4
"""A session's budget is one part in this number of the unused and unreserved quota."""
BUDGET_MIN_BYTES = 64 * _KIB
"""The smallest byte budget. If a quota has too little left for it, the session gets no byte
budget."""
BUDGET_MAX_BYTES = 256 * _MIB
"""The largest byte budget that a session gets from one quota."""
BUDGET_MIN_INODES = 8
"""The smallest inode budget. If a quota has too little left for it, the session gets no inode
budget."""
BUDGET_MAX_INODES = 16_384
"""The largest inode budget that a session gets from one quota."""

# --- Write-back log ---

LOG_INODES = 1 << 20
"""The number of inode numbers that are reserved for a write-back log. From cluster version 3 on,
this is the maximum."""
LOG_INODES_MIN = 1_024
"""The minimum number of inode numbers that are reserved for a write-back log, from cluster version
3 on."""
LOG_INODES_GROWTH = 8
"""From cluster version 3 on, a write-back log gets this many times the inode numbers that its
predecessor used."""
DURABLE_LOG_RETENTION_MS = 366 * 24 * 3_600_000
"""How long the servers remember the last transaction of a ``coda`` cache."""
GUARDS_MAX = 2_048
"""The inodes and names in the guards of one transaction."""
REINTEGRATED_AT_ONCE_MAX = 256
"""The maximum number of changes in one batch from a write-back log or an offline log. A batch takes
a few milliseconds of CPU on the leader."""
TAIL_MAX_BYTES = 16 << 20
"""How far a file may grow under one open tail, and thus how far its recovery can exceed a quota."""
OPEN_TAILS_PER_SESSION_MAX = 64
OPEN_TAILS_MAX = 4_096
"""Further files log their size with each fsync(2)."""
KEPT_TAILS_MAX = 1_024
"""The number of recovered sizes that are retained for writers that return."""
OVERWRITTEN_MAX = 64
"""The maximum number of files that a client may overwrite and sync in place before it reports the
changes to the leader."""
WRITE_BACK_LOG_RETENTION_MS = 24 * 3_600_000
"""How long the metaservers retain the record of a write-back log after its session has ended, if
the client does not return."""

# --- Change feed ---

FEED_CLOSES_MAX = 256
"""The maximum number of closed files that one log entry reports."""
FEED_LINKS_MAX = 64
"""The maximum number of a file's hard links for which a change of the file gives an event."""
FEED_TRIMMED_AT_ONCE = 256
"""The maximum number of events that one log entry trims from a feed."""

WRITERS_DROPPED_MAX = 250
"""The number of records of chunk writers that one log entry adds or deletes."""
