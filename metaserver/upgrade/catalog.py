"""The tables of a state that is not upgraded yet."""

from typing import Any

from ...fs.codec import pack
from ..state import keys
from ..state.kv import KeyValue
from ..state.records import Totals
from ..state.tables.catalog import Tables
from .operations import operations_under
from .rules import rules_at
from .snapshots import ReplayHistory
from .stored_forms import old_totals
from .tables import (
    ReplayAccesses,
    ReplayChunkRetention,
    ReplayChunks,
    ReplayChunkWriters,
    ReplayInodes,
    ReplayLocks,
    ReplayRecoveries,
    ReplaySessions,
    ReplayUsageCounting,
    ReplayVolumeRoles,
    ReplayWriteBackLogs,
)
from .trash import ReplayBins, ReplayTrash, ReplayTrashTree


class ReplayTables(Tables):
    """Follows the rules of the stored cluster version. An empty store is at version 0."""

    history_class = ReplayHistory
    usage_class = ReplayUsageCounting
    inodes_class = ReplayInodes
    writers_class = ReplayChunkWriters
    retention_class = ReplayChunkRetention
    chunks_class = ReplayChunks
    tree_class = ReplayTrashTree
    bins_class = ReplayBins
    trash_class = ReplayTrash
    sessions_class = ReplaySessions
    accesses_class = ReplayAccesses
    recoveries_class = ReplayRecoveries
    locks_class = ReplayLocks
    logs_class = ReplayWriteBackLogs
    roles_class = ReplayVolumeRoles
    usage: ReplayUsageCounting

    def __init__(self, kv: KeyValue) -> None:
        super().__init__(kv)
        self.usage.totals = self.totals
        self.adopt_rules()

    def adopt_rules(self) -> None:
        """Call this when the version has changed, or the migration has ended."""
        totals = self.totals
        self.rules = rules_at(totals.version, is_migrated=totals.migrated_index > 0)
        self.operations = operations_under(self.rules, totals)
        ruled: list[Any] = [
            self.accesses,
            self.chunks,
            self.history,
            self.history.versions,
            self.inodes,
            self.locks,
            self.recoveries,
            self.retention,
            self.sessions,
            self.trash,
            self.trash.tree,
            self.usage,
            self.volume_roles,
            self.write_back_logs,
            self.writers,
        ]
        for table in ruled:
            table.rules = self.rules

    def put_totals(self) -> None:
        super().put_totals()
        if not self.totals.version:  # it stores no lease, so a member that restarts has lost it
            self.totals.lease_ms = 0
        self.kv.put(keys.TOTALS, pack(old_totals(self.totals)))

    def _new_totals(self) -> Totals:
        return Totals()
