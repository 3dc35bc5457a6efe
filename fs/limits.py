"""All limits and defaults. A name ends in its unit, and the assertions at the end relate the
values."""
# ruff: noqa: PLC0414 - "import X as X" re-exports the name

from .replicated_limits import ATIME_UPDATES_MAX as ATIME_UPDATES_MAX
from .replicated_limits import CHUNK_BYTES as CHUNK_BYTES
from .replicated_limits import FEED_CLOSES_MAX as FEED_CLOSES_MAX
from .replicated_limits import FILE_MAX_BYTES as FILE_MAX_BYTES
from .replicated_limits import INLINE_MAX_BYTES as INLINE_MAX_BYTES
from .replicated_limits import LINKS_MAX as LINKS_MAX
from .replicated_limits import LOCK_END as LOCK_END
from .replicated_limits import LOCK_WAITS_PER_INODE_MAX as LOCK_WAITS_PER_INODE_MAX
from .replicated_limits import LOCKS_PER_INODE_MAX as LOCKS_PER_INODE_MAX
from .replicated_limits import LOCKS_PER_SESSION_MAX as LOCKS_PER_SESSION_MAX
from .replicated_limits import LOG_INODES as LOG_INODES
from .replicated_limits import NAME_MAX_BYTES as NAME_MAX_BYTES
from .replicated_limits import OVERWRITTEN_MAX as OVERWRITTEN_MAX
from .replicated_limits import REINTEGRATED_AT_ONCE_MAX as REINTEGRATED_AT_ONCE_MAX
from .replicated_limits import REPLICAS_MAX as REPLICAS_MAX
from .replicated_limits import SESSION_SLOTS as SESSION_SLOTS
from .replicated_limits import SHARED_CHUNKS_MAX as SHARED_CHUNKS_MAX
from .replicated_limits import SHARED_INLINE_MAX_BYTES as SHARED_INLINE_MAX_BYTES
from .replicated_limits import STRIPE_PIECE_BYTES as STRIPE_PIECE_BYTES
from .replicated_limits import SYMLINK_MAX_BYTES as SYMLINK_MAX_BYTES
from .replicated_limits import VOLUME_NAME_MAX as VOLUME_NAME_MAX
from .replicated_limits import VOLUMES_MAX as VOLUMES_MAX
from .replicated_limits import WRITE_BACK_LOG_RETENTION_MS as WRITE_BACK_LOG_RETENTION_MS
from .replicated_limits import XATTR_NAME_MAX_BYTES as XATTR_NAME_MAX_BYTES
from .replicated_limits import XATTR_VALUE_MAX_BYTES as XATTR_VALUE_MAX_BYTES
from .replicated_limits import XATTRS_PER_INODE_MAX_BYTES as XATTRS_PER_INODE_MAX_BYTES

# --- Units ---

KIB = 1024
"""One kibibyte."""
MIB = 1024 * KIB
"""One mebibyte."""
GIB = 1024 * MIB
"""One gibibyte."""
TIB = 1024 * GIB
"""One tebibyte."""

# --- Network protocol ---

FRAME_HEADER_MAX_BYTES = 1 * MIB
"""The maximum size of the header of an RPC frame, which holds the fields of one message."""
FRAME_PAYLOAD_MAX_BYTES = 4 * MIB
"""The maximum size of the raw payload of an RPC frame, and thus of one chunk read or write."""
RECEIVE_BUFFER_BYTES = 256 * KIB
"""The size of the receive buffer that the connections of a process share for small frames."""
LARGE_FRAME_BYTES = 32 * KIB
"""A frame above this size is received into a dedicated buffer."""
NOTICE_BACKLOG_MAX_BYTES = 32 * MIB
"""A connection with more unsent data than this drops notices (one-way messages)."""
SEND_BACKLOG_BUSY_BYTES = 64 * MIB
"""A connection with more unsent data than this queues its outgoing requests, and answers incoming
requests with BUSY."""
SEND_BACKLOG_MAX_BYTES = 256 * MIB
"""A connection with more unsent data than this is closed, because the peer is not reading."""
CREDITS_PER_CONNECTION = 256
"""The maximum number of requests in flight in each direction of a connection."""
WAITING_CALLS_MAX = 4_096
"""The maximum number of requests that are queued on a connection until they can be sent. Further
requests fail with BUSY."""
BUSY_DELAY_MS = 20
"""The retry delay that an overloaded connection specifies in a BUSY error."""
ROUND_TRIP_MAX_MS = 1_800
"""The longest supported round trip between a client and the servers. A client adds the measured
round trip to its timeouts, once for each exchange that a step needs."""
HELLO_TIMEOUT_MS = 5_000
"""The timeout of the TLS handshake, and of the RPC handshake, on a new connection."""
CALL_TIMEOUT_MS = 10_000
"""How long a process waits for the reply to most kinds of request. A mount then retries, so the
application sees a delay and no error, unless the mount is ``soft``."""
CONNECT_TIMEOUT_MS = 3_000
"""The timeout of one attempt to connect to a server, without name resolution."""
RESOLVE_TIMEOUT_MS = 15_000
"""The timeout for resolving a host name for the first time."""
RESOLVE_AGAIN_TIMEOUT_MS = 200
"""How long a connection waits for a host name that was looked up before. It then uses the last
answer, while the lookup continues."""
RENEW_WAIT_MS = 60_000
"""The longest time for which a metaserver delays its reply to a certificate renewal request (a long
poll) while there is nothing to renew."""
BACKOFF_FIRST_MS = 10
"""The initial delay between retries of a failed request. The delay doubles with each retry."""
BACKOFF_MAX_MS = 1_000
"""The maximum delay between retries of a failed request."""

# --- Sessions ---

SESSION_LEASE_MS = 12_000
"""The default session lease: how long the session of a mount, with its locks and leases, stays
valid without contact with the leader."""
SESSION_KEEPALIVE_MS = 4_000
"""The interval at which a client renews its session lease. A third of the session lease is used if
that is shorter."""
CLOCK_DRIFT_PARTS = 100
"""The tolerated clock drift: the clock rates of two machines may differ by one part in this
number."""
CLOCK_DRIFT_MS = 50
"""The fixed margin that is added to the proportional clock drift when the expiry of a lease is
computed."""

# --- Files and directories ---

READDIR_ENTRIES_MAX = 1_024
"""The maximum number of directory entries in one reply of a metaserver."""
LEASE_BATCH_MAX = 1_024
"""The maximum number of inodes in one request that renews leases (Confirm) or acquires uncontended
write leases (ClaimFree)."""
GET_CONTENTS_FILES_MAX = 128
"""The maximum number of small files that one GetContents request reads, and that one GetLayouts
request locates."""
TREE_SIZE_MAX = 512
"""The maximum size of the listings in one reply to ReadTree, in directory entries. A single
directory may have a full page."""
TREE_DIRECTORY_SIZE = 4
"""The number of entries that each directory adds to the size of a ReadTree, for the work of
listing it."""
TREE_ROOTS_MAX = 128
"""The maximum number of directories that one ReadTree request names."""
COMPOUND_STEPS_MAX = 32
"""The maximum number of steps in one Compound request."""
NAMES_SCANNED_MAX = 1_024
"""The maximum number of directory entries that one FindNames request scans. A scan takes a few
milliseconds of CPU on the leader."""

# --- Locks ---

LOCKS_LISTED_MAX = 2_048
"""The maximum number of locks in one reply to a ListLocks request."""
LOCK_POLL_MS = 3_000
"""The interval at which a client that waits for a lock polls the lock's state, because the
notification of the grant can be lost."""
LOCK_ORDER_MS = 1_000
"""How long a request for a free lock waits behind an earlier request. It is granted within twice
this time."""
LOCK_STARVATION_MS = 500
"""How long a mount polls for a lock before the next grant is reserved for it."""
LOCK_RESERVATION_MAX_MS = 1_500
"""The longest time for which a free lock is reserved for a mount that polls. A mount that polls at
longer intervals gets no reservation."""
APPEND_LOCK_HOLD_MS = 50
"""How long a mount retains the append lock of a file if no other mount is waiting for it."""

# --- Leases ---

LEASES_MAX = 1 << 19
"""The maximum number of leases of all sessions together. At the limit, the leader recalls the
oldest leases, and their holders must request those inodes again."""
DOWNGRADE_LEASES_MIN = 256
"""Before a snapshot, a session with at least this many write leases is asked to downgrade them to
read leases. A smaller number of write leases is recalled."""
LEASES_RECALLED_AT_ONCE = LEASES_MAX // 64
"""The number of leases that the leader recalls in one batch when the limit on leases is reached."""
KERNEL_LEASE_MARGIN_MS = 1_000
"""The time allowed for a reply to reach the kernel. The kernel starts a cache timeout on receipt,
so the client shortens the timeout by this margin."""
KERNEL_ENTRY_TTL_MS = SESSION_LEASE_MS
"""The kernel's cache timeout for entries of a leased directory. The client invalidates the entries
explicitly; the timeout bounds the wait at a directory barrier if that invalidation is blocked."""
KERNEL_SHORT_ENTRY_TTL_MS = 1_000
"""The same timeout for a client that cannot see which thread blocks an invalidation."""
KERNEL_CONTENDED_MS = 60_000
"""How long after the recall of a directory such a client lets the kernel cache no entry of it."""
KERNEL_UNCACHED_LOOKUPS_MIN = 32
"""The number of lookups in a directory, after its entries were invalidated, before the kernel may
cache them again."""
KERNEL_PAGE_POLL_MS = 1
"""The interval at which a client checks whether a locked page blocks an invalidation."""
KERNEL_READ_DRAIN_MS = 50
"""How long a recalled client lets calls of read(2) in progress request more pages."""
KERNEL_WITHHELD_TIMEOUT_MS = 250
"""How long a recall waits for an invalidation of pages while the kernel may withhold the request
that blocks the invalidation."""
KERNEL_REPLY_POLL_US = 500
"""The interval at which a client checks whether a calling thread has processed its FUSE reply."""
LOOKUP_PIN_MS = 2_000
"""How long a call that Linux has restarted after ESTALE retains the files that it looks up. The
time for which the call waits for the servers does not count."""
LOOKUP_PINS_MAX = 128
"""The most lookups of such a call that retain a file or a symbolic link."""
KERNEL_BARRIER_POLL_MS = 5
"""The interval at which a client checks whether a thread at a directory barrier may pass."""
KERNEL_MOVE_TIMEOUT_MS = 1_000
"""How long the lookup of a directory that another mount has moved waits for renames on this mount,
which prevent the kernel from moving the directory."""
KERNEL_MOVE_POLL_MS = 1
"""The interval at which such a lookup checks whether the renames have ended."""
KERNEL_LATE_REPLY_MS = 1
"""The delay before a client repeats an invalidation that reached the kernel before the kernel had
processed a reply about that inode."""
RECALL_READ_MS = 1_000
"""How long a recall waits for reads from chunkservers that began under the lease. A slower read is
repeated under the next lease."""
RECALL_REPEATED_READ_MAX_MS = 60_000
"""A recall waits for a repeated read twice as long as the last attempt took, but at most this
long."""
RECALL_TIMEOUT_MS = SESSION_LEASE_MS // 3
"""The time that a client has to complete a recall. A client that needs longer answers BUSY, and the
leader repeats the recall."""
LEASE_TURN_MAX_MS = 100
"""The longest time for which a client defers the recall of a contended lease that it is using."""
LEASE_CONTENDED_MS = 5_000
"""A lease is contended if its client needs it again within this time after a recall."""
WRITE_LEASE_TIMEOUT_MS = CALL_TIMEOUT_MS // 2
"""How long the leader tries to grant a write lease before it replies without one. The client then
repeats its request."""

# --- Write-back log ---

REINTEGRATED_BYTES_MAX = 512 * KIB
"""The maximum amount of small-file data in one batch of a client's changes. A batch is one entry of
the operation log."""
WRITE_BACK_LOG_MAX_CHANGES = 4_096
"""The maximum number of changes in the write-back log of a mount. At the limit, a call that makes a
further change waits for the servers."""
WRITE_BACK_LOG_MAX_BYTES = 8 * MIB
"""The maximum amount of file data that belongs to the changes in the write-back log of a mount on a
slow link. At the limit, a call that makes a further change waits for the servers."""
BUFFERED_DELETION_DEPTH_MAX = 32
"""The maximum number of directories above a name, within its volume, for a client to buffer the
deletion of the name."""
BUFFERED_FILE_MAX_BYTES = 8 * MIB
"""The maximum size up to which a client buffers a new file that it has not reported to the
servers."""
WRITE_BACK_FREE_MIN_BYTES = 1 * GIB
"""The free space that the chunkservers must have for a client to buffer writes under a write lease.
With less, writers wait for the servers."""
PARKED_AFTER_MS = 5_000
"""How long the other changes of a mount, and the other inodes of a recall, wait behind data that
the chunkservers do not accept."""
PARKED_NAMED_AFTER_MS = 30_000
"""How long a rename or a link waits for such data of its file."""
PARKED_RETRY_MS = 2_000
"""The pause between attempts to store buffered data that has no space or no reachable replica."""
PARKED_LEASE_MS = 60_000
"""How long other clients wait for buffered data that has no space. Afterwards they can use the file
without that data."""
BARRIER_MS = 5_000
"""How long a snapshot, a backup or a change of a volume delays the writers of its files before it
lets them continue and tries again. Each further attempt may take twice as long."""
BARRIER_TIMEOUT_MS = 60_000
"""How long such a request makes attempts before it is refused."""
WRITE_BACK_SPACE_TTL_MS = 1_000
"""How long a client relies on the reported free space when it decides whether to buffer writes."""
JOURNAL_STREAM_BYTES = 256 * KIB
"""How much data a mount writes to its journal for one open file and one batch. The rest follows at
the close(2), or at the next buffered change of a name or an attribute."""
JOURNAL_REPLAY_WAIT_MS = 20_000
"""How long a new mount waits for the journals of earlier mounts to be sent. It then mounts, and
sends them in the background."""
WRITE_BACK_MS = 1_000
"""The longest time for which a change stays in the write-back log before the mount starts to send
it."""
WRITE_LEASE_BACKOFF_MS = 5_000
"""The least interval between a client's requests for write leases on the entries of a directory, if
other clients use all of them."""

# --- Offline log ---

OFFLINE_CHANGES_MAX = 1_000_000
"""The maximum number of changes in the offline log; unpacking the Linux source takes about 250,000.
At the limit, further changes fail with ENOSPC until the mount has reintegrated. Deletions can
exceed the limit by a sixteenth."""
OFFLINE_CHANGES_MAX_BYTES = 256 * MIB
"""The maximum size of the offline log in memory, excluding file data. At the limit, further changes
fail with ENOSPC until the mount has reintegrated. Deletions can exceed the limit by a sixteenth."""
OFFLINE_REMOVALS_PARTS = 16
"""Deletions free space, so they may exceed the limits of the offline log by one part in this
number."""
OFFLINE_WARNING_PERCENT = 80
"""The fill level of the offline log at which the mount reports a warning."""

# --- Chunks ---

CHECKSUM_BLOCK_BYTES = 64 * KIB
"""The size of a block of a chunk. Each block has its own checksum."""
BLOCKS_PER_CHUNK = CHUNK_BYTES // CHECKSUM_BLOCK_BYTES
"""The number of checksum blocks in a full chunk."""
LAYOUT_CHUNKS_MAX = 64
"""The maximum number of chunks in one layout."""
EXTENT_CHUNKS_MAX = 4_096
"""The maximum number of chunks that one GetExtents request scans for holes."""
FETCH_AHEAD_MIN_BYTES = 1 * MIB
"""A moving chunk of at least this size is copied while it stays writable. A smaller chunk blocks
writes during the whole copy, which is too brief to notice."""
LARGE_COPIES_PER_DISK = 2
"""How many large chunks a chunkserver sends, and how many it receives, at once for each disk during
a re-replication. More would only block their writers for longer."""
SMALL_COPIES_PER_DISK = 32
"""The most copies in which a chunkserver takes part for each disk. Syncs dominate the cost of a
small chunk, and concurrent syncs share their commits."""
STRIPE_CHECK_MS = 120_000
"""The longest time for which `tidefs fsck --read` waits for the verification of a stripe."""
FILE_CHUNKS_DESCRIBED = 256
"""`tidefs why` describes this many chunks of a file."""
STRIPE_PART_MIN_BYTES = 8 * MIB
"""A shorter cold chunk keeps its replicas: its repair would cost many seeks for little space."""
SMALL_COPY_MAX_BYTES = 256 * KIB
COPY_DISKS_MAX = 8
"""Further disks add no copies: all copies share one network link, and must end before a timeout."""
COPIES_PER_SERVER_MAX = CREDITS_PER_CONNECTION // 2
"""Leaves credits for the leader's other requests."""
TOGETHER_MAX = 64
"""The most requests of a repair that travel as one."""
MOVE_BYTES_PER_S = 32 * MIB
"""The default total rate at which replicas are moved to drain or rebalance chunkservers."""
REPLICAS_DEFAULT = 3
"""The default replica count."""
REPLICAS_MIN_DURING_REPAIR = 2
"""The default number of reachable replicas that a write requires. A lower replica count takes
precedence."""
HANDLES_PER_RESERVATION = 1 << 20
"""The number of chunk handles that the leader reserves with one entry of the operation log."""
REPORT_CHUNKS_PER_MESSAGE = 2_000
"""The maximum number of replicas in one report of a chunkserver. The leader needs about 10 ms to
process a full report."""
HEARTBEAT_MS = 1_000
"""The default interval of the heartbeats that a chunkserver sends to the leader."""
GENERATION_MS = 5_000
"""The shortest interval between two generations of a chunkserver."""
SCRUB_PERIOD_MS = 30 * 86_400_000
"""The time within which a chunkserver verifies all data of a disk, unless its rate is fixed."""
CHUNKSERVER_DEAD_MS = 5_000
"""The default time without a heartbeat after which a chunkserver counts as down."""
TRASH_MS = 24 * 3_600_000
"""The default time for which deleted files are retained in the trash."""
UPLOAD_RETENTION_MS = 24 * 3_600_000
"""How long the servers retain an interrupted upload from the offline log. After this time, the
upload restarts from the beginning."""
UPLOADS_RETAINED_MAX = 1_024
"""The maximum number of resumable uploads of one machine. The oldest upload is discarded first."""
GARBAGE_GRACE_MS = 2 * SESSION_LEASE_MS
"""The default time for which a replica that belongs to no known chunk is retained before it is
deleted."""

# --- Log messages ---

LOG_FILE_MAX_BYTES = 16 * MIB
"""The size at which the file with the messages of a server or a mount is rotated."""

# --- Operation log ---

LOG_SEGMENT_BYTES = 16 * MIB
"""The default size of a segment file of the operation log."""
LOG_RECORD_MAX_BYTES = 8 * MIB
"""The maximum size of one record in the operation log."""
ENTRY_PAYLOAD_MAX_BYTES = 1 * MIB
"""The maximum payload of one entry of the operation log, in addition to the fields of its
request."""
LOG_BATCH_MAX_ENTRIES = 1_024
"""The maximum number of entries that the leader appends to the operation log, or sends to a member,
in one batch."""
CHECKPOINT_ENTRIES = 100_000
"""The default number of entries of the operation log between two checkpoints."""
CHECKPOINT_REPLAY_MS = 5_000
"""A checkpoint is due earlier if replaying the log since the last one would take this long: one
entry can carry hundreds of changes. The other members of a group wait up to twice as long."""
WORKING_COPY_QUIET_MS = 1_000
"""A metaserver syncs its working copy after this time without a change. If it is killed before, the
next start rebuilds the copy."""
WORKING_COPY_SYNC_MS = 5_000
"""The interval at which a busy metaserver syncs its working copy."""
REBUILD_DELAY_MS = 100
"""The delay before a metaserver rebuilds a working copy that its disk has damaged. It doubles with
each further failure."""
REBUILD_DELAY_MAX_MS = 10_000
"""The maximum delay before a metaserver rebuilds its working copy."""
REBUILD_SHOWN_MS = 24 * 3_600_000
"""How long `tidefs status` reports that a metaserver has rebuilt its working copy."""
FREE_SPACE_RESERVE_BYTES = 32 * MIB
"""The reserve: the space that a server leaves free on each disk, so that files can still be
deleted. A disk below 640 MiB reserves a twentieth of its size."""
FREE_SPACE_RESERVE_PARTS = 20
"""The space that a server leaves free on a disk is at most one part in this number of the disk's
size."""

# --- Raft ---

RAFT_HEARTBEAT_MS = 50
"""The default interval of the leader's Raft heartbeats. It is many times the duration of a message
and a sync (Raft paper, section 9.3)."""
RAFT_ELECTION_MIN_MS = 250  # spans several heartbeats (Raft paper, section 9.3)
"""The default minimum time without a message from the leader after which a follower starts an
election. The actual time is random, up to twice this value."""
RAFT_PATIENCE_MS = 3_000
"""The default for the most that a follower adds to the election timeout for a slow leader."""
MEMBERS_MAX = 9
"""The maximum number of metaservers in a cluster."""
APPEND_MAX_BYTES = 1 * MIB
"""The maximum size of the log records in one Raft Append message. A larger record is sent alone."""
APPENDS_IN_FLIGHT_MAX = 64
"""The maximum number of unacknowledged Raft Append messages to one member."""
SNAPSHOT_PIECE_BYTES = 1 * MIB
"""The size of the pieces in which the leader sends a checkpoint to a member."""
SNAPSHOT_PIECES_IN_FLIGHT = 4
"""The maximum number of unacknowledged pieces in a checkpoint transfer."""
SNAPSHOT_PIECE_MS = 3_000
"""The timeout for one piece of a checkpoint transfer. After a timeout, the leader reconnects to the
member."""
SNAPSHOT_SYNC_BYTES = 32 * MIB
"""A member that receives a checkpoint syncs it to disk after this amount of data."""
SPACE_CHECK_MS = 500
"""The interval at which a metaserver checks whether its disk is nearly full."""
SNAPSHOT_CHECK_MS = 100
"""The interval at which the leader checks for members that need a checkpoint."""
SNAPSHOT_RETRY_MAX_MS = 2_000
"""The maximum delay before the leader retries a failed checkpoint transfer."""
SNAPSHOT_BUSY_MS = 200
"""The interval at which the leader polls a member that is verifying and installing a checkpoint."""
LINK_BACKOFF_FIRST_MS = 10
"""The initial delay between attempts of one metaserver to connect to another."""
LINK_BACKOFF_MAX_MS = 200
"""The maximum delay between attempts of one metaserver to connect to another."""
LINK_CHECK_MS = 300
"""The interval at which a metaserver sends a liveness probe to each other member."""
LINK_TIMEOUT_MS = 2_000
"""The timeout of a liveness probe between metaservers. After a timeout, the sender reconnects."""
MEMBER_ALIVE_MS = 1_000
"""A metaserver counts as alive for this long after its last message."""

# --- Referrals, and moves of volumes ---

PEOPLE_POLL_MS = 5_000
"""The interval at which a shared machine pairs its accounts with the cluster's users again."""

REFERRAL_WAIT_MS = 1_000
"""A mount waits this long for the attributes of a linked volume, and then shows the last known."""
REFERRAL_RESOLVE_MS = 1_000
"""How often a mount looks for new addresses and credentials of a lost member cluster."""
MOVE_SILENCE_MS = 15_000
"""The home cluster aborts an undecided move whose command is silent for this long."""
MOVE_DRAIN_MS = 3_000
"""Before a volume is frozen, programs have this long to close files and release locks."""
MOVE_QUIET_MS = 500
"""Without `--force`, a volume is frozen only after no file in it was opened for this long."""
MOVE_FREEZE_TIMEOUT_MS = 3 * SESSION_LEASE_MS
"""An attempt to freeze a volume ends after this time. It outlasts an unresponsive mount."""
MOVE_LINGER_MS = 500
"""After the decision to move a volume, its open files can be read for this long."""
MOVE_POLL_MS = 2_000
"""A leader delays its answer about a move for at most this long."""
MOVE_REPORT_TIMEOUT_MS = 8_000
"""A participant of a move waits this long for one answer of the home cluster."""
MOVE_PAUSE_MS = 30_000
"""The default of `tidefs volume migrate --max-pause`."""
assert MOVE_QUIET_MS < MOVE_DRAIN_MS < MOVE_PAUSE_MS

# --- Leader discovery and failure detection ---

SEARCH_FIRST_MS = 50
"""The initial interval, with jitter, between queries to one metaserver during a search for the
leader."""
SEARCH_QUERIES_BEFORE_BACKOFF = 100
"""The number of queries to one metaserver after which a search for the leader begins to back
off."""
SEARCH_MAX_MS = 1_000
"""The maximum interval between queries to one metaserver during a search for the leader."""
MEMBER_CONNECT_TIMEOUT_MS = 1_000
"""How long a search for the leader waits for a connection to one address. The attempt then
continues beside the next one. All metaservers are tried in parallel."""
MEMBER_ANSWER_TIMEOUT_MS = 1_000
"""The timeout of a query that asks a metaserver for the current leader."""
LEADER_TICK_MS = 250
"""The interval at which clients and chunkservers check their connection to the leader. If a request
stays unanswered between two checks, they query all metaservers."""
LEADER_PROBE_TIMEOUT_MS = 250
"""How long a process waits for the status of the metaservers when it verifies that its leader is
still the leader."""
LEADER_UNRESPONSIVE_MAX_MS = 1_500
"""How long a process waits for an unresponsive leader before it searches for another, unless
another metaserver confirms that leader."""
LEADER_REFRESH_MS = 4_000
"""The interval at which clients and chunkservers request the list of members from the leader."""
NEW_DIRECTORY_MS = 10_000
"""How long a mount with a rival buffers exclusive creations in a directory that it has made."""
CLOCK_STEP_BACK_MS = 60_000
"""If the leader's clock steps back by less than this, timestamps keep increasing, because the
clocks of two members may differ by as much. After a larger step, the earlier time is wrong."""
SILENT_SESSION_MS = 24 * 3_600_000
"""How long a session retains its locks, open files and replies after its lease has ended."""
LOCK_PROTECTION_MS = 90_000
"""The default time for which readers cannot revoke the locks of a silent session. It is the
default lease of Linux's NFS server (``nfsd4_lease`` in fs/nfsd/)."""
SILENT_SESSIONS_MAX = 1_024
"""The maximum number of silent sessions. The one that has been silent longest ends first."""
SILENT_OPEN_FILES_MAX = 10_000
"""The maximum number of open files that a silent session retains across a failover. Files without
a name come first."""
KEEPALIVE_INODES_MAX = 1_000
"""The maximum number of opened files, and of closed files, that one keep-alive reports."""
RESUME_ITEMS_MAX = 10_000
"""The maximum number of inodes, and of chunks, in one ResumeSession request. A client with more
sends several requests."""

# --- Client ---

CACHE_BLOCK_BYTES = 128 * KIB
"""The size of a block in a client's memory cache of file data."""
CACHE_BYTES = 256 * MIB
"""The default capacity of a mount's memory cache of file data."""
DIRTY_MAX_BYTES = 64 * MIB
"""The maximum amount of written file data that a mount buffers in memory, with or without a write
lease. At the limit, write(2) waits until the mount has sent some of the data."""
WRITE_BEHIND_BYTES = 1 * MIB
"""The unit in which a client sends buffered writes to the chunkservers in the background."""
WRITE_BEHIND_MAX_BYTES = FRAME_PAYLOAD_MAX_BYTES
"""The size of a background write for sequential data on a fast link."""
CLONE_MIN_BYTES = 1 * MIB
"""The smallest range that copy_file_range(2) clones on the chunkservers. A smaller range is faster
to copy through the client, because a clone is synced immediately."""
CLONE_CHUNKS_MAX = 16
"""The maximum number of chunks that one copy_file_range(2) call clones. A larger call returns a
short count."""
CLONES_IN_FLIGHT_MAX = 4
"""The maximum number of chunks that one copy_file_range(2) call clones concurrently."""
FETCH_MAX_BYTES = 1 * MIB
"""The largest range that a client requests at once for a read or for read-ahead."""
READ_AHEAD_BYTES = 32 * MIB
"""The maximum distance that a client fetches ahead of one sequential reader."""
READ_AHEAD_BUDGET_BYTES = 64 * MIB
"""The memory of a client for the read-ahead of all its readers. It is additional to the memory
cache, and at most half as large."""
READ_AHEAD_IDLE_MS = 5_000
"""A reader that pauses for this long loses its read-ahead when another reader reads ahead."""
WRITE_WINDOW_MIN_BYTES = WRITE_BACK_LOG_MAX_BYTES
"""The amount of data in flight to the chunkservers at which a client starts no further write on a
slow or unmeasured link."""
WRITE_WINDOW_MAX_BYTES = 32 * MIB
"""The maximum amount of data that a mount has in flight to the chunkservers. The write-back log can
hold as much data of new files above 16 KiB, if the link delivers that data within a second."""
UNSENT_MS = 2_000
"""A write waits while its file has more unsent data than the link delivers in this time. A recall
and an fsync(2) of another file wait for that data."""
UNSENT_MIN_BYTES = 256 * KIB
"""The unsent data that a file may have on the slowest link."""
UNSENT_FIRST_BYTES = 1 * MIB
"""The unsent data that a file may have until the mount has measured its link."""
UNSENT_PROBE_MS = 10_000
"""How long a write waits for the first measurement of the link. The servers may be down."""
PUSHES_IN_FLIGHT_MIN = 8
"""The number of concurrent writes from a client to the chunkservers on a slow or unmeasured
link."""
PUSHES_IN_FLIGHT_MAX = 128
"""The maximum number of concurrent writes from a client to the chunkservers."""
SYNCS_IN_FLIGHT_MAX = 8
"""The maximum number of chunks that a client syncs concurrently."""
JOURNAL_SYNC_MAX_BYTES = 256 * KIB
"""The most new data of a chunk that a chunkserver syncs through its journal, which takes one sync
but writes the data twice. For more data, it syncs the chunk file."""
EARLY_SYNC_BYTES = 4 * MIB
"""A chunkserver syncs so much unsynced data of a chunk while more arrives, or its disk would be
idle until fsync(2). Starting the write-back would not suffice: a device with a write cache does
most of its work at the flush."""
STREAM_CACHE_BYTES = 64 * MIB
"""How much of the newest sequentially written data a chunkserver leaves in the page cache, for each
disk."""
STREAM_RUN_MIN_BYTES = 1 * MIB
"""New data counts as sequential if one sync covers so many consecutive bytes of a chunk."""
DIRECT_MAX_BYTES = 64 * KIB
"""The largest synchronous write that is sent to all replicas in parallel. A larger write passes
along the replica chain."""
WRITE_BEHIND_AGE_MS = 5_000
"""The interval at which a client writes buffered file data back in the background."""
GRANTS_RETURNED_AFTER_MS = 10_000
"""The interval at which a client returns the write grants of files that it has closed."""
GRANTS_RETURNED_MAX = 1_000
"""The number of files whose write grants one request returns."""
ATTRIBUTES_CACHED_MAX = 65_536
"""The maximum number of inodes whose attributes a client caches."""
NAMES_CACHED_MAX = 131_072
"""The maximum number of name lookups whose results a client caches."""
PREFETCHED_TREE_SIZE_MAX = 8_192
"""How far a client prefetches listings ahead of a program that walks a tree, in directory
entries."""
PREFETCHED_BYTES_MAX = 8 * MIB
"""How far a client prefetches files ahead of a program that reads a tree; at most an eighth of its
cache. Each file counts 4 KiB more than its size."""
PREFETCHED_FILE_MAX_BYTES = 512 * KIB
"""The size of the largest file that a client prefetches for a program that reads a tree."""
PREFETCHED_DIRECTORY_MAX_BYTES = 2 * MIB
"""The total size of the files in the largest directory that a client prefetches whole."""
PREFETCHED_LAYOUTS_MAX = 16_384
"""The maximum number of unread files whose chunk locations a client holds."""
PREFETCHED_WRITE_LEASES_MAX = 2_048
"""The maximum number of write leases that a client acquires ahead of a program that removes or
changes a tree."""
PREFETCH_GROWTH = 4
"""A client prefetches at most this many times as much as a program has needed of a tree."""
PREFETCH_PAUSE_MS = 2_000
"""After a pause of this length, a client considers the walk of a tree finished."""
LISTED_ENTRIES_MAX = 65_536
"""The maximum total number of entries in the directory listings that a client caches."""
KERNEL_INODES_MAX = 131_072
"""The approximate limit on the kernel's cached inodes, for each mode and cluster of a mount. It
needs Linux 6.18 and the built-in driver."""
KERNEL_INODES_STEP = 1_024
"""That limit is enforced each time the kernel has received this many new inodes."""
KERNEL_LISTINGS_MAX = 4_096
"""The maximum number of directories whose listings the kernel may cache for a mount."""
LISTED_AT_ONCE_MAX = 192
"""The maximum number of entries in one readdir reply to the kernel. They fill about 32 KiB, the
buffer of getdents(2)."""
FILES_IDLE_MAX = 16_384
"""The maximum number of closed files whose state a client retains. The least recently used file is
evicted first."""
STATFS_CACHED_MAX = 1_024
"""The maximum number of statfs results that a client caches."""
OFFLINE_INODES_MAX = 1 << 18
"""The maximum number of inodes whose metadata a ``coda`` mount caches for offline use, at about 1
KB of memory each. Above the limit, the mount evicts directory listings, except those that are
hoarded, were changed offline or were used recently."""
HOARDED_INODES_MAX = OFFLINE_INODES_MAX * 3 // 4
"""The maximum number of inodes in the hoard of a ``coda`` mount. ``tidefs hoard status`` reports
further files as missing."""
PREFETCHED_ENTRIES_MAX = 65_536
"""The maximum number of entries in a directory that a ``coda`` mount lists in the background for
offline use."""
OFFLINE_PREFETCH_DELAY_MS = 1_000
"""The delay after which a ``coda`` mount fetches the remaining metadata of recently used inodes for
offline use."""
HOARD_PRIORITY_MAX = 1_000
"""The highest priority of a hoarded path. The lowest is 1."""
HOARD_WALK_MS = 600_000
"""The interval between periodic hoard walks (Kistler and Satyanarayanan 1992, section 4.3.2)."""
HOARD_QUIET_MS = 1_000
"""How long other clients must leave the names of a hoarded path unchanged for a complete state."""
HOARD_BUSY_NAMES_MS = 60_000
"""After this long without a complete state, one need not have lasted for HOARD_QUIET_MS."""
HOARD_CHANGED_MS = 500
"""The delay after which a ``coda`` mount fetches the changes that other clients made to hoarded
files."""
FILE_CACHE_BYTES = 8 * GIB
"""The default capacity of the file cache on the local disk, in modes ``afs`` and ``coda``."""
DISK_CACHE_BYTES = 8 * GIB
"""The default size of a disk cache."""
DISK_CACHE_MIN_BYTES = 64 * MIB
"""The smallest size of a disk cache."""
DISK_CACHE_RESERVE_BYTES = 1 * GIB
"""The space that a disk cache leaves free on its disk; at most a twentieth of the disk."""
DISK_CACHE_RESERVE_INODES = 10_000
"""The inodes that a disk cache leaves free on its disk; at most a twentieth of all."""
DISK_CACHE_PART_BYTES = 4 * MIB
"""The range of a chunk that one file of a disk cache stores, which is the unit of eviction."""
DISK_CACHE_QUEUE_BYTES = 32 * MIB
"""How much fetched data may wait for the disk cache. Further reads wait for the disk."""
DISK_CACHE_THREADS_MAX = 4
"""The number of threads in which a mount or a connection accesses its disk cache."""
DISK_CACHE_CHUNKS_MAX = 4_096
"""The number of chunks whose block checksums a client with a disk cache keeps in memory."""
DISK_CACHE_TIMEOUT_MS = 3_000
"""How long a client waits for its disk cache before it bypasses the cache."""
DISK_CACHE_BYPASS_MS = 60_000
"""How long a client bypasses its disk cache after an error or a timeout."""
BACKING_FILES_IDLE_MAX = 16_384
"""The maximum number of passthrough backing files that stay registered with the kernel while no
process has them open."""
CACHE_DESCRIPTORS_MAX = 65_536
"""The maximum number of descriptors of a file cache, and at most a quarter of RLIMIT_NOFILE.
Programs can have more files open."""
CACHE_UNSYNCED_FILES_MAX = 1_024
"""How many closed files of a file cache keep a descriptor until they are synced. Any other unsynced
file is verified with its checksum at its next use."""
CACHE_SYNC_DELAY_MS = 35_000
"""How long a closed file of a file cache waits for its sync, at least. Linux has then written it
(``dirty_expire_centisecs`` and ``dirty_writeback_centisecs``)."""
CONTAINER_PIECE_BYTES = 1 * MIB
"""The amount of data in one request of a whole-file transfer."""
CONTAINER_PIECES_IN_FLIGHT = 4
"""The maximum number of concurrent requests in one whole-file transfer."""
MERGED_MAX_BYTES = 4 * MIB
"""The maximum total size of two versions of a file whose appends a ``coda`` mount merges."""
DELTA_MIN_BYTES = 1 * MIB
"""The minimum amount of file data for a delta transfer. A smaller file is transferred whole."""
DELTA_MAX_BYTES = 16 * GIB
"""The maximum amount of file data for a delta transfer, whose fingerprints take about 15 MB of
memory per GiB. A larger file is transferred whole."""
SPARSE_MIN_BYTES = 8 * MIB
"""The minimum size of a file for which a whole-file fetch queries the holes within chunks, in order
to skip them."""
FINGERPRINTED_MAX_BYTES = 16 * MIB
"""The maximum amount of data that one GetFingerprints request covers in a delta transfer."""
ASSEMBLED_PARTS_MAX = 4_096
"""The maximum number of ranges from which one AssembleChunk request builds a chunk."""
ASSEMBLED_SOURCES_MAX = 16
"""The maximum number of source chunks of one AssembleChunk request."""
DATA_TIMEOUT_MS = 30_000
"""How long a mount retries when all replicas of a chunk are missing or damaged, before the call
fails with EIO."""
RELEASE_BATCH_MS = 200
"""How long a client collects closed files before it reports them to the leader in one batch."""
ATIME_BATCH_MS = 5_000
"""How long a client collects atime updates before it sends them to the leader."""
ATIME_UNMOUNT_TIMEOUT_MS = 1_000
"""How long an unmount waits for pending atime updates to be sent."""
INTERRUPT_TIMEOUT_MS = 2_000
"""How long a file system request continues before a fatal signal to the calling process can cancel
it."""
INTERRUPT_CHECK_MS = 250
"""The interval at which a client checks whether the caller of an interrupted request has a fatal
signal pending."""
RELEASES_MAX = 1_024
"""The maximum number of closed files in one Release request."""
SOFT_TIMEOUT_MS = 60_000
"""The default time after which an operation on a ``soft`` mount fails with ETIMEDOUT."""
MOUNT_SYNC_TIMEOUT_MS = 50_000
"""The longest time for which a stopping server, or a suspend, waits until the mounts of its machine
have sent their buffered changes."""
MOUNT_SYNC_SILENCE_MS = 10_000
"""The time after which that wait ends for a mount that is stopped, or cannot reach its servers."""
DIAGNOSIS_TIMEOUT_MS = 5_000
"""How long a diagnostic command, such as `tidefs stats`, waits for a call on a mount."""
UNMOUNT_IDLE_MS = 15_000
"""How long `tidefs umount` waits for a client that has nothing to send and continues to serve."""
UNMOUNT_THREADS_MS = 5_000
"""How long `tidefs umount` waits for the other threads of a client whose main thread has exited."""
FORCED_UNMOUNT_MS = 5_000
"""The time for which a mount still sends its buffered writes after a second SIGTERM or SIGINT."""
KERNEL_READ_AHEAD_BYTES = 1 * MIB
"""The default read-ahead of the kernel for a mount by root. Mounts by other users have the kernel's
own default, 128 KiB."""
INOTIFY_SCAN_MS = 200
"""The shortest interval at which a mount searches /proc for inotify watches."""
INOTIFY_SCAN_CPU_DIVISOR = 100
"""The searches of a mount for inotify watches take at most one part in this many of one CPU."""
INOTIFY_WATCH_LINGER_MS = 5_000
"""How long an inode counts as watched after its inotify watch was last found, and how long an idle
replayer runs."""
INOTIFY_NEW_DIRECTORY_MS = 2_000
"""How long a new directory below a watched one counts as watched without an inotify watch."""
INOTIFY_NEW_DIRECTORY_PAUSE_MS = 20
"""The time that a recursive watcher gets to add a watch to a new directory, before the first event
in that directory."""
INOTIFY_QUEUE_MAX = 16_384
"""The maximum number of changes from other machines that wait for their inotify events."""
INOTIFY_FEEDS_MAX = 256
"""The maximum number of change feeds that a mount reads for inotify."""
INOTIFY_PATHS_MAX = 4_096
"""The maximum number of renamed directories whose paths a mount remembers for inotify."""
INOTIFY_ATTEMPTS_MAX = 4
"""The maximum number of attempts to raise the inotify event of one change."""
INOTIFY_CALL_TIMEOUT_MS = 30_000
"""The time after which a mount ends a replayer whose call has not returned."""
INOTIFY_RETRY_MS = 1_000
"""The pause after which a mount reads the change feed again for inotify, after an error."""
INOTIFY_WARNING_INTERVAL_MS = 60_000
"""The shortest interval between two log lines about inotify events missed for the same reason."""
START_TIMEOUT_MS = 60_000
"""How long a starting server or mount service may make no progress."""
START_PROGRESS_CPU_MS = 1_000
"""The processor time that counts as progress of a starting process. Any read from a disk also
counts."""
MOUNT_CONNECT_TIMEOUT_MS = 20_000
"""The time within which a new mount must reach a metaserver. Otherwise mounting fails."""
TAKEOVER_PREPARE_MS = 20_000
"""How long a mount writes back its changes, while it still serves, before it pauses for a takeover.
If that does not suffice, the takeover is refused."""
TAKEOVER_DRAIN_MS = 5_000
"""How long a mount that has paused for a takeover waits for the calls in progress and their
write-back. It then resumes, and the takeover is refused."""
TAKEOVER_COMMIT_MS = 5_000
"""How long a paused mount waits for its successor to accept the record, or half of the remaining
session lease if that is shorter. It then resumes."""
READ_HEDGE_MS = 500
"""How long a client waits for a replica to answer a read before it also sends the read to another
replica."""
WRITE_TIMEOUT_MS = 2 * CALL_TIMEOUT_MS
"""The timeout of a client's write to a chunk. It exceeds the timeouts between the replicas of the
chain."""
SYNC_TIMEOUT_MS = 3 * CALL_TIMEOUT_MS
"""The timeout of a client's request to sync a replica."""
STATFS_TTL_MS = 10_000
"""The time to live of a cached statfs result. A change by the same client invalidates the result
earlier."""
NFS_TTL_MIN_MS = 3_000
"""The shortest time for which mode ``nfs`` caches names and attributes. It applies to an inode that
has just changed."""
NFS_TTL_MAX_MS = 60_000
"""The longest time for which mode ``nfs`` caches names and attributes. It applies to an inode that
has been unchanged for at least this time."""

# --- Change feed ---

FEED_RETENTION_MS = 36 * 3_600_000
"""How long a change feed retains an event, and how long it records without a watcher."""
FEED_EVENTS_MAX = 500_000
"""The maximum number of events in the feed of one volume. A further event displaces the oldest."""
FEED_PAGE_STEPS_MAX = 512
"""The number of events and directories that the leader examines for one reply to a watcher."""
FEED_RESUME_STEPS_MAX = 16_384
"""The number of name changes that the leader searches for a predecessor of a directory that is
newer than a watcher's cursor. If there are more, the cursor counts as expired."""
FEED_PAGE_BYTES = 128 * KIB
"""The total length of paths after which a reply to a watcher ends."""
FEED_PATH_MAX_BYTES = 64 * KIB
"""The maximum length of a directory's path in its volume. Watchers see nothing in directories with
longer paths, or below 2,048 levels."""
FEED_PAUSE_MS = 10
"""The shortest interval between the requests of a watcher that has read all events."""
FEED_POLL_MS = 2_000
"""The interval at which a watcher reads the feed although the leader has announced no event."""
FEED_ANNOUNCE_TIMEOUT_MS = 2_000
"""How long the first watcher of a volume waits until all clients have learned of the feed."""
FEED_UNMOUNT_TIMEOUT_MS = 2_000
"""How long an unmount waits for the last reports of closed files to be answered."""
FEED_WRITE_BACK_MS = 50
"""The longest time for which a write-back log delays a change in a volume that has a feed."""
FEED_CLOSES_PENDING_MAX = 65_536
"""The maximum number of closed files that a client has yet to report. Above it, as after long
offline work, the oldest get no ``close-write`` event."""

# --- Python API ---

API_CACHE_BYTES = 64 * MIB
"""The capacity of the memory cache of file data of one connection of the Python API, for each
consistency mode in use."""
API_REQUEST_MAX_BYTES = 1 * MIB
"""The Python API splits larger reads and writes, as the kernel does for a mount."""
API_STREAM_MIN_BYTES = 16 * MIB
"""The Python API reads a file of at least this size past its cache, if the reads are sequential."""
API_READ_BUFFER_BYTES = 256 * KIB
"""The default buffer size of a file that the Python API opens for reading."""
API_READ_WINDOW_BYTES = 4 * MIB
"""How far a buffered sequential reader of the Python API continues without asking the leader."""
API_WRITE_BUFFER_BYTES = 512 * KIB
"""The default buffer size of a file that the Python API opens only for writing. A larger write is
not copied into the buffer."""
API_CONNECT_TIMEOUT_MS = 5_000
"""The default time within which ``tidefs.connect`` must reach the leader."""
API_LINGER_MS = 10_000
"""How long the session of unpickled connections outlasts the last of them, for a worker's next
task."""
API_CLOSE_UNREACHABLE_MS = 5_000
"""How long a closing connection of the Python API, or an exiting process, waits for unreachable
servers to accept the data of files that are still open."""
SYMLINKS_FOLLOWED_MAX = 40
"""The maximum number of symbolic links that the Python API follows in one path, as in Linux."""

assert API_REQUEST_MAX_BYTES * 4 <= API_CACHE_BYTES, "a read fits beside the dirty data"
assert SESSION_KEEPALIVE_MS * 2 < SESSION_LEASE_MS, "one lost keep-alive must not end a session"
assert LARGE_FRAME_BYTES * 2 <= RECEIVE_BUFFER_BYTES, "a small frame always fits"
assert FRAME_PAYLOAD_MAX_BYTES < NOTICE_BACKLOG_MAX_BYTES < SEND_BACKLOG_BUSY_BYTES
assert SEND_BACKLOG_BUSY_BYTES < SEND_BACKLOG_MAX_BYTES
assert CHUNK_BYTES % CHECKSUM_BLOCK_BYTES == 0
assert CHECKSUM_BLOCK_BYTES <= WRITE_BEHIND_BYTES <= FRAME_PAYLOAD_MAX_BYTES
assert CACHE_BLOCK_BYTES % CHECKSUM_BLOCK_BYTES == 0, "a cache block covers whole checksum blocks"
assert CHUNK_BYTES % CACHE_BLOCK_BYTES == 0, "a cache block lies in one chunk"
assert INLINE_MAX_BYTES <= CHECKSUM_BLOCK_BYTES
assert DIRTY_MAX_BYTES <= CACHE_BYTES
assert DISK_CACHE_PART_BYTES % CHECKSUM_BLOCK_BYTES == 0, "a block lies in one file"
assert DISK_CACHE_PART_BYTES <= FRAME_PAYLOAD_MAX_BYTES <= DISK_CACHE_QUEUE_BYTES
assert DISK_CACHE_PART_BYTES * 10 <= DISK_CACHE_MIN_BYTES, "a write fits into the allowed excess"
assert INLINE_MAX_BYTES <= XATTRS_PER_INODE_MAX_BYTES, "buffered extended attributes fit"
assert XATTR_VALUE_MAX_BYTES + INLINE_MAX_BYTES < FRAME_HEADER_MAX_BYTES < LOG_RECORD_MAX_BYTES
assert LOG_RECORD_MAX_BYTES < LOG_SEGMENT_BYTES
assert ENTRY_PAYLOAD_MAX_BYTES + FRAME_HEADER_MAX_BYTES < FRAME_PAYLOAD_MAX_BYTES, (
    "an entry that one member appends to its log fits into a frame to the others"
)
assert RAFT_HEARTBEAT_MS * 4 <= RAFT_ELECTION_MIN_MS, "some heartbeats may be lost"
assert RAFT_PATIENCE_MS + RAFT_ELECTION_MIN_MS * 4 < SESSION_LEASE_MS, "sessions survive elections"
assert LINK_CHECK_MS * 2 < MEMBER_ALIVE_MS < LINK_TIMEOUT_MS
assert APPEND_MAX_BYTES <= LOG_RECORD_MAX_BYTES
assert SNAPSHOT_PIECE_BYTES <= FRAME_PAYLOAD_MAX_BYTES
assert COPY_DISKS_MAX * LARGE_COPIES_PER_DISK * FRAME_PAYLOAD_MAX_BYTES <= SEND_BACKLOG_BUSY_BYTES
assert CREDITS_PER_CONNECTION * SMALL_COPY_MAX_BYTES <= SEND_BACKLOG_BUSY_BYTES
assert SEARCH_FIRST_MS < RAFT_ELECTION_MIN_MS, "the search adds little to the time of an election"
assert RAFT_ELECTION_MIN_MS * 4 < LEADER_UNRESPONSIVE_MAX_MS, "an election ends before this timeout"
assert RESUME_ITEMS_MAX * (9 + 29) < FRAME_HEADER_MAX_BYTES
assert LOCKS_PER_SESSION_MAX * (9 + 19) < FRAME_HEADER_MAX_BYTES, "GetSessionLocks fits"
assert LOCKS_LISTED_MAX * (NAME_MAX_BYTES + 90) < FRAME_HEADER_MAX_BYTES, "ListLocks fits"
assert LEASE_BATCH_MAX <= READDIR_ENTRIES_MAX
assert READDIR_ENTRIES_MAX < LEASES_RECALLED_AT_ONCE < LEASES_MAX, (
    "one batch of recalls frees enough leases for one reply"
)
assert LEASES_RECALLED_AT_ONCE * 9 < FRAME_HEADER_MAX_BYTES, "a batch fits into one Recall"
assert REINTEGRATED_BYTES_MAX + INLINE_MAX_BYTES <= ENTRY_PAYLOAD_MAX_BYTES, "a batch fits"
assert 2 * (FEED_PAGE_BYTES + 2 * FEED_PATH_MAX_BYTES) < FRAME_HEADER_MAX_BYTES, "a page fits"
assert FEED_CLOSES_MAX <= LEASE_BATCH_MAX, "one path check covers a report"
assert HEARTBEAT_MS * 3 < CHUNKSERVER_DEAD_MS
assert NFS_TTL_MIN_MS <= NFS_TTL_MAX_MS
assert REPLICAS_MIN_DURING_REPAIR <= REPLICAS_DEFAULT <= REPLICAS_MAX
assert RESOLVE_TIMEOUT_MS + CONNECT_TIMEOUT_MS < MOUNT_CONNECT_TIMEOUT_MS
