"""What a machine may do whose access is limited: to one volume, to reading, or to one user.

This is what the leader checks when a request arrives: sessions, logs, and reads. The permissions
for a change are checked where it is applied (`state/rights.py`). The root of the volume is its own
parent, like that of a file system.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from ...fs.errors import Code, TideError
from ...fs.messages import locks, meta, modlog, promises, volumes
from ...fs.messages.access import OWNER, Access
from ...fs.messages.base import Request
from ...fs.messages.hello import CLIENT
from ...fs.rpc.peer import Mutation, Peer
from ..state.machine import State
from ..state.rights import Rights

_LISTS = (promises.ClaimFree, promises.Confirm, promises.GetContents)
"""What is asked about several inodes is answered for those that the machine may use."""
_SESSIONS = (
    *(meta.ResumeSession, meta.KeepAlive, meta.CloseSession),
    *(locks.GetSessionLocks, locks.TestLock),
)


class Authorization:
    """The decisions, from the present state."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._known: dict[int, Access] = {}
        """A number always has the same limits."""

    def limits(self, peer: Peer) -> Access | None:
        """The limits of who is connected there, None: there are none. ACCESS_DENIED: no access is
        left."""
        speaker = peer.speaker
        if speaker is None or speaker.role != CLIENT or speaker.number == OWNER:
            return None
        access = self._known.get(speaker.number) or self._state.access(speaker.number)
        if access is None:
            raise TideError(Code.ACCESS_DENIED, "this machine has no access any more")
        self._known[access.number] = access
        return access if access.is_limited else None

    def admitted(
        self, access: Access, request: Request[Any], session: int, mutation: Mutation | None
    ) -> Request[Any]:
        """The request, or the part of it that this machine may ask. ``session``: the one on its
        connection. Otherwise TideError, which says what is missing."""
        if mutation is not None and mutation.session != session:
            raise TideError(Code.SESSION_EXPIRED, f"session {mutation.session}")
        if isinstance(request, _SESSIONS):
            self._check_session(access, request.session)
        if access.read_only and _changes(request):
            raise TideError(Code.READ_ONLY, f"{access.name} may only read")
        if isinstance(request, meta.Change):
            return self._admitted_change(access, request)
        if isinstance(request, _LISTS):
            return replace(request, inodes=Rights(self._state.tables, access).allowed(request))
        self.check_read(access, request)
        if isinstance(request, meta.Lookup) and request.parent == access.volume:
            return replace(request, name=b"." if request.name == b".." else request.name)
        return request

    def check_read(self, access: Access, request: Request[Any]) -> None:
        """TideError: this machine may not get the answer at this moment."""
        Rights(self._state.tables, access).check(request)
        if isinstance(request, meta.GetLayout) and self._state.is_preallocated(request.inode):
            raise TideError(Code.STALE_HANDLE, f"inode {request.inode}")  # it may be anybody's

    def _admitted_change(self, access: Access, request: meta.Change[Any]) -> Request[Any]:
        """Nothing in other volumes is recalled for it."""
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
            # The client makes such files by itself, for the bytes that it will publish.
            gid = request.gid if request.gid in access.groups else access.groups[0]
            return replace(request, uid=access.uid, gid=gid)
        return request

    def visible(self, peer: Peer, found: volumes.Volumes) -> volumes.Volumes:
        """Those that the machine may know of."""
        access = self.limits(peer)
        if access is None or not access.volume:
            return found
        return volumes.Volumes([one for one in found.volumes if one.root == access.volume])

    def is_limited(self, peer: Peer, inode: int, *, scoped: bool) -> bool:
        """Whether a change of the inode may be refused that its client takes to be possible."""
        return self.limits(peer) is not None or self._state.is_limited(inode, scoped=scoped)

    # --- whose it is -------------------------------------------------------------------------

    def _check_session(self, access: Access, session: int) -> None:
        if self._state.tables.sessions.machine(session) != access.number:
            raise TideError(Code.SESSION_EXPIRED, f"session {session}")

    def _owns_log(self, access: Access, log: int) -> bool:
        found = self._state.tables.modlogs.get(log)
        return found is not None and found.machine == access.number


def _changes(request: Request[Any]) -> bool:
    """Whether a machine that may only read must not ask it."""
    if isinstance(request, locks.SetLock):
        return request.exclusive
    if isinstance(request, meta.GetLayout):
        return request.write
    if isinstance(request, locks.Unlock | locks.Withdraw):
        return False
    return isinstance(
        request, meta.Change | promises.Claim | promises.ClaimFree | meta.ReportFailure
    )
