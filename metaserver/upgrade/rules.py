"""The rules that each cluster version has brought into force. Version 0 is release 0.1."""

from dataclasses import dataclass, field, fields
from functools import cache
from typing import Any


def _since(version: int, *, needs_migration: bool = False) -> Any:
    return field(metadata={"version": version, "needs_migration": needs_migration})


def _after_migration() -> Any:
    return _since(3, needs_migration=True)


@dataclass(frozen=True, slots=True)
class Rules:
    """Whether each rule is in force. Its text states what happens while it is not. The requests
    that a version lacks are in `refusals.py`."""

    error_codes_only: bool = _since(1)
    """The reply cache stores the texts of errors, and trailing default fields. So the texts of
    errors that can occur at version 0, and the names of requests in them, must never change."""
    logs_retained_with_session: bool = _since(1)
    """A write-back log is retained until a day after its last use, not after its session."""
    no_future_atimes: bool = _since(1)
    """An atime only increases."""
    bounded_deletion: bool = _since(1)
    """One entry deletes all chunks of a file."""

    writes_back_references: bool = _since(3)
    """Names get no back references, and there is no migration."""
    extended_views: bool = _since(3)
    """A number in the extended range of views is that of an ordinary inode."""
    detached_chunks_retained: bool = _since(3)
    """A detached chunk counts as retained only when the sweep has pinned it."""
    copies_drop_tombstones: bool = _since(3)
    """The copy of a shared chunk leaves a lower tombstone at its index."""
    growing_log_ranges: bool = _since(3)
    """The inode range of each write-back log has the maximum size."""
    key_records: bool = _since(3)
    """The removal of an access leaves no trace in the records of keys."""
    write_only_files: bool = _since(3)
    """A limited client must be allowed to read a file to lock it."""
    unchanged_in_trash: bool = _since(3)
    """The content of a file in the trash can be changed by its former inode number."""
    access_servers_change: bool = _since(3)
    """``AddAccess`` changes no servers, and replaces no access whose metaserver is a member."""
    closes_in_batches: bool = _since(3)
    """A batch that reports closed files is malformed."""

    has_back_references: bool = _after_migration()
    """A machine that is limited to a directory is limited to its volume, and ``AddAccess`` does not
    check the directory."""
    all_usage_counted: bool = _after_migration()
    """Only the inodes that the migration has passed are in the usage and the directory sizes."""
    trash_tree: bool = _after_migration()
    """Deleted names enter hourly bins."""
    indexed_versions: bool = _after_migration()
    """Preserved versions are neither indexed nor charged, and all data is preserved for the newest
    snapshot. There are fewer snapshots, and an entry does more work on them."""

    all_reply_fields: bool = _since(4)
    """Cached replies have only the fields of release 0.3."""
    chunk_writers: bool = _since(4)
    """The writers of chunks are not recorded."""
    stated_ancestors: bool = _since(4)
    """The ancestors that a buffered deletion states are ignored."""
    appends_conflict: bool = _since(4)
    """A buffered change of a file's size ignores the append lock."""
    write_times: bool = _since(4)
    """``Commit`` and ``Publish`` set the ctime to the time of the entry."""
    content_versions: bool = _since(4)
    """A file does not record the data version of its contents."""
    backup_pins: bool = _since(4)
    """``NoteBackup`` records only its time."""

    silent_sessions: bool = _since(5)
    """``SilenceSession`` has no effect."""

    lock_protection: bool = _since(6)
    """The locks of a silent session are not protected."""
    leased_volumes: bool = _since(6)
    """A silent session does not record the volumes of its write leases."""
    quota_errors_repeated: bool = _since(6)
    """A slot stores a refusal for a quota, unless a session is silent."""
    buffered_xattrs: bool = _since(6)
    """Only a transaction can change extended attributes in a batch."""
    shared_data: bool = _since(6)
    """Files share no chunks, and chunks may have the handles of aliases."""
    volume_roles: bool = _since(6)
    """A copy that is reopened after a move is active, not retired."""

    private_trash: bool = _since(7)
    """A file in the trash keeps its permissions until it changes. Its deleter is not recorded, and
    whoever may write to its directory may restore or purge it."""
    revocations: bool = _since(7)
    """The numbers of revoked accesses are not recorded."""
    people: bool = _since(7)
    """Tokens do not expire, an access has only the fields up to its servers, and a limited machine
    gets no budgets."""
    default_quotas: bool = _since(7)
    """A volume has no default quota for its users."""
    presence_locks: bool = _since(7)
    """No lock confines the range locks of a file to one session."""
    unsaved_moves: bool = _since(7)
    """It is not recorded which volumes have moved, nor that the last backup lacks a move."""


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
