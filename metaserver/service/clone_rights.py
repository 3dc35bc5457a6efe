"""Decides what a user of a mount may do in a ``CloneAsUser``.

The mount vouches for the user, but the steps come from the user's own program. The user gets the
rights of a machine that is limited to that user and to one directory (`state/rights.py`), narrowed
to what a clone needs: it reads and changes only the user's own inodes, besides entries in
directories that the user may write.

The log does not record the user, so a change is checked just before it is proposed, as a kernel
checks a system call before the mount sends it.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from ...fs import acl
from ...fs.attributes import Attributes, Kind
from ...fs.errors import Code, TideError
from ...fs.messages import meta
from ...fs.messages.access import Access
from ...fs.messages.base import Message, Request
from ...fs.messages.clones import CloneAsUser
from ...fs.messages.locks import SetLock
from ...fs.messages.modlog import BatchedChange, BeginLog, Reintegrate
from ...fs.messages.own_snapshots import CreateOwnSnapshot, ListOwnSnapshots, RemoveOwnSnapshot
from ...fs.messages.volumes import ListVolumes, Volumes
from ..state.earlier.refusals import check_available
from ..state.machine import State
from ..state.operations.reintegrate import foreseen_errors
from ..state.path_rights import PathRights
from ..state.rights import Rights, inodes_of
from ..state.tables.catalog import Tables
from .validation import validate

_OWN_READS = (meta.ReadDirectory, meta.ReadLink, meta.ListXattrs, meta.GetXattr, meta.GetExtents)
_STEPS = (
    *_OWN_READS,
    meta.Lookup,
    meta.GetAttributes,
    ListVolumes,
    ListOwnSnapshots,
    CreateOwnSnapshot,
    RemoveOwnSnapshot,
    SetLock,
    BeginLog,
    Reintegrate,
)
_OWN_CHANGES = (meta.Link, meta.SetAttributes, meta.SetXattr, meta.RemoveXattr, meta.ShareData)
_BATCHED = (
    *_OWN_CHANGES,
    meta.Create,
    meta.MakeDirectory,
    meta.MakeSymlink,
    meta.Unlink,
    meta.RemoveDirectory,
    meta.Rename,
)
_TRUSTED = b"trusted."
"""Only root sees these attributes (xattr(7))."""


class CloneRights:
    """The rights of the user of one request, which has arrived in ``session``."""

    def __init__(self, state: State, request: CloneAsUser, session: int) -> None:
        check_available(state.totals.rules, CloneAsUser)
        if not request.top:
            raise TideError(Code.INVALID, "the user has reached no directory")
        self._state = state
        self._session = session
        self._user = Access(0, "", volume=-request.top, uid=request.uid, groups=request.groups)

    def narrowed(self, step: Request[Any], wall_ns: int) -> Request[Any]:
        """A step without the fields that the user may not choose."""
        _check_kind(step, _STEPS)
        if isinstance(step, meta.Lookup):
            leaves = (step.parent, step.name) == (self._user.root, b"..")
            return meta.Lookup(step.parent, b"." if leaves else step.name)
        if isinstance(step, CreateOwnSnapshot | RemoveOwnSnapshot):
            return replace(step, uid=self._user.uid)
        if isinstance(step, BeginLog):
            return BeginLog(step.ended if self._owns_log(step.ended) else 0)
        if isinstance(step, Reintegrate):
            changes = [
                BatchedChange(change.method, change.fields, wall_ns, inode=change.inode)
                for change in step.changes
            ]
            guards = None if step.guards is None else step.guards[:0]
            return Reintegrate(step.log, step.batch, changes, guards=guards)
        return step

    def check(self, step: Request[Any]) -> None:
        """Raise TideError unless the user may make a narrowed step in the current state."""
        validate(step)
        paths = PathRights(self._state, self._user)
        if isinstance(step, Reintegrate):
            self._check_batch(paths, step)
            return
        _check_paths(paths, step)
        Rights(self._state.tables, self._user).check(step)
        if isinstance(step, meta.GetXattr) and step.name.startswith(_TRUSTED):
            raise TideError(Code.NO_ATTRIBUTE, f"{step.name!r} of inode {step.inode}")
        is_public = isinstance(step, meta.GetXattr) and step.name in acl.NAMES
        if isinstance(step, (*_OWN_READS, SetLock)) and not is_public:
            self._check_owner(self._state.tables, step.inode)

    def shown(self, reply: Message) -> Message:
        """The part of a reply that the user may see. ``top`` appears as the root of its volume."""
        if isinstance(reply, meta.Names):
            return replace(reply, names=[n for n in reply.names if not n.startswith(_TRUSTED)])
        if not isinstance(reply, Volumes):
            return reply
        top = self._state.tables.inodes.require(self._user.root)
        return Volumes(
            [
                replace(volume, root=top.number, parent=0, entry=b"") if is_around else volume
                for volume in reply.volumes
                if (is_around := volume.root == top.volume)
                or PathRights(self._state, self._user).refusal(volume.root) is None
            ]
        )

    def _check_batch(self, paths: PathRights, batch: Reintegrate) -> None:
        """Try the batch on a scratch state, in which each change sees the inodes that the earlier
        ones create. Any failure refuses the whole batch: the later changes would be unchecked if
        the failed one succeeded in the real state."""
        log = self._state.tables.write_back_logs.get(batch.log)
        if log is None or log.session != self._session or batch.batch != log.batch + 1:
            message = f"batch {batch.batch} of log {batch.log} is not the next one of this session"
            raise TideError(Code.INVALID, message)
        new = range(log.next_inode, log.end_inode)

        def check(scratch: Tables, change: meta.Change[Any]) -> None:
            _check_kind(change, _BATCHED)
            _check_paths(paths, change, new)
            Rights(scratch, self._user).check(change)
            if isinstance(change, _OWN_CHANGES):
                self._check_changed(scratch, change)

        for error in foreseen_errors(self._state.tables, batch, b"", self._session, check):
            raise error

    def _check_changed(self, scratch: Tables, change: Any) -> None:
        """The group of a file must be the user's too, or the user could alter a program that runs
        as another group."""
        found = self._check_owner(scratch, change.inode)
        sets_group_id = (getattr(change, "mode", 0) or 0) & acl.SET_GROUP_ID
        needs_group = sets_group_id or found.kind is not Kind.DIRECTORY
        if needs_group and found.gid not in self._user.groups:
            raise TideError(Code.NOT_PERMITTED, f"a file of group {found.gid}")
        if isinstance(change, meta.ShareData):
            self._check_owner(scratch, change.source)

    def _check_owner(self, tables: Tables, inode: int) -> Attributes:
        found = Rights(tables, self._user).attributes(inode)
        if found is None:
            raise TideError(Code.STALE_HANDLE, f"inode {inode}")
        if found.uid != self._user.uid:
            raise TideError(Code.NOT_PERMITTED, f"inode {inode}, for user {self._user.uid}")
        return found

    def _owns_log(self, number: int) -> bool:
        log = self._state.tables.write_back_logs.get(number)
        return log is not None and log.session == self._session


def _check_kind(request: Request[Any], allowed: tuple[type[Request[Any]], ...]) -> None:
    if type(request) not in allowed:
        raise TideError(Code.NOT_PERMITTED, f"{type(request).__name__} is no step of a clone")


def _check_paths(paths: PathRights, request: Request[Any], new: range = range(0)) -> None:
    for inode in inodes_of(request):
        if inode not in new and (refusal := paths.refusal(inode)) is not None:
            raise refusal
