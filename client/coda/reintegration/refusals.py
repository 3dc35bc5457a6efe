"""Records a change that the servers have refused, so that it can be applied again later."""

from typing import Any

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.limits import INLINE_MAX_BYTES
from ....fs.messages.meta import (
    Change,
    Create,
    Link,
    MakeDirectory,
    MakeSymlink,
    Publish,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ....fs.process.quantities import format_size
from ..disconnected.conflicts import Action, Redo
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.local import Local
from ..disconnected.logged import EntryKey, directories_of, entry_freed_by, request_of, subject_of
from ..disconnected.records import LoggedChange
from .namespace import RemoteNamespace
from .remote import UNREACHABLE, Remote
from .upload import Uploads
from .write_leases import WriteLeases

_MESSAGES = {
    Create: "it could not be created",
    MakeDirectory: "the directory could not be created",
    MakeSymlink: "the link could not be created",
    Link: "the hard link could not be created",
    Unlink: "it could not be removed",
    RemoveDirectory: "the directory could not be removed",
    Rename: "it could not be moved",
    SetAttributes: "its attributes could not be changed",
    SetXattr: "its extended attributes could not be changed",
    RemoveXattr: "its extended attributes could not be changed",
}


class Refusals:
    """The refusals of one session.

    A refused new file or symbolic link gets one conflict entry, under its local name after all
    logged changes. No name of it remains on the servers.
    """

    def __init__(
        self,
        remote: Remote,
        write_leases: WriteLeases,
        uploads: Uploads,
        namespace: RemoteNamespace,
        local: Local,
        numbers: InodeNumbers,
    ) -> None:
        self._remote = remote
        self._write_leases = write_leases
        self._uploads = uploads
        self._namespace = namespace
        self._log, self._tree = local.log, local.tree
        self._numbers = numbers
        self._errors: dict[int, TideError] = {}
        """Why the creation of an inode was refused."""

    async def follows_refusal(self, request: Change[Any], change: LoggedChange) -> bool:
        """Whether a change affects an inode whose creation was refused. Such a change is not sent:
        the inode's conflict entry covers it, or it gets its own."""
        inode = subject_of(change, request)
        if change.made or not self._numbers.is_local_only(inode):
            return False
        error, known = self._errors.get(inode), self._tree.inode(inode)
        if known is None or (error is None and self._uploads.has(inode)):
            return False
        if isinstance(request, Publish):
            if error is None or not self._uploads.has(inode) or self._keeps_name(inode):
                return False
            await self._quarantine(inode, error)
        elif isinstance(request, SetXattr | RemoveXattr):
            detail = f"{_MESSAGES[SetXattr]}: the servers have refused to create it"
            self._namespace.report(ConflictKind.REFUSED, self._final_entry(inode), detail)
        elif isinstance(request, Link | Rename) and known.kind is not Kind.DIRECTORY:
            if isinstance(request, Rename) and request.flags & RenameFlags.EXCHANGE:
                return False
            for directory in directories_of(request):
                self._tree.mark_incomplete(directory)
        elif not isinstance(request, SetAttributes):
            return False
        return True

    def _keeps_name(self, inode: int) -> bool:
        """Whether no logged change links or renames a file. Sending its data then retries the
        creation."""
        own = map(self._log.change, self._log.trails.of(inode).own)
        return not any(isinstance(request_of(change), Link | Rename) for change in own)

    async def report(self, request: Change[Any], change: LoggedChange, error: TideError) -> None:
        """Record a refused change as a conflict, and quarantine its data."""
        if isinstance(request, Publish):
            if await self._remove_placeholder(request.inode):
                self._report_other_names(request.inode, error)
            await self._quarantine(request.inode, error)
            return
        namespace, detail = self._namespace, f"{_MESSAGES[type(request)]}: {error}"
        if isinstance(request, SetAttributes | SetXattr | RemoveXattr):
            namespace.report(ConflictKind.REFUSED, namespace.entry_of(request.inode), detail)
            return
        named: Any = request
        dentry, theirs = (named.parent, named.name), namespace.based_on(change.target)
        if change.made:
            namespace.refused(change.made, dentry)
            self._tree.set_refused_entry(change.made, *self._final_entry(change.made))
            self._errors[change.made] = error
        if isinstance(request, Create | MakeSymlink):
            dentry = self._final_entry(change.made)
            theirs = self._replaced(change.made, dentry)
            self._report_other_names(change.made, error)
        namespace.report(
            ConflictKind.REFUSED,
            dentry,
            detail,
            theirs=theirs,
            redo=_redo(namespace, request, change),
        )

    async def _quarantine(self, inode: int, error: TideError) -> None:
        namespace, known = self._namespace, self._tree.inode(inode)
        if self._numbers.is_local_only(inode):
            dentry = self._final_entry(inode)
            replaces = self._replaced(inode, dentry)
        else:
            dentry, replaces = namespace.entry(inode), namespace.based_on(inode)
        size = "" if known is None else f" ({format_size(known.size)})"
        detail = f"the written data{size} could not be stored: {error}"
        if error.code is Code.OVER_QUOTA and known is not None and known.size > INLINE_MAX_BYTES:
            detail += " (including any part of the file that was sent)"
        namespace.report_quarantined(
            dentry, detail, inode, await self._uploads.quarantine(inode), replaces
        )

    def _final_entry(self, inode: int) -> EntryKey:
        return next(iter(self._tree.names_of(inode)), None) or self._namespace.entry(inode)

    def _replaced(self, inode: int, dentry: EntryKey) -> Attributes | None:
        """The remote version that a logged rename of an inode to ``entry`` replaces."""
        for change in map(self._log.change, self._log.trails.of(inode).own):
            request = request_of(change)
            if isinstance(request, Rename) and (request.new_parent, request.new_name) == dentry:
                return self._namespace.based_on(change.displaced)
        return None

    def _report_other_names(self, inode: int, error: TideError) -> None:
        first, *others = self._tree.names_of(inode) or [self._namespace.entry(inode)]
        for dentry in others:
            detail = f"it could not be created as another name of {self._namespace.path(*first)}"
            self._namespace.report(ConflictKind.REFUSED, dentry, f"{detail}: {error}")

    async def _remove_placeholder(self, inode: int) -> bool:
        """Remove the empty file that a batch created for refused data, unless another client has
        written, moved or linked it. Return whether it was removed. An empty file that is about to
        replace another also counts: it was created before the mount went offline."""
        base = self._log.base(inode)
        is_temporary = self._replaced(inode, self._final_entry(inode)) is not None
        if base is None or not (base.is_placeholder or (is_temporary and not base.attributes.size)):
            return False
        own = (request_of(self._log.change(at)) for at in self._log.trails.of(inode).own)
        entries = {
            (base.parent, base.name),
            *self._tree.names_of(inode),
            *filter(None, map(entry_freed_by, own)),
        }
        known = [one for one in sorted(entries) if not self._numbers.is_local_only(one[0])]
        try:
            if not await self._unlink_all(inode, base.attributes, known):
                return False
        except TideError as error:
            if error.code in UNREACHABLE or error.code is Code.LAYOUT_CHANGED:
                raise
            return False  # the conflict entry of the refused data names the empty file
        self._numbers.add(inode, inode)
        self._numbers.mark_local_only(inode)
        return True

    async def _unlink_all(self, inode: int, empty: Attributes, entries: list[EntryKey]) -> bool:
        to_remote = self._numbers.to_remote
        names = [(to_remote(one[0]), self._log.remote_name(*one)) for one in entries]
        async with self._write_leases.on(
            {to_remote(inode), *(directory for directory, _ in names)}
        ):
            now = await self._remote.attributes(inode)
            if now is None or now.size or now.data_version != empty.data_version:
                return False
            found = [(name, await self._remote.lookup(*name)) for name in names]
            own = [name for name, one in found if one is not None and one.inode == now.inode]
            if len(own) != now.links:
                return False
            for name in own:
                await self._write_leases.send(Unlink(*name))
        for directory, _ in entries:
            self._tree.mark_incomplete(directory)
        return True


def _redo(namespace: RemoteNamespace, request: Change[Any], change: LoggedChange) -> Redo | None:
    match request:
        case Create(kind=Kind.FILE):
            return namespace.redo(Action.WRITE, change.made)
        case MakeDirectory():
            return namespace.redo(Action.MKDIR, change.made)
        case MakeSymlink():
            redo = namespace.redo(Action.SYMLINK, change.made)
            return None if redo is None else replace(redo, link=request.target)
        case Unlink() | RemoveDirectory():
            return Redo(Action.REMOVE)
        case Rename() if not request.flags & RenameFlags.EXCHANGE:
            to = namespace.to_remote((request.new_parent, request.new_name))
            return Redo(Action.MOVE, to=to, replaces=namespace.based_on(change.displaced))
    return None
