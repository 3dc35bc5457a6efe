"""All excuses of the stress test. ``docs/reference/stress-results.md`` lists them. Does no I/O."""

from .excuses import Excuse

# --- results that the manual allows --------------------------------------------------------------

LOST_CHANGE = Excuse(
    "lost-change",
    "a fault undoes, tears or delays a change that was not yet committed or synced",
    "spec/guarantees.md#file-data",
)
LOST_LOCK = Excuse(
    "lost-lock",
    "a mount loses a lock, and its uncommitted writes under the lock, to another client",
    "spec/locks.md#failures",
)
OFFLINE = Excuse(
    "offline-mount",
    "a coda mount that is not connected reads old data, and its changes arrive late or conflict",
    "spec/offline.md#calls-on-an-offline-mount",
)
UNLOCKED_EDIT = Excuse(
    "unlocked-edit",
    "an edit without a lock misses a version that arrives between its read and its write",
    "spec/modes.md#mode-afs",
)
KILLED = Excuse(
    "killed-client",
    "calls fail, and inotify events are missing, while the client is dead",
    "spec/guarantees.md#write-back",
)
EXPIRED = Excuse(
    "expired-session",
    "a call fails with EIO after an outage with a conflict or a lost lock in its own file",
    "spec/guarantees.md#errors",
)
FULL_DISK = Excuse(
    "full-disks",
    "a change is refused while the disks of all chunkservers are full",
    "recipes/full-disk.md#a-chunkservers-disk",
)
LATE_ERROR = Excuse(
    "late-error",
    "a write, fsync or close reports that a fault has lost an earlier change",
    "spec/guarantees.md#errors",
)
NOT_CACHED = Excuse(
    "not-cached",
    "a call fails with ENONET while a coda mount is disconnected",
    "spec/offline.md#calls-on-an-offline-mount",
)
FAILED_READ = Excuse(
    "failed-sqlite-read",
    "SQLite reports damage because a read has failed with EIO, and the database is intact",
    "spec/locks.md#failures",
)
FAILED_PROGRAM = Excuse(
    "failed-program",
    "a program or a snapshot command fails during a fault that can cause errors",
    "spec/guarantees.md#errors",
)
REMOVED_FILE = Excuse(
    "removed-file",
    "a call fails with ESTALE while another mount removes the file",
    "spec/posix.md#differences-from-a-local-disk",
)
OLD_SIZE = Excuse(
    "old-size-in-kernel",
    "a mapping of an open file lacks a part that another mount added, until stat(2)",
    "spec/posix.md#limits-of-linux",
)
OCCUPIED_QUOTA = Excuse(
    "held-quota",
    "a removed file or an interrupted upload counts against a quota during a fault",
    "spec/volumes.md#quotas",
)
PURGED = Excuse(
    "purged-trash",
    "a file that was deleted before a disk filled up is not in the trash",
    "recipes/full-disk.md#a-chunkservers-disk",
)
