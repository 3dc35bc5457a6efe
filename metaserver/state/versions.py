"""The cluster version, and the table of the rules that each version brings into force.

Members of one group may run different releases during an upgrade, and must still have identical
states. So each change of what ``State.apply`` does is a rule with a version. A log entry raises the
version (``RaiseVersion``) when all members have reported that they support the new rules
(``upgrade.py``). etcd has a cluster version for the same purpose. Version 0 is release 0.1.

Other code compares no versions, but reads a rule by name: ``totals.rules.open_tails``. What only
older versions or their data need is in ``earlier/``. A version that clients test too is defined
with its messages, in ``fs/messages/``.
"""

from dataclasses import dataclass, field, fields
from functools import cache
from typing import Any

from ...fs.errors import Code, TideError
from ...fs.messages.locks import RECLAIM_VERSION
from ...fs.messages.meta import RETURN_GRANTS_VERSION, SHARING_VERSION
from ...fs.messages.modlog import TRANSACTIONS_VERSION, XATTRS_VERSION
from ...fs.messages.roles import ROLES_VERSION
from ...fs.messages.tails import OPEN_TAILS_VERSION

NEWEST = 6
"""The newest version that this release supports."""
MIGRATION_VERSION = 3
"""The version that begins the migration (``earlier/migration.py``)."""


def _since(version: int, *, needs_migration: bool = False) -> Any:
    return field(default=False, metadata={"version": version, "needs_migration": needs_migration})


def _after_migration() -> Any:
    return _since(MIGRATION_VERSION, needs_migration=True)


@dataclass(frozen=True, slots=True)
class Rules:
    """Whether each rule is in force. "Earlier" states what happens while it is not. A rule without
    that statement adds requests, which ``earlier/refusals.py`` refuses until then, or records,
    which are not written until then."""

    all_in_force: bool = _since(NEWEST, needs_migration=True)
    """Every rule below is in force, so no request is refused or rewritten for older members."""

    # --- version 1

    wall_times: bool = _since(1)
    """Entries carry the wall-clock time as well as the cluster time (``timestamps.py``). Earlier:
    files get the cluster time."""
    error_codes_only: bool = _since(1)
    """The reply cache stores error codes without their texts, and replies without trailing default
    fields (``tables/sessions.py``). Earlier: it stores both, so the texts of errors and the names
    of requests in them must not change as long as a group may be at version 0."""
    logs_retained_with_session: bool = _since(1)
    """The write-back logs of a session are retained until a day after the session ends. Earlier:
    until a day after their last use."""
    no_future_atimes: bool = _since(1)
    """An atime in the future, from a client with a wrong clock, is replaced by the next one.
    Earlier: an atime only increases."""
    timeout_in_heartbeats: bool = _since(1)
    """Members report in heartbeat replies how long they protect the leader lease."""
    bounded_deletion: bool = _since(1)
    """One entry deletes a bounded number of chunks. If there are more, they are detached, and later
    entries delete them. Earlier: one entry deletes all."""

    # --- version 2

    access: bool = _since(2)
    """The state records which machines may use the cluster."""
    corrections: bool = _since(2)
    """The findings of the state check can be repaired."""
    snapshots: bool = _since(2)
    """Snapshots and the trash are available."""
    draining: bool = _since(2)
    """The state records which chunkservers are being drained, and chunkservers can be removed."""

    # --- version 3

    writes_back_references: bool = _since(MIGRATION_VERSION)
    """Each new name gets a back reference, and the migration adds those of the older names."""
    all_totals_stored: bool = _since(3)
    """The record of the totals has all fields. Earlier: only those that the release of the version
    can read (``earlier/stored_forms.py``)."""
    extended_views: bool = _since(3)
    """A change of an inode in the extended range of views fails with READ_ONLY. Earlier: the number
    is that of an ordinary inode."""
    detached_chunks_retained: bool = _since(3)
    """A detached chunk that a snapshot or a backup needs counts as retained at once. Earlier: only
    when the sweep has pinned it."""
    copies_drop_tombstones: bool = _since(3)
    """The copy of a shared chunk deletes a lower tombstone at its index. Earlier: that stays."""
    growing_log_ranges: bool = _since(3)
    """The inode range of a write-back log is sized by the use of the previous log. Earlier: each
    range has the maximum size."""
    cluster_settings: bool = _since(3)
    """The cluster's replica count can be changed, and servers can be in maintenance."""
    authority_replacement: bool = _since(3)
    """The keys of identities are recorded, and the certificate authority can be replaced."""
    replacement: bool = _since(3)
    """A file without a name can replace another file (``Replace``)."""
    write_only_files: bool = _since(3)
    """A limited client can lock a file that it may write but not read. Earlier: it must be allowed
    to read the file."""
    unchanged_in_trash: bool = _since(3)
    """The content of a file in the trash cannot be changed by its former inode number. Earlier:
    only the leader prevents that (``earlier/older_members.py``)."""
    access_servers_change: bool = _since(3)
    """``AddAccess`` can change the servers of a machine, and can replace the access of a machine
    whose metaserver is a member, if the new access lists that metaserver."""
    recovery: bool = _since(3)
    """The state has the last recovery, and the time of the last backup."""
    closes_in_batches: bool = _since(3)
    """A batch can report closed files to change feeds. Earlier: the leader omits them."""

    # --- version 3, once the migration is complete

    is_migrated: bool = _after_migration()
    """Quotas, directory sizes, change feeds, restores and the search for names are available."""
    has_back_references: bool = _after_migration()
    """Every name has a back reference, so the paths of limited machines are checked. Earlier: only
    the volume of a file is known, and a machine that is limited to a directory sees nothing."""
    all_usage_counted: bool = _after_migration()
    """Every inode is in the usage of its owners and the size of its directory. Earlier: only the
    inodes that the migration has passed."""
    scoped_write_leases: bool = _after_migration()
    """A scoped client can buffer changes in any volume, and under quotas. Earlier: only in the root
    volume, and under no quota."""
    trash_tree: bool = _after_migration()
    """Deleted names enter ``tables/trash_tree.py``. Earlier: ``earlier/trash_bins.py``."""
    indexed_versions: bool = _after_migration()
    """Preserved versions are indexed and charged, and data is preserved only for snapshots that
    reach its file. There can be more snapshots, and an entry does less work on them. Earlier:
    ``earlier/snapshots.py``."""

    # --- version 4

    protocol_2_fields: bool = _since(4)
    """Entries and cached replies keep the message fields that are marked ``Since2``. Earlier: the
    leader logs a request without these fields, so that every member applies their defaults."""
    chunk_writers: bool = _since(RETURN_GRANTS_VERSION)
    """The state records which sessions may have written each chunk
    (``tables/chunk_writers.py``)."""
    stated_ancestors: bool = _since(4)
    """The trash grants no more access than the ancestors that a buffered deletion states. Earlier:
    they are ignored."""
    appends_conflict: bool = _since(4)
    """A buffered change of a file's size that has outlived its write lease is refused while another
    session holds the append lock. Earlier: the lock is ignored."""
    write_times: bool = _since(4)
    """``Commit`` and ``Publish`` set the ctime to the time of the write, which they state. Earlier:
    to the time of the entry."""
    content_versions: bool = _since(4)
    """A file records the data version of the last change of its contents."""
    named_terms: bool = _since(4)
    """A leader can give its term a random name (``tables/recovery.py``)."""
    transactions: bool = _since(TRANSACTIONS_VERSION)
    """A batch with guards applies all of its changes or none, and a log can be durable."""
    backup_pins: bool = _since(4)
    """A metadata backup pins its chunks (``tables/recovery.py``)."""

    # --- version 5

    silent_sessions: bool = _since(RECLAIM_VERSION)
    """The locks, open files and replies of a session can outlast its lease
    (``tables/silent_sessions.py``). Earlier: they end with the lease."""
    generations: bool = _since(5)
    """The state records the generation of each chunkserver (``tables/servers.py``)."""
    referrals: bool = _since(5)
    """A volume can be a referral, and can move to another cluster (``tables/referrals.py``)."""

    # --- version 6

    lock_protection: bool = _since(6)
    """The locks of a silent session can be protected from readers (``locks/session_end.py``)."""
    locks_out_of_order: bool = _since(6)
    """The leader can grant a waiting lock before earlier ones (``GrantOutOfOrder``)."""
    quota_errors_repeated: bool = _since(6)
    """No slot stores a refusal for a quota, so the change can be repeated once an interrupted
    upload has been deleted. Earlier: only while a session is silent."""
    buffered_xattrs: bool = _since(XATTRS_VERSION)
    """A batch that is no transaction can change extended attributes."""
    leased_volumes: bool = _since(6)
    """A silent session records the volumes in which it had write leases."""
    shared_data: bool = _since(SHARING_VERSION)
    """Files can share chunks (``tables/aliases.py``). Earlier: chunks may also have the handles
    that belong to aliases."""
    volume_roles: bool = _since(ROLES_VERSION)
    """A volume can be a standby, or retired (``role_rules.py``)."""
    open_tails: bool = _since(OPEN_TAILS_VERSION)
    """The size of a file can be with the replicas of its last chunk (``tables/tails.py``)."""


@cache
def rules_at(version: int, *, is_migrated: bool) -> Rules:
    """The rules of a state."""
    return Rules(
        **{
            rule.name: version >= rule.metadata["version"]
            and (is_migrated or not rule.metadata["needs_migration"])
            for rule in fields(Rules)
        }
    )


def first_version(rule: str) -> int:
    """The version that introduces a field of ``Rules``."""
    return int(Rules.__dataclass_fields__[rule].metadata["version"])


def check_version(version: int) -> None:
    """Raise WRONG_PROTOCOL if this release does not support a cluster version: its state would
    diverge from the rest of the group."""
    if version > NEWEST:
        raise TideError(
            Code.WRONG_PROTOCOL,
            f"the cluster is at version {version}, and this metaserver's release knows none above"
            f" {NEWEST}: start the release that the other metaservers run",
        )
