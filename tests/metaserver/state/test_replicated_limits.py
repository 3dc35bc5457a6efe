"""The limits that decide the results of entries are fixed, so a log always has the same result."""

import ast

from tidefs.fs import replicated_limits
from tidefs.tests.tidy.packages import ROOT


def test_replicated_limits_do_not_change():
    """A new value needs a new name: `metaserver/upgrade/` replays old logs with the old one."""
    agreed = {name: value for name, value in vars(replicated_limits).items() if name.isupper()}
    agreed = {name: value for name, value in agreed.items() if not name.startswith("_")}
    assert agreed == {
        "CLUSTER_NAME_MAX": 4_096,
        "AUTHORITIES_MAX_BYTES": 16_384,
        "CONTACT_MAX_BYTES": 4_096,
        "MOVES_MAX": 32,
        "REVOCATIONS_MAX": 10_000,
        "CHANGED_MAX": 14_096,
        "TAIL_MAX_BYTES": 16_777_216,
        "OPEN_TAILS_PER_SESSION_MAX": 64,
        "OPEN_TAILS_MAX": 4_096,
        "KEPT_TAILS_MAX": 1_024,
        "WRITERS_DROPPED_MAX": 250,
        "DURABLE_LOG_RETENTION_MS": 31_622_400_000,
        "GUARDS_MAX": 2_048,
        "RETAINED_SESSIONS_MAX": 1_024,
        "SESSION_SLOTS": 64,
        "ATIME_UPDATES_MAX": 1_024,
        "WRITE_AGE_MAX_MS": 60_000,
        "NAME_MAX_BYTES": 255,
        "SYMLINK_MAX_BYTES": 4_095,
        "XATTR_NAME_MAX_BYTES": 255,
        "XATTR_VALUE_MAX_BYTES": 65_536,
        "XATTRS_PER_INODE_MAX_BYTES": 65_536,
        "LINKS_MAX": 1_000_000,
        "INLINE_MAX_BYTES": 16_384,
        "FILE_MAX_BYTES": 1 << 53,
        "VOLUME_NAME_MAX": 64,
        "VOLUMES_MAX": 1_000,
        "MOVED_MAX": 4_000,
        "SNAPSHOTS_MAX": 1_000,
        "INDEXED_SNAPSHOTS_MAX": 16_000,
        "VERSIONS_AT_ONCE": 250,
        "REACH_STEPS_MAX": 256,
        "SCHEDULED_MAX": 400,
        "ACCESS_NAME_MAX": 64,
        "ACCESSES_MAX": 4_096,
        "METASERVER_MACHINES_SPARE": 2,
        "TOKEN_VALID_S": 604_800,
        "PEOPLE_MAX": 10_000,
        "PERSON_NAME_MAX": 32,
        "PERSON_ID_MAX": 4_294_967_294,
        "GROUPS_OF_USER_MAX": 1_024,
        "CHUNK_BYTES": 64 << 20,
        "REPLICAS_MAX": 9,
        "CHUNKS_DROPPED_MAX": 1_000,
        "SHARED_CHUNKS_MAX": 500,
        "SHARED_INLINE_MAX_BYTES": 1 << 20,
        "LOCK_END": 1 << 63,
        "LOCKS_PER_INODE_MAX": 8_192,
        "LOCK_WAITS_PER_INODE_MAX": 1_024,
        "LOCKS_PER_SESSION_MAX": 32_768,
        "QUOTAS_MAX": 4_096,
        "BUDGETS_MAX": 64,
        "BUDGET_PARTS": 4,
        "BUDGET_MIN_BYTES": 64 << 10,
        "BUDGET_MAX_BYTES": 256 << 20,
        "BUDGET_MIN_INODES": 8,
        "BUDGET_MAX_INODES": 16_384,
        "LOG_INODES": 1 << 20,
        "LOG_INODES_MIN": 1_024,
        "LOG_INODES_GROWTH": 8,
        "REINTEGRATED_AT_ONCE_MAX": 256,
        "OVERWRITTEN_MAX": 64,
        "WRITE_BACK_LOG_RETENTION_MS": 86_400_000,
        "MIGRATED_AT_ONCE": 400,
        "PROPAGATED_AT_ONCE": 400,
        "RESTORED_AT_ONCE": 64,
        "PURGED_AT_ONCE": 64,
        "FEED_CLOSES_MAX": 256,
        "FEED_LINKS_MAX": 64,
        "FEED_TRIMMED_AT_ONCE": 256,
        "STRIPE_DATA_MAX": 8,
        "STRIPE_PARITY_MAX": 3,
        "STRIPE_PIECE_BYTES": 1_048_576,
        "COLD_AFTER_MAX_S": 3_153_600_000,
    }


def test_operations_depend_on_no_other_limits():
    """SESSION_LEASE_MS is only returned in a reply, and not stored."""
    state = ROOT / "metaserver" / "state"
    paths = [path for space in ("operations", "tables") for path in (state / space).glob("*.py")]
    paths += [state / "locks" / f"{name}.py" for name in ("table", "wait_queue", "ranges")]
    found = {
        alias.name
        for path in paths
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ImportFrom) and (node.module or "").endswith("fs.limits")
        for alias in node.names
    }
    assert found == {"SESSION_LEASE_MS"}
