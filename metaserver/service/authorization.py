"""What a machine may do whose access is limited: to one volume, to reading, or to one user.

An inode in another volume is answered as one that does not exist, so nobody learns which numbers
are in use. The root of the volume is its own parent, like that of a file system. The permissions of
files are checked here as well, because such a machine may have another kernel than we think.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from ...fs import permissions
from ...fs.acl import ACCESS, SET_GROUP_ID, decode
from ...fs.acl import NAMES as ACLS
from ...fs.attributes import Attributes, Kind
from ...fs.errors import Code, TideError
from ...fs.messages import locks, meta, modlog, promises, volumes
from ...fs.messages.access import ANY_USER, OWNER, Access
from ...fs.messages.base import Request
from ...fs.messages.hello import CLIENT
from ...fs.permissions import READ, SEARCH, SUPERUSER, WRITE, User
from ...fs.rpc.peer import Mutation, Peer
from ..state.machine import State
from ..state.snapshot_reads import inode_with
from ..state.tables.modification_logs import OWNER_BYTES
from .needs import NEEDS, Need, Needed

STICKY = 0o1000
_LISTS = (promises.ClaimFree, promises.Confirm, promises.GetContents)
"""What is asked about several inodes is answered for those that the machine may use."""
_SESSIONS = (
    *(meta.ResumeSession, meta.KeepAlive, meta.CloseSession),
    *(locks.GetSessionLocks, locks.TestLock),
)
_MAKING = (meta.Create, meta.MakeDirectory, meta.MakeSymlink, meta.CreateUnnamed)
_OF_FILE = {Need.READ: (READ, SEARCH), Need.SEARCH: (SEARCH,), Need.WRITE: (WRITE,)}
"""The permissions of which one is enough. A program that may only be run must be read, too."""
_OF_DIRECTORY = {Need.READ: (READ,), Need.SEARCH: (SEARCH,), Need.WRITE: (WRITE | SEARCH,)}
_DEVICES = (Kind.CHARACTER_DEVICE, Kind.BLOCK_DEVICE)


def own_nonce(access: Access, nonce: bytes) -> bytes:
    """The nonce of a session of this machine. So others cannot use the session, nor its logs."""
    return access.number.to_bytes(OWNER_BYTES) + nonce[OWNER_BYTES:]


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
            if self._state.authority() is None:
                return None  # the release before has let it in
            raise TideError(Code.ACCESS_DENIED, "this machine has no access any more")
        self._known[access.number] = access
        return access if access.is_limited else None

    def admitted(
        self, access: Access, request: Request[Any], session: int, mutation: Mutation | None
    ) -> Request[Any]:
        """The request, or the part of it that this machine may ask. ``session``: the one on its
        connection. Otherwise TideError, which says what is missing."""
        if type(request) not in NEEDS:
            name = type(request).__name__
            raise TideError(Code.WRONG_ROLE, f"a machine with limited access may not send {name}")
        if mutation is not None and mutation.session != session:
            raise TideError(Code.SESSION_EXPIRED, f"session {mutation.session}")
        if isinstance(request, _SESSIONS):
            self._check_session(access, request.session)
        if access.read_only and _changes(request):
            raise TideError(Code.READ_ONLY, f"{access.name} may only read")
        if isinstance(request, _LISTS):
            needed = {one.inode: one for one in NEEDS[type(request)](request)}
            inodes = [inode for inode in request.inodes if self._allows(access, needed[inode])]
            return replace(request, inodes=inodes)
        if isinstance(request, modlog.BeginLog) and not self._owns_log(access, request.ended):
            return replace(request, ended=0)
        if isinstance(request, modlog.Reintegrate):
            if not self._owns_log(access, request.log):
                raise TideError(Code.INVALID, f"there is no modification log {request.log}")
            for one in request.changes:
                self._check(access, one.request)
        self._check(access, request)
        if isinstance(request, meta.Lookup) and request.parent == access.volume:
            return replace(request, name=b"." if request.name == b".." else request.name)
        return request

    def visible(self, peer: Peer, found: volumes.Volumes) -> volumes.Volumes:
        """Those that the machine may know of."""
        access = self.limits(peer)
        if access is None or not access.volume:
            return found
        return volumes.Volumes([one for one in found.volumes if one.root == access.volume])

    def is_limited(self, peer: Peer, inode: int) -> bool:
        """Whether a change of the inode may be refused that its client takes to be possible."""
        return self.limits(peer) is not None or self._state.is_limited(inode)

    # --- whose it is -------------------------------------------------------------------------

    def _check_session(self, access: Access, session: int) -> None:
        found = self._state.session(session)
        if found is None or found.nonce != own_nonce(access, found.nonce):
            raise TideError(Code.SESSION_EXPIRED, f"session {session}")

    def _owns_log(self, access: Access, log: int) -> bool:
        found = self._state.tables.modlogs.get(log)
        return found is not None and found.owner == access.number.to_bytes(OWNER_BYTES)

    # --- inodes ------------------------------------------------------------------------------

    def _check(self, access: Access, request: Request[Any]) -> None:
        for needed in NEEDS[type(request)](request):
            if not self._is_in_volume(access, needed.inode):
                raise TideError(Code.STALE_HANDLE, f"inode {needed.inode}")
            if not self._permits(access, needed):
                code = Code.NOT_PERMITTED if needed.need is Need.OWN else Code.ACCESS_DENIED
                raise TideError(code, f"inode {needed.inode}, for user {access.uid}")
        if access.uid not in (ANY_USER, SUPERUSER):
            self._check_values(User(access.uid, access.groups), request)

    def _allows(self, access: Access, needed: Needed) -> bool:
        return self._is_in_volume(access, needed.inode) and self._permits(access, needed)

    def _is_in_volume(self, access: Access, number: int) -> bool:
        """Also if the number is not in use: then the answer is the usual one."""
        inode = inode_with(self._state, number) if access.volume else None
        return inode is None or inode.volume == access.volume

    def _permits(self, access: Access, needed: Needed) -> bool:
        inode = inode_with(self._state, needed.inode)
        if access.uid == ANY_USER or needed.need is Need.KNOW or inode is None:
            return True
        user, attributes = User(access.uid, access.groups), inode.attributes()
        if needed.need is Need.OWN:
            return user.owns(attributes)
        sufficient = (_OF_DIRECTORY if inode.kind is Kind.DIRECTORY else _OF_FILE)[needed.need]
        return any(self._may(user, one, attributes) for one in sufficient) and self._may_remove(
            user, attributes, needed.removed
        )

    def _may(self, user: User, wanted: int, attributes: Attributes) -> bool:
        value = None
        if attributes.has_xattrs:
            value = self._state.tables.xattrs.get(attributes.inode, ACCESS)
        acl = None if value is None else decode(value)
        return permissions.permits(user, wanted, attributes, acl)

    def _may_remove(self, user: User, directory: Attributes, name: bytes) -> bool:
        """The sticky bit of a directory (inode(7)): only owners remove names."""
        if not name or not directory.mode & STICKY or user.owns(directory):
            return True
        inode = self._state.tables.inodes.get(self._state.resolve(directory.inode, name))
        return inode is None or user.owns(inode.attributes())

    # --- values ------------------------------------------------------------------------------

    def _check_values(self, user: User, request: Request[Any]) -> None:
        """What only the superuser may set."""
        if isinstance(request, _MAKING):
            is_own = request.uid == user.uid and request.gid in user.groups
            _require(is_own, f"a file of user {request.uid} and group {request.gid}")
            _require(getattr(request, "kind", Kind.FILE) not in _DEVICES, "a device")
        elif isinstance(request, meta.SetAttributes):
            self._check_attributes(user, request)
        elif isinstance(request, meta.SetXattr | meta.RemoveXattr):
            is_plain = request.name.startswith(b"user.") or request.name in ACLS
            _require(is_plain, request.name.decode(errors="replace"))
        elif isinstance(request, meta.Rename):
            _require(not request.flags & meta.RenameFlags.WHITEOUT, "a device")
            self._check_moved(user, request)

    def _check_attributes(self, user: User, request: meta.SetAttributes) -> None:
        inode = self._state.tables.inodes.get(request.inode)
        if inode is None:
            return
        _require(request.uid in (None, inode.uid), "another owner")
        group = inode.gid if request.gid is None else request.gid
        _require(group in (inode.gid, *user.groups), f"a file of group {group}")
        runs_as_group = (request.mode or 0) & SET_GROUP_ID and inode.kind is not Kind.DIRECTORY
        _require(not runs_as_group or group in user.groups, f"a program of group {group}")

    def _check_moved(self, user: User, request: meta.Rename) -> None:
        """A directory that gets another parent is changed itself (rename(2), EACCES)."""
        number = self._state.resolve(request.parent, request.name)
        inode = self._state.tables.inodes.get(number)
        if inode is not None and inode.kind is Kind.DIRECTORY:
            stays = request.parent == request.new_parent
            _require(
                stays or self._may(user, WRITE, inode.attributes()), f"directory {inode.number}"
            )


def _require(is_allowed: bool, what: str) -> None:
    if not is_allowed:
        raise TideError(Code.NOT_PERMITTED, what)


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
