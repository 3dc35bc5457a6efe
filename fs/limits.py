"""All limits and defaults; the unit is the end of each name. Asserts at the end relate them."""
# ruff: noqa: PLC0414 - what is imported "as" itself is part of this module, too

from .replicated_limits import CHUNK_BYTES as CHUNK_BYTES
from .replicated_limits import FILE_MAX_BYTES as FILE_MAX_BYTES
from .replicated_limits import INLINE_MAX_BYTES as INLINE_MAX_BYTES
from .replicated_limits import LINKS_MAX as LINKS_MAX
from .replicated_limits import LOCK_END as LOCK_END
from .replicated_limits import LOCK_WAITS_PER_INODE_MAX as LOCK_WAITS_PER_INODE_MAX
from .replicated_limits import LOCKS_PER_INODE_MAX as LOCKS_PER_INODE_MAX
from .replicated_limits import LOCKS_PER_SESSION_MAX as LOCKS_PER_SESSION_MAX
from .replicated_limits import LOG_INODES as LOG_INODES
from .replicated_limits import MODLOG_KEPT_MS as MODLOG_KEPT_MS
from .replicated_limits import NAME_MAX_BYTES as NAME_MAX_BYTES
from .replicated_limits import OVERWRITTEN_MAX as OVERWRITTEN_MAX
from .replicated_limits import READINGS_MAX as READINGS_MAX
from .replicated_limits import REINTEGRATED_AT_ONCE_MAX as REINTEGRATED_AT_ONCE_MAX
from .replicated_limits import REPLICAS_MAX as REPLICAS_MAX
from .replicated_limits import SESSION_SLOTS as SESSION_SLOTS
from .replicated_limits import SYMLINK_MAX_BYTES as SYMLINK_MAX_BYTES
from .replicated_limits import VOLUME_NAME_MAX as VOLUME_NAME_MAX
from .replicated_limits import VOLUMES_MAX as VOLUMES_MAX
from .replicated_limits import XATTR_NAME_MAX_BYTES as XATTR_NAME_MAX_BYTES
from .replicated_limits import XATTR_VALUE_MAX_BYTES as XATTR_VALUE_MAX_BYTES
from .replicated_limits import XATTRS_PER_INODE_MAX_BYTES as XATTRS_PER_INODE_MAX_BYTES

KIB = 1024
MIB = 1024 * KIB
GIB = 1024 * MIB
TIB = 1024 * GIB

# The wire.
PROTOCOL_VERSION_MIN = 1
PROTOCOL_VERSION_MAX = 1
FRAME_HEADER_MAX_BYTES = 1 * MIB
FRAME_PAYLOAD_MAX_BYTES = 4 * MIB
RECEIVE_BUFFER_BYTES = 256 * KIB
LARGE_FRAME_BYTES = 32 * KIB  # larger frames are received into a buffer of their own
NOTICE_BACKLOG_MAX_BYTES = 32 * MIB  # with more unsent bytes, notices are dropped
# with more unsent bytes, calls wait, and requests are answered with BUSY
SEND_BACKLOG_BUSY_BYTES = 64 * MIB
# with more unsent bytes, the connection is closed: the other side does not read
SEND_BACKLOG_MAX_BYTES = 256 * MIB
CREDITS_PER_CONNECTION = 256
WAITING_CALLS_MAX = 4_096  # calls that wait for a credit on one connection
BUSY_DELAY_MS = 20
HELLO_TIMEOUT_MS = 5_000
CALL_TIMEOUT_MS = 10_000
CONNECT_TIMEOUT_MS = 3_000
RENEW_WAIT_MS = 60_000  # a metaserver delays its reply to Renew for at most this long
BACKOFF_FIRST_MS = 10
BACKOFF_MAX_MS = 1_000

# Sessions (with the slots of NFSv4.1, RFC 8881, section 2.10.6).
SESSION_LEASE_MS = 12_000
SESSION_KEEPALIVE_MS = 4_000
CLOCK_DRIFT_PARTS = 100  # clocks may differ by one part in this number
CLOCK_DRIFT_MS = 50

# Files and directories.
READDIR_ENTRIES_MAX = 1_024
CONFIRMED_MAX = 1_024  # inodes in one Confirm
CONTENTS_MAX = 128  # small files in one GetContents
STEPS_MAX = 32  # of one Compound
NAMES_LOOKED_AT_MAX = 1_024  # by one FindNames: some milliseconds of CPU on the leader

# Locks.
LOCKS_LISTED_MAX = 2_048  # in one answer
LOCK_ASK_AGAIN_MS = 3_000  # a client that waits for a lock asks for its state: a notice may be lost
APPEND_TURN_MS = 50  # how long a mount keeps its turn to append to a file if nobody else waits

# Promises.
LEASES_MAX = 1 << 19  # of all sessions together; the oldest are recalled to make room
DOWNGRADED_MIN = 256  # with fewer exclusive promises a snapshot just recalls them
LEASES_RECALLED_AT_ONCE = LEASES_MAX // 64  # to make room
# how long a reply may take to reach the kernel, which counts a lease from then
KERNEL_LEASE_MARGIN_MS = 1_000
KERNEL_NAMES_MS = 10 * 365 * 24 * 3_600_000  # the kernel keeps names until it is told to drop them
# lookups of names that were invalidated, before the kernel may keep them again
KERNEL_NAMES_ASKED_MIN = 32
KERNEL_BYTES_TIMEOUT_MS = 10
KERNEL_HEARD_CHECK_US = 500
KERNEL_DOOR_TIMEOUT_MS = 20  # after that, check whether the caller itself holds what is waited for
KERNEL_DOOR_TIMEOUTS_MAX = 25  # after that it is certain, whatever the caller does
KERNEL_SENT_BACK_MS = 60_000  # how long the client remembers that a system call was restarted
KERNEL_LATE_REPLY_MS = 1  # how soon the kernel is asked again whether it has processed a reply
RECALL_TIMEOUT_MS = SESSION_LEASE_MS // 3  # a client that needs longer for a recall answers BUSY
# a client that did not get an inode exclusively by then asks again
CLAIM_TIMEOUT_MS = CALL_TIMEOUT_MS // 2

# Modification logs of clients.
REINTEGRATED_BYTES_MAX = 512 * KIB  # of small files in one entry
LOG_MAX_CHANGES = 4_096  # with a longer log, changes wait for the servers
LOG_MAX_BYTES = 8 * MIB
KEPT_FILE_MAX_BYTES = 8 * MIB  # bytes of a new file that no server knows yet
# free space on the chunkservers; with less, writers wait for the servers
SPACE_TO_KEEP_BYTES = 1 * GIB
SPACE_KNOWN_MS = 1_000  # how long the client relies on that free space
WRITE_BACK_MS = 1_000  # how long a change may exist on this client only
CLAIM_AGAIN_MS = 5_000  # how long an inode that another client wanted to see is not claimed again

# Changes that are made without servers. The source of Linux takes some 250,000 to unpack.
OFFLINE_CHANGES_MAX = 1_000_000
OFFLINE_CHANGES_MAX_BYTES = 256 * MIB  # in memory, without the bytes of files
# beyond that, changes that remove something are still accepted: they make room
OFFLINE_REMOVALS_PARTS = 16  # one part in this number more
OFFLINE_WARNING_PERCENT = 80

# Chunks.
CHECKSUM_BLOCK_BYTES = 64 * KIB
BLOCKS_PER_CHUNK = CHUNK_BYTES // CHECKSUM_BLOCK_BYTES
LAYOUT_CHUNKS_MAX = 64
EXTENT_CHUNKS_MAX = 4_096  # examined by one GetExtents
# of a shorter chunk that is moved nobody notices how long it cannot be written
FETCHED_AHEAD_MIN_BYTES = 1 * MIB
MOVE_BYTES_PER_S = 32 * MIB  # to empty or to level chunkservers, all moves together
REPLICAS_DEFAULT = 3
REPLICAS_MIN_DURING_REPAIR = 2
HANDLES_PER_RESERVATION = 1 << 20
REPORT_CHUNKS_PER_MESSAGE = 2_000  # some 10 ms of the leader
HEARTBEAT_MS = 1_000
CHUNKSERVER_DEAD_MS = 5_000
TRASH_MS = 24 * 3_600_000  # what was deleted is kept
UPLOAD_KEPT_MS = 24 * 3_600_000  # an interrupted upload can be resumed for so long
UPLOADS_KEPT_MAX = 1_024  # for one machine
GARBAGE_GRACE_MS = 2 * SESSION_LEASE_MS

# The operation log.
LOG_SEGMENT_BYTES = 16 * MIB
LOG_RECORD_MAX_BYTES = 8 * MIB
ENTRY_PAYLOAD_MAX_BYTES = 1 * MIB  # in addition to the fields of the request
LOG_BATCH_MAX_ENTRIES = 1_024
CHECKPOINT_ENTRIES = 100_000
FREE_SPACE_RESERVE_BYTES = 32 * MIB
FREE_SPACE_RESERVE_PARTS = 20  # or one part in this number of the disk, whichever is less

# The group of metaservers (Raft). The ratios follow section 9.3 of the paper: an election time-out
# is several heartbeats, and a heartbeat interval is many times the time for a message and a sync.
RAFT_HEARTBEAT_MS = 50
RAFT_ELECTION_MIN_MS = 250  # chosen at random, up to twice as long
MEMBERS_MAX = 9
APPEND_MAX_BYTES = 1 * MIB  # record bodies in one Append, except a single larger record
APPENDS_IN_FLIGHT_MAX = 64  # unanswered messages to one member
SNAPSHOT_PIECE_BYTES = 1 * MIB
SNAPSHOT_PIECES_IN_FLIGHT = 4
# without a reply to a piece by then, the connection is closed and opened again
SNAPSHOT_PIECE_MS = 3_000
SNAPSHOT_SYNC_BYTES = 32 * MIB  # unsynced bytes of an incoming snapshot
SPACE_LOOK_MS = 500  # how often a leader checks whether its disk is nearly full
SNAPSHOT_LOOK_MS = 100  # how often a leader looks for members that need a snapshot
SNAPSHOT_RETRY_MAX_MS = 2_000
SNAPSHOT_BUSY_MS = 200  # how soon to ask again while a snapshot is verified and installed
LINK_BACKOFF_FIRST_MS = 10  # from one member to another
LINK_BACKOFF_MAX_MS = 200
LINK_CHECK_MS = 300  # how often a member greets the others
LINK_SILENT_MAX_MS = 2_000  # without a reply by then, the connection is closed and opened again
MEMBER_ALIVE_MS = 1_000  # a member that was heard of within this time is alive

# Finding the leader, and noticing that it has failed.
SEARCH_FIRST_MS = 50  # between two questions to one member, with jitter
SEARCH_EAGER = 100  # after this many questions the pauses become longer
SEARCH_MAX_MS = 1_000
MEMBER_CONNECT_TIMEOUT_MS = 1_000  # for one address; all members are tried in parallel
MEMBER_ANSWER_TIMEOUT_MS = 1_000
LEADER_TICK_MS = 250  # a call without a reply from one tick to the next makes the leader suspect
LEADER_DOUBT_TIMEOUT_MS = 250
LEADER_SILENT_MAX_MS = 1_500  # unless another member says that it still leads
LEADER_REFRESH_MS = 4_000  # how often the leader is asked for the list of members
RESUME_PIECES_MAX = 10_000  # inodes, and as many chunks, in one ResumeSession

# The client.
CACHE_BLOCK_BYTES = 128 * KIB
CACHE_BYTES = 256 * MIB
DIRTY_MAX_BYTES = 64 * MIB
WRITE_BEHIND_BYTES = 1 * MIB
CLONE_MIN_BYTES = 1 * MIB  # a smaller range is copied faster: a clone is synced at once
CLONE_CHUNKS_MAX = 16  # in one copy_file_range, which then returns a short count
CLONES_IN_FLIGHT_MAX = 4
READ_AHEAD_BYTES = 4 * MIB
PUSHES_IN_FLIGHT_MAX = 8
DIRECT_MAX_BYTES = 64 * KIB  # a larger write takes the chain also when it is to be synced
WRITE_BEHIND_AGE_MS = 5_000
ATTRIBUTES_CACHED_MAX = 65_536
NAMES_CACHED_MAX = 131_072
LISTED_ENTRIES_MAX = 65_536  # in cached pages of directories
KERNEL_LISTINGS_MAX = 4_096  # directories whose listing the kernel may cache
# entries in one reply to the kernel's readdir: 32 KiB, the buffer of getdents(2)
LISTED_AT_ONCE_MAX = 192
FILES_IDLE_MAX = 16_384
SPACES_KNOWN_MAX = 1_024  # cached replies to statfs
KNOWN_INODES_MAX = 1 << 18  # in the tree of a mount that works without servers: 1 KB each
HOARDED_INODES_MAX = KNOWN_INODES_MAX * 3 // 4
LISTED_BY_ITSELF_MAX = 65_536  # entries of a directory that is listed though nobody has asked
USED_SOON_MS = 1_000  # how soon what is used is completed for work without servers
HOARD_PRIORITY_MAX = 1_000  # of a hoarded path; the lowest is 1
HOARD_WALK_MS = 600_000  # Kistler and Satyanarayanan 1992, section 4.3.2
HOARD_CHANGED_MS = 60_000  # how soon changes of others are fetched for the hoard
CONTAINERS_BYTES = 8 * GIB  # on the local disk
# backing files that stay registered with the kernel though nobody has them open
FILES_LENT_MAX = 16_384
CONTAINER_PIECE_BYTES = 1 * MIB  # bytes of a whole-file transfer in one request
CONTAINER_PIECES_IN_FLIGHT = 4
DELTA_MIN_BYTES = 1 * MIB  # a file with less data is transferred whole
DELTA_MAX_BYTES = 16 * GIB  # and one with more: fingerprints take about 15 MB of memory per GiB
SPARSE_MIN_BYTES = 8 * MIB  # the fetch of a smaller file does not ask for holes within chunks
FINGERPRINTED_MAX_BYTES = 16 * MIB  # in one GetFingerprints
ASSEMBLED_PARTS_MAX = 4_096  # in one AssembleChunk
ASSEMBLED_SOURCES_MAX = 16
DATA_TIMEOUT_MS = 30_000
RELEASE_BATCH_MS = 200
READINGS_BATCH_MS = 5_000  # how long an access time may exist on this client only
READINGS_AT_END_MS = 1_000  # how long an unmount waits for them
INTERRUPT_TIMEOUT_MS = 2_000  # how long a request continues when a signal ends its caller
INTERRUPT_CHECK_MS = 250  # how often the client checks whether a signal will end the caller
RELEASES_MAX = 1_024  # inodes in one Release
SOFT_TIMEOUT_MS = 60_000
KERNEL_READ_AHEAD_BYTES = 1 * MIB
FIRST_LINK_TIMEOUT_MS = 20_000  # a mount fails when it has found no metaserver by then
READ_HEDGE_MS = 500  # without a reply by then, another replica is asked as well
WRITE_TIMEOUT_MS = 2 * CALL_TIMEOUT_MS  # longer than the time-outs in the chain behind the primary
SYNC_TIMEOUT_MS = 3 * CALL_TIMEOUT_MS
SPACE_TRUST_MS = 10_000  # as long as this client changes nothing
NFS_TRUST_MIN_MS = 3_000
NFS_TRUST_MAX_MS = 60_000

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
assert XATTR_VALUE_MAX_BYTES + INLINE_MAX_BYTES < FRAME_HEADER_MAX_BYTES < LOG_RECORD_MAX_BYTES
assert LOG_RECORD_MAX_BYTES < LOG_SEGMENT_BYTES
assert ENTRY_PAYLOAD_MAX_BYTES + FRAME_HEADER_MAX_BYTES < FRAME_PAYLOAD_MAX_BYTES, (
    "an entry that one member appends to its log fits into a frame to the others"
)
assert RAFT_HEARTBEAT_MS * 4 <= RAFT_ELECTION_MIN_MS, "some heartbeats may be lost"
assert RAFT_ELECTION_MIN_MS * 4 < SESSION_LEASE_MS, "sessions survive a few elections"
assert LINK_CHECK_MS * 2 < MEMBER_ALIVE_MS < LINK_SILENT_MAX_MS
assert APPEND_MAX_BYTES <= LOG_RECORD_MAX_BYTES
assert SNAPSHOT_PIECE_BYTES <= FRAME_PAYLOAD_MAX_BYTES
assert SEARCH_FIRST_MS < RAFT_ELECTION_MIN_MS, "the search adds little to the time of an election"
assert RAFT_ELECTION_MIN_MS * 4 < LEADER_SILENT_MAX_MS, "a new leader is known before that"
assert RESUME_PIECES_MAX * (9 + 29) < FRAME_HEADER_MAX_BYTES
assert LOCKS_PER_SESSION_MAX * (9 + 19) < FRAME_HEADER_MAX_BYTES, "GetSessionLocks fits"
assert LOCKS_LISTED_MAX * (NAME_MAX_BYTES + 90) < FRAME_HEADER_MAX_BYTES, "and so does ListLocks"
assert CONFIRMED_MAX <= READDIR_ENTRIES_MAX
assert READDIR_ENTRIES_MAX < LEASES_RECALLED_AT_ONCE < LEASES_MAX, (
    "there is room for the promises of one reply"
)
assert LEASES_RECALLED_AT_ONCE * 9 < FRAME_HEADER_MAX_BYTES, "and they fit into one Recall"
assert REINTEGRATED_BYTES_MAX + INLINE_MAX_BYTES <= ENTRY_PAYLOAD_MAX_BYTES, "a batch fits"
assert HEARTBEAT_MS * 3 < CHUNKSERVER_DEAD_MS
assert NFS_TRUST_MIN_MS <= NFS_TRUST_MAX_MS
assert REPLICAS_MIN_DURING_REPAIR <= REPLICAS_DEFAULT <= REPLICAS_MAX
