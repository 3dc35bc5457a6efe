"""All excuses of the stress test. ``docs/reference/stress-results.md`` lists them. Pure."""

from .excuses import Excuse

# --- results that the manual allows --------------------------------------------------------------

LOST_CHANGE = Excuse(
    "lost-change",
    "a fault undoes, tears or delays a change that was not yet committed or synced",
    "reference/guarantees.md#file-data",
)
LOST_LOCK = Excuse(
    "lost-lock",
    "a mount loses a lock, and its uncommitted writes under the lock, with its session",
    "reference/locks.md#failures",
)
OFFLINE = Excuse(
    "offline-mount",
    "a coda mount that is not connected reads old data, and its changes arrive late or conflict",
    "reference/offline.md#calls-on-an-offline-mount",
)
UNLOCKED_EDIT = Excuse(
    "unlocked-edit",
    "an edit without a lock misses a version that arrives between its read and its write",
    "reference/modes.md#mode-afs",
)
KILLED = Excuse(
    "killed-client",
    "calls fail, and inotify events are missing, while the client is dead",
    "reference/guarantees.md#write-back",
)
EXPIRED = Excuse(
    "expired-session",
    "a call fails with EIO while its mount loses its session",
    "reference/guarantees.md#errors",
)
FULL_DISK = Excuse(
    "full-disks",
    "a change is refused while the disks of all chunkservers are full",
    "guides/full-disk.md#a-chunkservers-disk",
)
LATE_ERROR = Excuse(
    "late-error",
    "a write, fsync or close reports that a fault has lost an earlier change",
    "reference/guarantees.md#errors",
)
NOT_CACHED = Excuse(
    "not-cached",
    "a call fails with ENONET while a coda mount is disconnected",
    "reference/offline.md#calls-on-an-offline-mount",
)
FAILED_READ = Excuse(
    "failed-sqlite-read",
    "SQLite reports damage in the transaction that loses its lock, because a read has failed",
    "reference/locks.md#failures",
)
FAILED_PROGRAM = Excuse(
    "failed-program",
    "a program or a snapshot command fails during a fault that can cause errors",
    "reference/guarantees.md#errors",
)
REMOVED_FILE = Excuse(
    "removed-file",
    "a call fails with ESTALE while another mount removes the file",
    "reference/posix.md#differences-from-a-local-disk",
)
OLD_SIZE = Excuse(
    "old-size-in-kernel",
    "a mapping of an open file lacks a part that another mount added, until stat(2)",
    "reference/posix.md#known-exceptions",
)
HELD_QUOTA = Excuse(
    "held-quota",
    "a removed file or an interrupted upload counts against a quota during a fault",
    "reference/volumes.md#quotas",
)
PURGED = Excuse(
    "purged-trash",
    "a file that was deleted before a disk filled up is not in the trash",
    "guides/full-disk.md#a-chunkservers-disk",
)

# --- bugs of TideFS ------------------------------------------------------------------------------

_REPLICAS = "tests/known_bugs/test_replicas.py::"
_NAMES = "tests/known_bugs/test_names.py::"

FAILED_WRITER = Excuse(
    "replicas-of-failed-writer",
    "the replicas differ after a client has failed within a write",
    "reference/posix.md#known-exceptions",
    _REPLICAS + "test_replicas_agree_after_their_writer_has_failed",
)
FAILED_WRITE = Excuse(
    "replicas-on-full-disks",
    "the replicas differ after a write has met full disks",
    "reference/posix.md#known-exceptions",
    _REPLICAS + "test_replicas_agree_after_a_write_to_full_disks",
)
CACHED_LOSS = Excuse(
    "cache-of-lost-data",
    "a mount returns cached data that the servers have lost with their power",
    "reference/posix.md#known-exceptions",
    _REPLICAS + "test_mounts_agree_after_a_power_loss",
)
FILLED_HOLE = Excuse(
    "data-in-hole",
    "the data of a failed write appears in a later hole",
    "reference/posix.md#known-exceptions",
    _REPLICAS + "test_a_hole_has_no_data_of_a_failed_client",
)
NO_SPACE = Excuse(
    "unreserved-space",
    "data that a strict mount has accepted is lost when the disks fill up",
    "reference/posix.md#known-exceptions",
    _REPLICAS + "test_closed_data_survives_when_the_disks_fill_up",
)
RESENT = Excuse(
    "resent-write",
    "a write that the client has sent again applies twice",
    "reference/posix.md#known-exceptions",
    "tests/known_bugs/test_late_changes.py::test_a_resent_write_applies_once",
)
REPLACED_NAME = Excuse(
    "stale-replaced-name",
    "a call fails with ESTALE while another mount replaces the name by a rename",
    "reference/posix.md#known-exceptions",
    _NAMES + "test_a_name_that_always_exists_can_be_opened",
)
UNFENCED_JOURNAL = Excuse(
    "unfenced-journal",
    "a client that has lost its lock damages a database through the next holder's journal",
    "reference/posix.md#known-exceptions",
    _NAMES + "test_a_former_holder_of_a_lock_cannot_remove_the_next_journal",
)
MISSED_JOURNAL = Excuse(
    "missed-journal",
    "in nfs, a database is damaged because a lock holder misses the journal of a failed writer",
    "reference/posix.md#known-exceptions",
    _NAMES + "test_the_next_holder_of_a_lock_finds_the_journal",
)
