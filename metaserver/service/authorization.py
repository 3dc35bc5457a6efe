"""Authorises the requests of machines that are limited to a volume, directory, user, or reading.

The leader checks sessions, logs, paths and reads when a request arrives. The permissions for a
change are checked when it is applied (`state/rights.py`). The volume root or directory is its own
parent, like the root of a file system.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.messages import leases, locks, meta, modlog, volumes
from ...fs.messages.access import ANY_USER, OWNER, Access
from ...fs.messages.base import Message, Request
from ...fs.messages.hello import CLIENT
from ...fs.messages.own_snapshots import OwnerChange
from ...fs.rpc.peer import Mutation, Peer
from ...fs.snapshot_inodes import is_in_snapshot
from ..sessions.session_manager import SessionManager
from ..state.machine import State
from ..state.path_rights import PathRights
from ..state.rights import Rights
from .path_authorization import LISTS, PathAuthorization

_SESSIONS = (
    *(meta.ResumeSession, meta.KeepAlive, meta.CloseSession),
    *(locks.GetSessionLocks, locks.TestLock),
)


class Authorization:
    """Makes authorisation decisions from the current state."""

    def __init__(self, state: State, sessions: SessionManager) -> None:
        self._state = state
        self._paths = PathAuthorization(state, sessions)
        self._known: dict[int, Access] = {}
        """A cache by access number. The limits of a number never change."""

    def limits(self, peer: Peer) -> Access | None:
        """The limits of the peer, or None if it is unlimited. Raises ACCESS_DENIED if its access
        was removed."""
        principal = peer.principal
        if principal is None or principal.role != CLIENT or principal.number == OWNER:
            return None
        access = self._known.get(principal.number) or self._state.access(principal.number)
        if access is None:
            raise TideError(Code.ACCESS_DENIED, "this machine has no access any more")
        self._known[access.number] = access
        return access if access.is_limited else None

    def admitted(
        self, access: Access, request: Request[Any], session: int, mutation: Mutation | None
    ) -> Request[Any]:
        """Return the part of the request that this machine may make, or raise a TideError that
        names the missing permission. ``session`` is the session on its connection."""
        if mutation is not None and mutation.session != session:
            raise TideError(Code.SESSION_EXPIRED, f"session {mutation.session}")
        if isinstance(request, meta.CloseSession) and self._has_ended(request.session):
            # Another machine may get this id before the request is applied. No session has id 0.
            return meta.CloseSession(0)
        if isinstance(request, _SESSIONS):
            self._check_session(access, request.session)
        if access.read_only and _changes(request):
            raise TideError(Code.READ_ONLY, f"{access.name} may only read")
        if isinstance(request, meta.Change):
            change = self._admitted_change(access, request)
            if mutation is not None and self._is_answered(mutation):
                return change  # a retry gets the original reply, even if the path is now denied
            return self._paths.admitted(access, change, session)
        request = self._paths.admitted(access, request, session)
        if isinstance(request, LISTS):
            return replace(request, inodes=Rights(self._state.tables, access).allowed(request))
        self._check_inodes(access, request)
        if isinstance(request, meta.Lookup) and request.parent == access.root:
            return replace(request, name=b"." if request.name == b".." else request.name)
        return request

    def check_read(self, access: Access, request: Request[Any], session: int) -> None:
        """Raise TideError unless this machine may receive the reply at this moment."""
        self._paths.check(access, request, session)
        self._check_inodes(access, request)

    def reader(self, peer: Peer, session: int) -> Callable[[Request[Any]], bool]:
        """A function that applies ``check_read`` to each of the reads that make up one request."""
        access = self.limits(peer)
        if access is None:
            return lambda request: True
        paths = PathRights(self._state, access)

        def may_read(request: Request[Any]) -> bool:
            try:
                self._paths.check(access, request, session, paths)
            except TideError:
                return False
            return self._may(access, request)

        return may_read

    def check_continues(self, peer: Peer, session: int) -> None:
        """Raise SESSION_EXPIRED if an unlimited peer would continue a limited session."""
        if self.limits(peer) is None and self._state.tables.sessions.machine(session):
            raise TideError(Code.SESSION_EXPIRED, f"session {session} has limited access")

    def resuming(self, peer: Peer, request: meta.ResumeSession) -> None:
        """Check the open files and leases that a session is about to reclaim."""
        self.check_continues(peer, request.session)
        if (access := self.limits(peer)) is not None:
            self._paths.resuming(access, request)

    def replying(self, peer: Peer, reply: Message) -> bool:
        """Record a reply that is about to be sent. Return whether it may grant leases."""
        access = None if peer.principal is None else self._known.get(peer.principal.number)
        if access is None or not access.is_limited:
            return True
        self._paths.note_reply(access, reply)
        return self._paths.may_lease(access, reply)

    def _is_answered(self, mutation: Mutation) -> bool:
        last = self._state.slot(mutation.session, mutation.slot)
        return last is not None and mutation.sequence <= last.sequence

    def _check_inodes(self, access: Access, request: Request[Any]) -> None:
        Rights(self._state.tables, access).check(request)
        if isinstance(request, meta.GetLayout) and self._state.is_preallocated(request.inode):
            # it may belong to another machine
            raise TideError(Code.STALE_HANDLE, f"inode {request.inode}")

    def _admitted_change(self, access: Access, request: meta.Change[Any]) -> Request[Any]:
        """Check a change in advance, so that it causes no recalls in other volumes."""
        rights = Rights(self._state.tables, access)
        rights.check_volume(request)
        if isinstance(request, modlog.BeginLog) and not self._owns_log(access, request.ended):
            return replace(request, ended=0)
        if isinstance(request, modlog.Reintegrate):
            if not self._owns_log(access, request.log):
                raise TideError(Code.INVALID, f"there is no modification log {request.log}")
            for one in request.changes:
                rights.check_volume(one.request)
        if isinstance(request, meta.CreateUnnamed) and not request.linkable and access.groups:
            # The client creates such files itself, to stage the data that it will publish.
            gid = request.gid if request.gid in access.groups else access.groups[0]
            return replace(request, uid=access.uid, gid=gid)
        return request

    def visible(self, peer: Peer, found: volumes.Volumes) -> volumes.Volumes:
        """The volumes that the machine may see. The directory to which a machine is limited appears
        as the root of its volume, so that mounts of any release show that directory."""
        access = self.limits(peer)
        if access is None or not access.volume:
            return found
        if access.directory:
            top = self._state.tables.inodes.get(access.directory)
            own = [one for one in found.volumes if top and top.links and one.root == top.volume]
            return volumes.Volumes(
                [replace(one, root=access.directory, parent=0, entry=b"") for one in own]
            )
        return volumes.Volumes([one for one in found.volumes if one.root == access.volume])

    def is_limited(self, peer: Peer, inode: int, *, scoped: bool) -> bool:
        """Whether the leader may refuse a change of the inode that the client considers valid."""
        return self.limits(peer) is not None or self._state.is_limited(inode, scoped=scoped)

    def is_write_only(self, peer: Peer, inode: int) -> bool:
        """Whether the machine may change the inode but not read it."""
        access = self.limits(peer)
        if access is None or access.uid == ANY_USER or access.read_only or is_in_snapshot(inode):
            return False
        reading, changing = meta.GetContent(inode, 0), meta.SetAttributes(inode)
        return not self._may(access, reading) and self._may(access, changing)

    def _may(self, access: Access, request: Request[Any]) -> bool:
        try:
            Rights(self._state.tables, access).check(request)
        except TideError:
            return False
        return True

    # --- ownership ---------------------------------------------------------------------------

    def _has_ended(self, session: int) -> bool:
        return self._state.tables.sessions.get(session) is None

    def _check_session(self, access: Access, session: int) -> None:
        if self._state.tables.sessions.machine(session) != access.number:
            raise TideError(Code.SESSION_EXPIRED, f"session {session}")

    def _owns_log(self, access: Access, log: int) -> bool:
        found = self._state.tables.write_back_logs.get(log)
        return found is not None and found.machine == access.number


def _changes(request: Request[Any]) -> bool:
    """Whether the request is forbidden to a read-only machine."""
    if isinstance(request, locks.SetLock):
        return request.exclusive
    if isinstance(request, meta.GetLayout):
        return request.write
    if isinstance(request, locks.Unlock | locks.Withdraw):
        return False
    if isinstance(request, OwnerChange | meta.KeepUpload):
        return True
    return isinstance(request, meta.Change | leases.Claim | leases.ClaimFree | meta.ReportFailure)
