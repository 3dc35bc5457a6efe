"""All excuses of the stress test. ``docs/reference/stress-results.md`` lists them. Pure."""

from .excuses import Excuse

# --- results that the manual allows --------------------------------------------------------------

LOST_CHANGE = Excuse(
    "lost-change",
    "a fault undoes a change that was not yet committed or synced, or a part of the change",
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
