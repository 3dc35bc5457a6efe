"""The tables that older cluster versions change differently, except snapshots and the trash."""

from collections.abc import Sequence

from msgspec.structs import astuple, replace

from ...fs.codec import pack
from ...fs.errors import Code, TideError
from ...fs.messages.access import Access
from ...fs.messages.base import Message
from ...fs.messages.modlog import Reintegrated
from ...fs.replicated_limits import (
    CHUNKS_DROPPED_MAX,
    LOG_INODES,
)
from ...fs.snapshot_inodes import FIRST
from ..state import keys
from ..state.locks.table import Locks
from ..state.records import ChunkRecord, Totals
from ..state.tables.accesses import Accesses
from ..state.tables.chunk_retention import ChunkRetention
from ..state.tables.chunk_writers import ChunkWriters
from ..state.tables.chunks import INDEX_END, Chunks
from ..state.tables.inode import Inode
from ..state.tables.inodes import Inodes
from ..state.tables.recovery import Recoveries
from ..state.tables.roles import RoleRecord, VolumeRoles
from ..state.tables.sessions import CachedReply, Sessions
from ..state.tables.usage_counting import UsageCounting
from ..state.tables.write_back_logs import WriteBackLogs
from .rules import Rules
from .stored_forms import old_fields, old_fields_to_wire


class ReplayAccesses(Accesses):
    rules: Rules

    def volume_limit(self, access: Access) -> int:
        return super().volume_limit(access) if self.rules.has_back_references else access.volume

    def put(self, access: Access) -> None:
        if self.rules.people:
            super().put(access)
        else:
            fields = astuple(access)[: Access.__struct_fields__.index("servers") + 1]
            self._kv.put(keys.numbered(keys.ACCESS, access.number), pack(fields))

    def revoke(self, access: Access) -> None:
        if self.rules.revocations:
            super().revoke(access)
        else:
            self.remove(access)


class ReplayChunkRetention(ChunkRetention):
    rules: Rules

    def _retains_detached(self, handle: int, chunk: ChunkRecord) -> bool:
        return self.rules.detached_chunks_retained and super()._retains_detached(handle, chunk)


class ReplayChunkWriters(ChunkWriters):
    rules: Rules

    def lacks(self, handle: int, session: int) -> bool:
        return self.rules.chunk_writers and super().lacks(handle, session)


class ReplayChunks(Chunks):
    rules: Rules

    @property
    def handles_end(self) -> int:
        return super().handles_end if self.rules.shared_data else keys.NUMBER_MAX

    @property
    def dropped_at_once(self) -> int:
        if self.rules.indexed_versions:
            return super().dropped_at_once
        return CHUNKS_DROPPED_MAX if self.rules.bounded_deletion else INDEX_END

    def _drop_tombstone_below(self, chunk: ChunkRecord, copy: int) -> None:
        if self.rules.copies_drop_tombstones:
            super()._drop_tombstone_below(chunk, copy)


class ReplayInodes(Inodes):
    rules: Rules

    def require(self, number: int) -> Inode:
        if self.rules.extended_views or number >= FIRST:
            return super().require(number)
        inode = self.get(number)
        if inode is None:
            raise TideError(Code.STALE_HANDLE, f"inode {number}")
        return inode

    def is_unwritable(self, number: int) -> bool:
        return self.rules.unchanged_in_trash and super().is_unwritable(number)

    def note_content(self, file: Inode) -> None:
        if self.rules.content_versions:
            super().note_content(file)


class ReplayLocks(Locks):
    rules: Rules

    def is_appended_by_another(self, inode: int, session: int) -> bool:
        return self.rules.appends_conflict and super().is_appended_by_another(inode, session)


class ReplayRecoveries(Recoveries):
    rules: Rules

    def superseded(self, handle: int, version: int) -> None:
        if self.rules.chunk_writers:
            super().superseded(handle, version)

    def note_move(self, index: int, subject: int = 0) -> None:
        if self.rules.unsaved_moves:
            super().note_move(index, subject)


class ReplaySessions(Sessions):
    rules: Rules

    @property
    def repeats_quota_errors(self) -> bool:
        return self.rules.quota_errors_repeated or bool(self.silent)

    def cacheable(self, reply: Message | TideError) -> CachedReply:
        if not self.rules.error_codes_only:
            return reply if isinstance(reply, TideError) else old_fields(reply)
        if self.rules.all_reply_fields or isinstance(reply, TideError):
            return super().cacheable(reply)
        if isinstance(reply, Reintegrated):
            refused = [replace(refusal, detail="") for refusal in reply.refused]
            reply = replace(reply, refused=refused)
        return old_fields_to_wire(reply)


class ReplayUsageCounting(UsageCounting):
    """Until the migration has reached an inode, its changes are not counted."""

    rules: Rules
    totals: Totals

    def count_first(self, inode: Inode) -> None:
        """Count an inode that the migration has reached."""
        self._charge(inode.number, None, inode)
        self._resize(inode.number, None, inode)

    def inode_changes(self, number: int, new: Inode | None) -> None:
        if self._is_counted(number):
            super().inode_changes(number, new)

    def trash_changes(self, number: int, *, is_trashed: bool) -> None:
        if self._is_counted(number):
            super().trash_changes(number, is_trashed=is_trashed)

    def name_changes(self, number: int, directory: int, cookie: int, name: bytes | None) -> None:
        if self.rules.writes_back_references:
            super().name_changes(number, directory, cookie, name)

    def _sizes_of(self, inode: Inode) -> list[Sequence[int]]:
        *below, own = super()._sizes_of(inode)
        return [*below, own] if self._is_counted(inode.number) else below

    def _is_counted(self, number: int) -> bool:
        cursor = self.totals.migration
        return self.rules.all_usage_counted or (
            cursor[:1] == keys.INODE and keys.numbered(keys.INODE, number) <= cursor
        )


class ReplayVolumeRoles(VolumeRoles):
    rules: Rules

    def put(self, record: RoleRecord) -> None:
        if self.rules.volume_roles:
            super().put(record)


class ReplayWriteBackLogs(WriteBackLogs):
    rules: Rules

    def count_after(self, ended: int) -> int:
        return super().count_after(ended) if self.rules.growing_log_ranges else LOG_INODES

    def end(self, session: int, time_ns: int, *, expired: bool) -> None:
        if self.rules.logs_retained_with_session:
            super().end(session, time_ns, expired=expired)
            return
        for summary in list(self._summaries):
            is_closed = summary.session == session and self._ends_with_session(
                summary, expired=expired
            )
            if is_closed or self._is_outdated(summary, time_ns):
                self.drop(summary.number)
