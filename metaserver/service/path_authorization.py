"""Checks permissions along the whole path, for machines with limited access.

A request needs a permitted path to each of its inodes (`metaserver/state/path_rights.py`), unless
its session already uses the inode: it has the file open, or holds a lease under which it can open
or change the file without a request. A session obtains neither without a path.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from ...fs.attributes import Kind
from ...fs.errors import Code, TideError
from ...fs.limits import LEASE_BATCH_MAX
from ...fs.messages import feed, leases, locks, meta, modlog, prefetch
from ...fs.messages.access import Access
from ...fs.messages.base import Message, Request, to_wire
from ...fs.replicated_limits import ATIME_UPDATES_MAX
from ...fs.snapshot_inodes import TRASH_NAMES, is_in_snapshot, split
from ..sessions.counted_marks import NO_SESSION
from ..sessions.session_manager import SessionManager
from ..state.ancestry import LINKED_DIRECTORIES_MAX
from ..state.machine import State
from ..state.operations.feeds import check_closes
from ..state.path_rights import PathRights
from ..state.rights import Rights, inodes_of
from .validation import validate

LINKS_REMEMBERED_MAX = 100_000
VERIFIED_MAX = 1_024
"""The most inodes that are verified when a session resumes. The rest need a path at their next
use."""

LISTS = (leases.ClaimFree, leases.Confirm, leases.GetContents, prefetch.GetLayouts)
"""Requests about several inodes, which are answered only for those that the machine may use."""
_WITHOUT_PATH = (meta.ResumeSession, locks.Unlock, locks.Withdraw)
_REFUSED = meta.SetAttributes(0)
"""Replaces a forbidden change in a batch. Inode 0 does not exist, so ``apply`` refuses it."""


class PathAuthorization:
    """The path checks of one leader. Until the migration is complete, every request passes."""

    def __init__(self, state: State, sessions: SessionManager) -> None:
        self._state = state
        self._sessions = sessions
        self._unverified: dict[int, set[int]] = {}
        """By session: the inodes that it has reported as in use, without a verified path."""
        self._links: dict[tuple[int, int], int] = {}
        """By machine and inode with many links: the directory in which the machine found it."""

    def check(
        self, access: Access, request: Request[Any], session: int, paths: PathRights | None = None
    ) -> None:
        """Raise TideError if the session has no path to an inode of the request. Checks that share
        ``paths`` share one bound on their work."""
        if not self._applies or isinstance(request, _WITHOUT_PATH):
            return
        paths = paths or PathRights(self._state, access)
        for inode in inodes_of(request):
            if (refusal := self._refusal(paths, access, session, inode)) is not None:
                raise refusal
        if access.directory and isinstance(request, meta.Lookup) and self._is_trash(request):
            raise TideError(Code.NO_ENTRY, f"{request.name!r} in directory {request.parent}")

    def admitted(self, access: Access, request: Request[Any], session: int) -> Request[Any]:
        """Return the part of a request for which the session has paths, or raise TideError."""
        if not self._applies:
            return request
        paths = PathRights(self._state, access)

        def has_path(inode: int) -> bool:
            return self._refusal(paths, access, session, inode) is None

        if isinstance(request, feed.ReportCloses):
            check_closes(len(request.inodes))
        if isinstance(request, (*LISTS, feed.ReportCloses)):
            return replace(request, inodes=[*filter(has_path, request.inodes[:LEASE_BATCH_MAX])])
        if isinstance(request, meta.NoteReadings):
            if len(request.readings) > ATIME_UPDATES_MAX:
                raise TideError(Code.INVALID, f"more than {ATIME_UPDATES_MAX} atime updates")
            return replace(request, readings=[r for r in request.readings if has_path(r.inode)])
        if isinstance(request, meta.GetSpace) and access.directory and not has_path(request.inode):
            return replace(request, inode=access.directory)
        if isinstance(request, modlog.Reintegrate) and access.is_limited_by_path:
            return self._admitted_batch(paths, access, request, session)
        self.check(access, request, session)
        return request

    def resuming(self, access: Access, request: meta.ResumeSession) -> None:
        """Verify the open files and leases that a session is about to reclaim. A new leader cannot
        confirm that the session had them, so only orphans, which have no path, are accepted
        unverified."""
        if not self._applies or not access.is_limited_by_path:
            return
        session, paths = request.session, PathRights(self._state, access)
        is_new_leader = not self._sessions.open_files.settled

        def is_verified(number: int) -> bool:
            exists = self._state.tables.inodes.get(number) is not None
            return (
                (is_new_leader and exists and self._state.is_orphan(number))
                or self._has_lease(session, number, exclusive=True)
                or self._refusal(paths, access, session, number) is None
            )

        named = [*request.open_inodes, *request.claims]
        verified = {*filter(is_verified, named[:VERIFIED_MAX])}
        earlier = self._unverified.get(session, ())
        is_alive = self._sessions.session_leases.is_alive
        self._unverified = {one: of for one, of in self._unverified.items() if is_alive(one)}
        self._unverified[session] = {*named} - verified | {
            inode for inode in earlier if self._has_lease(session, inode)
        }

    def note_reply(self, access: Access, reply: Message) -> None:
        """Remember where the machine has found inodes with more links than a check examines."""
        if isinstance(reply, meta.Entry):
            directory, found = reply.parent.inode, [reply.attributes]
        elif isinstance(reply, meta.Listing):
            directory, found = reply.directory.inode, [one.attributes for one in reply.entries]
        else:
            return
        directory = split(directory)[1] if is_in_snapshot(directory) else directory
        for one in found:
            if one.links > LINKED_DIRECTORIES_MAX and one.kind is not Kind.DIRECTORY:
                self._links.pop((access.number, one.inode), None)
                self._links[access.number, one.inode] = directory
                if len(self._links) > LINKS_REMEMBERED_MAX:
                    del self._links[next(iter(self._links))]

    def may_lease(self, access: Access, reply: Message) -> bool:
        """Whether a reply may grant leases. A directory without search permission can be listed,
        but gives no path to its files."""
        if not self._applies or not isinstance(reply, meta.Listing):
            return True
        tables = self._state.tables
        directory = tables.inodes.get(reply.directory.inode)
        return directory is None or Rights(tables, access).may_search(tables, directory)

    @property
    def _applies(self) -> bool:
        return self._state.totals.migrated_index > 0

    def _admitted_batch(
        self, paths: PathRights, access: Access, request: modlog.Reintegrate, session: int
    ) -> modlog.Reintegrate:
        """Filter a batch. No change opens a path for a later one, so all are checked against the
        current state."""
        validate(request)
        log = self._state.tables.write_back_logs.require(request.log)
        changes, overwritten = request.changes, request.overwritten
        new = range(log.next_inode, log.end_inode)

        def has_path(inode: int) -> bool:
            return (
                inode in new
                or self._has_lease(session, inode, exclusive=True)
                or self._refusal(paths, access, session, inode) is None
            )

        def admitted(logged: modlog.BatchedChange) -> modlog.BatchedChange:
            # The session gets a lease on each inode number that it claims to create.
            is_own = logged.inode in new or not isinstance(logged.request, modlog.CREATING_CHANGES)
            if is_own and all(map(has_path, inodes_of(logged.request))):
                return logged
            fields = list(to_wire(_REFUSED))
            return modlog.BatchedChange(
                _REFUSED.METHOD, fields, logged.time_ns, logged.payload_bytes
            )

        for guard in request.guards or ():
            if not has_path(guard.inode):
                raise TideError(Code.STALE_HANDLE, f"inode {guard.inode}")
        return replace(
            request,
            changes=[*map(admitted, changes)],
            overwritten=[*filter(has_path, overwritten)],
            closes=[one for one in request.closes if has_path(one.inode)],
        )

    def _refusal(
        self, paths: PathRights, access: Access, session: int, inode: int
    ) -> TideError | None:
        if self._is_in_use(session, inode):
            return None
        is_retained = self._sessions.orphans.is_retained_for(access.number, inode)
        if is_retained and self._state.is_orphan(inode):
            return None  # the machine had the file in use at its first KeepUpload
        refusal = paths.refusal(inode, self._links.get((access.number, inode), 0))
        if refusal is None and session in self._unverified:
            self._unverified[session].discard(inode)
        return refusal

    def _is_in_use(self, session: int, number: int) -> bool:
        """Whether the session has a file open or leased. A lease on a directory does not count,
        because it would give a path to all its entries."""
        if number in self._unverified.get(session, ()):
            return False
        if not (
            self._sessions.open_files.is_open_in(session, number)
            or self._has_lease(session, number)
        ):
            return False
        inode = self._state.tables.inodes.get(number)
        return inode is not None and inode.kind is not Kind.DIRECTORY

    def _has_lease(self, session: int, inode: int, *, exclusive: bool = False) -> bool:
        """Whether the session holds a lease. The lease counts during its recall, while the session
        sends its changes and reports open files."""
        held = self._sessions.leases
        recalls = [one for one in held.pending(NO_SESSION, (inode,)) if one.session == session]
        if not exclusive:
            return bool(recalls) or session in held.holders(inode)
        return inode not in self._unverified.get(session, ()) and (
            held.is_exclusive_to(session, inode) or any(inode in one.exclusive for one in recalls)
        )

    def _is_trash(self, request: meta.Lookup) -> bool:
        return (
            request.name in TRASH_NAMES
            and not is_in_snapshot(request.parent)
            and not self._state.resolve(request.parent, request.name)
        )
