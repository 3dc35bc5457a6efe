"""Applies one logged change on the servers, and resolves conflicts with remote changes.

A change is based on the remote state at the time of disconnection. If that state is unchanged, the
change is applied as it was made. Otherwise these rules apply, based on inode versions and never on
clocks:

- A change whose effect already exists is skipped. So repeating a change whose reply was lost is
  harmless.
- Two directories that were created under one name are merged.
- A removal yields to any other change.
- In all other cases both versions are preserved: the remote one in place, and the local one beside
  it under a conflict name. The conflict list (`client/coda/disconnected/conflicts.py`) gets an
  entry.

`docs/reference/offline.md` has the table. This file has the rules for directory entries; `files.py`
has those for file data.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import trio
from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.messages.meta import (
    Change,
    Create,
    Link,
    MakeDirectory,
    MakeSymlink,
    Publish,
    ReadLink,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ...servers.interface import MetaServers
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.local import Local
from ..disconnected.logged import request_of
from ..disconnected.records import LoggedChange
from .attributes import merged
from .files import CHANGED_TOO, REMOVED, TAKEN, Files
from .namespace import Created, RemoteNamespace, is_directory
from .owners import create_inode
from .refusals import Refusals
from .remote import UNREACHABLE, Remote
from .upload import Uploads
from .write_leases import WriteLeases

ATTEMPTS_MAX = 12
"""A change that loses a race with other clients this many times in a row becomes a conflict."""
PAUSE_MS = 5
"""The pause before the second attempt; each further pause is twice as long."""

SPACE_TIMEOUT_S = 30
"""How long changes wait for space on the servers. Space may appear soon: deleted files are
reclaimed late, and a chunkserver may be about to return."""

OUTDATED = frozenset(
    {
        *(Code.EXISTS, Code.NO_ENTRY, Code.NOT_EMPTY, Code.STALE_HANDLE, Code.LAYOUT_CHANGED),
        *(Code.NOT_A_DIRECTORY, Code.IS_A_DIRECTORY),
    }
)
"""Errors that mean that another client has changed what was just checked: check again."""
ANOTHER_NAME = "removed its other names"


class Merger:
    """Applies changes one by one, in log order."""

    def __init__(
        self,
        meta: MetaServers,
        write_leases: WriteLeases,
        uploads: Uploads,
        local: Local,
        numbers: InodeNumbers,
        host: str,
        forget: Callable[[list[int]], None],
    ) -> None:
        """``meta``: the real servers, which use remote inode numbers. ``forget``: see ``Files``."""
        self._meta = meta
        self._uploads = uploads
        self._tree = tree = local.tree
        self._log = log = local.log
        self._numbers = numbers
        self._write_leases = write_leases
        self._remote = Remote(meta, numbers)
        self._namespace = RemoteNamespace(
            meta, self._remote, tree, log, numbers, local.conflicts, host, local.journal.commit
        )
        self.namespace = self._namespace
        self._files = Files(
            meta, self._remote, uploads, self._namespace, tree, log, numbers, forget
        )
        self._refusals = Refusals(
            self._remote, write_leases, uploads, self._namespace, local, numbers
        )
        self._waits_for_space = SPACE_TIMEOUT_S
        self._left: set[int] = set()
        """Files that were moved locally, but stay in place on the servers."""
        self._rules: dict[type[Change[Any]], Callable[[Any, LoggedChange], Awaitable[None]]] = {
            Create: self._create,
            MakeDirectory: self._make_directory,
            MakeSymlink: self._make_symlink,
            Link: self._link,
            Unlink: self._unlink,
            RemoveDirectory: self._remove_directory,
            Rename: self._rename,
            SetAttributes: self._set_attributes,
            SetXattr: self._set_xattr,
            RemoveXattr: self._set_xattr,
            Publish: self._files.publish,
        }

    async def apply(self, change: LoggedChange) -> bool:
        """Apply a change, or record a conflict. Return False if the servers refused it. After a
        TideError the change must be retried."""
        request = request_of(change)
        self._namespace.now_ns = change.time_ns
        if await self._refusals.follows_refusal(request, change):
            return False
        attempt = 0
        while True:
            try:
                await self._rules[type(request)](request, change)
            except TideError as error:
                if error.code in UNREACHABLE:
                    raise
                if error.code is Code.NO_SPACE and self._waits_for_space:
                    self._waits_for_space -= 1
                    await trio.sleep(1)
                    continue
                attempt += 1
                if error.code not in OUTDATED or attempt == ATTEMPTS_MAX:
                    await self._refusals.report(request, change, error)
                    return False
                await trio.sleep(PAUSE_MS / 1000 * 2**attempt)
            else:
                self._uploads.done()
                return True

    # --- new names

    async def _create(self, request: Create, change: LoggedChange) -> None:
        if request.kind is Kind.FILE:
            await self._files.create(request, change)
            return

        async def is_same(remote: Attributes) -> bool:
            return (remote.kind, remote.device) == (request.kind, request.device)

        await self._make(replace(request, exclusive=True, open=False), change, is_same)

    async def _make_directory(self, request: MakeDirectory, change: LoggedChange) -> None:
        await self._make(request, change, is_directory)

    async def _make_symlink(self, request: MakeSymlink, change: LoggedChange) -> None:
        async def is_same(remote: Attributes) -> bool:
            if remote.kind is not Kind.SYMLINK:
                return False
            return (await self._meta.call(ReadLink(remote.inode))).target == request.target

        await self._make(request, change, is_same)

    async def _make(
        self,
        request: Any,
        change: LoggedChange,
        is_same: Callable[[Attributes], Awaitable[bool]],
    ) -> None:
        """Create an inode that has no data. ``is_same``: whether an existing inode is
        equivalent."""
        remote_directory = await self._namespace.writable_directory(request.parent)

        async def make(name: bytes) -> Attributes:
            reply = await create_inode(
                self._meta, replace(request, parent=remote_directory, name=name)
            )
            self._namespace.learn_directory(request.parent, reply.parent)
            attributes: Attributes = reply.attributes
            return attributes

        created = await self._namespace.create_or_reuse(
            request.parent, remote_directory, request.name, make, is_same
        )
        self._report_taken(request.parent, request.name, created)
        self._numbers.add(change.made, created.attributes.inode)
        dentry = request.parent, request.name
        self._namespace.learn(change.made, created.attributes, dentry, data_too=True)

    def _report_taken(self, parent: int, name: bytes, created: Created) -> None:
        if created.name != name:
            self._namespace.report(ConflictKind.NAME_NAME, (parent, name), TAKEN, ours=created)

    async def _link(self, request: Link, change: LoggedChange) -> None:
        inode = await self._remote.attributes(request.inode)
        if inode is None:
            await self._revive(request.inode, request.parent, request.name)
            return
        # An unchanged ctime shows that the servers incremented the version themselves.
        self._namespace.before(request.inode, inode)
        remote_directory = await self._namespace.writable_directory(request.parent)

        async def make(name: bytes) -> Attributes:
            reply = await self._meta.call(Link(inode.inode, remote_directory, name))
            self._namespace.learn_directory(request.parent, reply.parent)
            return reply.attributes

        async def is_same(remote: Attributes) -> bool:
            return remote.inode == inode.inode

        created = await self._namespace.create_or_reuse(
            request.parent, remote_directory, request.name, make, is_same
        )
        self._report_taken(request.parent, request.name, created)
        self._namespace.learn(request.inode, created.attributes)

    async def _revive(self, inode: int, parent: int, name: bytes) -> None:
        """Handle an inode that got a new name locally and was removed remotely."""
        known = self._tree.inode(inode)
        if known is None or not known.links:
            return  # it was removed locally, too
        if known.kind is Kind.FILE and self._uploads.has(inode):
            await self._files.revive(inode, parent, name)
        elif known.kind is Kind.DIRECTORY:
            await self._namespace.recreate(inode, parent, name)
        elif self._numbers.is_local_only(inode):
            detail = f"this name is for {self._namespace.path_of(inode)}, which the servers refused"
            self._namespace.report(ConflictKind.REFUSED, (parent, name), detail)
        else:
            detail = "another client removed it, and it is not cached"
            self._namespace.report(ConflictKind.UPDATE_REMOVE, (parent, name), detail)

    # --- removed names

    async def _unlink(self, request: Unlink, change: LoggedChange) -> None:
        dentry = request.parent, request.name
        directory = await self._remote.attributes(request.parent)
        if directory is None:
            return  # another client has removed the whole directory
        name = self._log.remote_name(*dentry)
        remote = await self._remote.lookup(directory.inode, name)
        if remote is None or remote.inode != self._numbers.to_remote(change.target):
            await self._handle_moved_remotely(request, change, remote)
            return
        self._namespace.check_writable(request.parent, directory)
        async with self._write_leases.on((directory.inode, remote.inode)):
            await self._check_entry(directory.inode, name, remote)
            remote = await self._remote.attributes(change.target)
            if remote is not None and self._is_loss(change.target, remote):
                others = "changed it" if self._is_changed(change.target, remote) else ANOTHER_NAME
                detail = f"it was removed locally, and another client {others}: it is kept"
                await self._retain_remote(dentry, detail, change.target, remote)
                return
            reply = await self._write_leases.send(Unlink(directory.inode, name))
        self._namespace.moved(*dentry, None)
        self._namespace.learn_directory(request.parent, reply.parent)
        self._namespace.learn(change.target, reply.attributes)

    def _is_loss(self, inode: int, now: Attributes) -> bool:
        """Whether removing one more name would lose data: remote writes, or a whole file whose
        other local name was removed remotely."""
        is_changed = now.kind is not Kind.DIRECTORY and self._is_changed(inode, now)  # see _link
        if now.kind is Kind.DIRECTORY or now.links > 1:
            return False
        known = self._tree.inode(inode)
        return is_changed or (known is not None and known.links > 0)

    def _is_changed(self, inode: int, now: Attributes) -> bool:
        return self._namespace.before(inode, now).data_version != now.data_version

    async def _check_entry(self, directory: int, name: bytes, expected: Attributes) -> None:
        """Raise NO_ENTRY if a name no longer refers to the expected inode."""
        remote = await self._remote.lookup(directory, name)
        if remote is None or remote.inode != expected.inode:
            raise TideError(Code.NO_ENTRY, f"{name!r} in directory {directory}")

    async def _handle_moved_remotely(
        self, request: Unlink | RemoveDirectory, change: LoggedChange, remote: Attributes | None
    ) -> None:
        """Handle a local removal whose inode was moved or removed remotely."""
        if remote is not None:
            if self._tree.find(request.parent, request.name) == self._numbers.to_local(
                remote.inode
            ):
                return  # a later change, which is already applied, has put it there
            detail = "it was removed locally, and another client replaced it: the new one is kept"
            await self._retain_remote((request.parent, request.name), detail, change.target, remote)
            return
        now = await self._remote.attributes(change.target)
        if now is None or change.target in self._left:
            await self._namespace.note_already_applied(request.parent)
            if now is None:
                await self._namespace.lost_name(change.target)
            return
        if now.links >= self._namespace.before(change.target, now).links:
            dentry = request.parent, request.name
            detail = "it was removed locally, and another client moved it: it is kept"
            self._namespace.report(ConflictKind.REMOVE_UPDATE, dentry, detail, theirs=now)

    async def _retain_remote(
        self, dentry: tuple[int, bytes], detail: str, removed: int, remote: Attributes
    ) -> None:
        """Leave a remote entry in place although it was ``removed`` locally. If a later change
        gives the name to another file, as in a save, that file conflicts with the remote one."""
        # The local directory lacks the name, and later changes must not rely on that.
        self._tree.mark_incomplete(dentry[0])
        if self._is_used_later(dentry):
            await self._files.contest(dentry, removed)
        else:
            self._namespace.report(ConflictKind.REMOVE_UPDATE, dentry, detail, theirs=remote)

    def _is_used_later(self, dentry: tuple[int, bytes]) -> bool:
        """Whether a change in the log creates this name."""
        changes = map(self._log.change, self._log.trails.at(dentry))
        return any(dentry == _new_entry(request_of(change)) for change in changes)

    def _is_reordered(self, dentry: tuple[int, bytes], inode: int) -> bool:
        """Whether a file stays linked while its old name goes to another existing remote file. That
        is not a save."""
        known, other = self._tree.inode(inode), self._tree.find(*dentry) or 0
        is_old = self._numbers.to_remote(other) == other and not self._numbers.is_local_only(other)
        return bool(other) and is_old and known is not None and known.links > 0

    async def _remove_directory(self, request: RemoveDirectory, change: LoggedChange) -> None:
        dentry = request.parent, request.name
        directory = await self._remote.attributes(request.parent)
        if directory is None:
            return
        name = self._log.remote_name(*dentry)
        remote = await self._remote.lookup(directory.inode, name)
        if remote is None or remote.inode != self._numbers.to_remote(change.target):
            await self._handle_moved_remotely(request, change, remote)
            return
        self._namespace.check_writable(request.parent, directory)
        async with self._write_leases.on((directory.inode, remote.inode)):
            await self._check_entry(directory.inode, name, remote)
            try:
                reply = await self._write_leases.send(RemoveDirectory(directory.inode, name))
            except TideError as error:
                if error.code is not Code.NOT_EMPTY:
                    raise
                detail = "it was removed locally, but has remote entries or snapshots: it is kept"
                await self._retain_remote(dentry, detail, change.target, remote)
                return
        self._namespace.moved(*dentry, None)
        self._namespace.learn_directory(request.parent, reply.parent)
        self._namespace.learn(change.target, reply.attributes)

    # --- moved names

    async def _rename(self, request: Rename, change: LoggedChange) -> None:
        old = request.parent, request.name
        source = await self._remote.attributes(request.parent)
        name = self._log.remote_name(*old)
        moved = None if source is None else await self._remote.lookup(source.inode, name)
        if source is None or moved is None or moved.inode != self._numbers.to_remote(change.target):
            await self._note_not_moved(request, change)
            return
        is_changed = moved.kind is Kind.FILE and self._is_changed(change.target, moved)
        if is_changed and await self._leave_in_place(request, change, moved):
            return
        self._namespace.check_writable(request.parent, source)
        remote_directory = await self._namespace.writable_directory(request.new_parent)
        if request.flags & RenameFlags.EXCHANGE:
            await self._exchange(request, change, source.inode, remote_directory)
            return
        try:
            await self._move(request, change, source.inode, remote_directory, moved)
        except TideError as error:
            if error.code is not Code.INVALID:
                raise
            new = self._namespace.path(request.new_parent, request.new_name)
            detail = (
                f"it was moved to {new} locally, but another client moved that directory into it:"
                " it is not moved"
            )
            self._namespace.report(ConflictKind.MOVED, old, detail)

    async def _leave_in_place(
        self, request: Rename, change: LoggedChange, moved: Attributes
    ) -> bool:
        """Whether a remotely written file keeps its old name, because the rename is part of a save
        or a removal. A retained backup becomes a separate file."""
        old, new = (request.parent, request.name), (request.new_parent, request.new_name)
        inode, known = change.target, self._tree.inode(change.target)
        has_name = known is not None and known.links > 0
        if self._is_reordered(old, inode):
            return False
        if not self._is_used_later(old):
            if has_name or change.displaced:
                return False
            detail = "it was removed locally, and another client changed it: it is kept"
            await self._retain_remote(old, detail, inode, moved)
            self._left.add(inode)
            return True
        await self._files.contest(old, inode)
        if change.displaced or not (has_name and await self._files.back_up(inode, *new)):
            self._left.add(inode)
        return True

    async def _move(
        self,
        request: Rename,
        change: LoggedChange,
        source: int,
        remote_directory: int,
        moved: Attributes,
    ) -> None:
        old, new = (request.parent, request.name), (request.new_parent, request.new_name)
        name = self._log.remote_name(*old)
        send = partial(self._send_rename, request, change, source, remote_directory, moved)
        displaced = await self._remote.lookup(remote_directory, self._log.remote_name(*new))
        if displaced is not None and displaced.inode == moved.inode:
            return  # two names of one file: both stay (rename(2))
        if displaced is not None and self._may_replace(change, displaced):
            await send(self._log.remote_name(*new), displaced)
            return

        appended: Attributes | None = None

        async def is_same(remote: Attributes) -> bool:
            nonlocal appended
            if remote.kind is not Kind.FILE or moved.kind is not Kind.FILE:
                return False
            if moved.size and not self._uploads.has(change.target):
                return False  # its data is not cached, so it cannot be compared
            if self._is_changed(change.target, moved):
                return False  # it has remote writes that exist nowhere else
            if await self._uploads.is_equal(change.target, remote):
                return True
            appended = await self._files.append(change.target, remote, change.displaced)
            return appended is not None

        is_contested = displaced is not None and change.displaced
        base = await self._files.ancestor(change.displaced) if is_contested else ""
        created = await self._namespace.create_or_reuse(
            new[0], remote_directory, new[1], send, is_same
        )
        if not created.is_new:  # nothing remains to be moved
            async with self._write_leases.on((source, moved.inode)):
                await self._check_entry(source, name, moved)
                reply = await self._write_leases.send(Unlink(source, name))
            self._namespace.learn_directory(request.parent, reply.parent)
            self._numbers.add(change.target, created.attributes.inode)
            self._namespace.learn(change.target, appended or created.attributes, new, data_too=True)
        elif created.name == new[1]:
            if change.displaced and await self._remote.attributes(change.displaced) is None:
                self._namespace.report(ConflictKind.UPDATE_REMOVE, new, REMOVED, ours=created)
        elif change.displaced:
            self._namespace.report(
                ConflictKind.UPDATE_UPDATE, new, CHANGED_TOO, ours=created, base=base
            )
        else:
            self._namespace.report(ConflictKind.NAME_NAME, new, TAKEN, ours=created)

    async def _send_rename(
        self,
        request: Rename,
        change: LoggedChange,
        source: int,
        remote_directory: int,
        moved: Attributes,
        name: bytes,
        displaced: Attributes | None = None,
    ) -> Attributes:
        """Rename an inode to a free name, or over ``displaced``."""
        old = request.parent, request.name
        old_name = self._log.remote_name(*old)
        flags = request.flags & RenameFlags.WHITEOUT
        inodes = {source, remote_directory, moved.inode}
        if displaced is None:
            flags |= RenameFlags.NOREPLACE
        else:
            inodes.add(displaced.inode)
        async with self._write_leases.on(inodes):
            await self._check_entry(source, old_name, moved)
            if displaced is not None:
                await self._check_entry(remote_directory, name, displaced)
                now = await self._remote.lookup(remote_directory, name)
                if now is None or not self._may_replace(change, now):
                    raise TideError(
                        Code.LAYOUT_CHANGED, f"{name!r} in directory {remote_directory}"
                    )
            reply = await self._write_leases.send(
                Rename(source, old_name, remote_directory, name, flags)
            )
        self._namespace.moved(*old, (request.new_parent, name))
        own = 1 + (source == remote_directory)
        self._namespace.learn_directory(request.parent, reply.parent, own)
        if source != remote_directory:
            self._namespace.learn_directory(request.new_parent, reply.new_parent)
        dentry = request.new_parent, request.new_name
        self._namespace.learn(change.target, reply.attributes, dentry)
        if reply.displaced is not None:
            self._namespace.learn(change.displaced, reply.displaced)
        return reply.attributes

    def _may_replace(self, change: LoggedChange, remote: Attributes) -> bool:
        """Whether the destination is the inode that the local rename replaced, and is unchanged."""
        if not change.displaced or remote.inode != self._numbers.to_remote(change.displaced):
            return False
        return not self._is_loss(change.displaced, remote)

    async def _exchange(
        self, request: Rename, change: LoggedChange, source: int, remote_directory: int
    ) -> None:
        """Exchange two entries, if both still refer to the same inodes as they did locally."""
        old, new = (request.parent, request.name), (request.new_parent, request.new_name)
        names = self._log.remote_name(*old), self._log.remote_name(*new)
        other = self._numbers.to_remote(change.displaced)
        remote = await self._remote.lookup(remote_directory, names[1])
        if remote is None or remote.inode != other:
            await self._note_not_moved(request, change)
            return
        async with self._write_leases.on(
            {source, remote_directory, self._numbers.to_remote(change.target), other}
        ):
            await self._check_entry(remote_directory, names[1], remote)
            moved = await self._remote.lookup(source, names[0])
            if moved is None or moved.inode != self._numbers.to_remote(change.target):
                raise TideError(Code.NO_ENTRY, f"{names[0]!r} in directory {source}")
            reply = await self._write_leases.send(
                Rename(source, names[0], remote_directory, names[1], RenameFlags.EXCHANGE)
            )
        self._namespace.learn(change.target, reply.attributes, new)
        if reply.displaced is not None:
            self._namespace.learn(change.displaced, reply.displaced, old)

    async def _note_not_moved(self, request: Rename, change: LoggedChange) -> None:
        """Handle a local rename whose inode does not have its old name on the servers."""
        old, new = (request.parent, request.name), (request.new_parent, request.new_name)
        if change.target in self._left:
            return  # a backup of the version that another client has replaced
        now = await self._remote.attributes(change.target)
        if now is None:
            if self._is_used_later(old):
                await self._files.contest(old, change.target)
                self._left.add(change.target)
            else:
                await self._revive(change.target, *new)
            return
        remote_directory = await self._remote.attributes(request.new_parent)
        if remote_directory is not None:
            remote = await self._remote.lookup(remote_directory.inode, self._log.remote_name(*new))
            if remote is not None and remote.inode == now.inode:
                self._namespace.learn(change.target, now, new)
                if request.parent == request.new_parent:
                    await self._namespace.note_already_applied(request.parent, 2)
                else:
                    await self._namespace.note_already_applied(request.parent)
                    await self._namespace.note_already_applied(request.new_parent)
                if change.displaced:
                    await self._namespace.lost_name(change.displaced)
                return  # it is already at the destination
        target = self._namespace.path(*new)
        detail = f"it was moved to {target} locally, and another client moved it, too"
        self._namespace.report(ConflictKind.MOVED, old, detail, theirs=now)

    # --- attributes

    async def _set_attributes(self, request: SetAttributes, change: LoggedChange) -> None:
        now = await self._remote.attributes(request.inode)
        if now is None:
            self._note_no_attributes(request.inode)
            return
        async with self._write_leases.on((now.inode,)):
            now = await self._remote.attributes(request.inode)
            if now is None:
                raise TideError(Code.STALE_HANDLE, f"inode {request.inode}")
            before = self._namespace.before(request.inode, now)
            wanted, conflicts = merged(request, before, now, change.time_ns)
            if wanted is not None:
                reply = await self._write_leases.send(replace(wanted, inode=now.inode))
                now = reply.attributes
        self._namespace.learn(request.inode, now)
        if conflicts:
            dentry = self._namespace.entry_of(request.inode)
            self._namespace.report(
                ConflictKind.UPDATE_UPDATE,
                dentry,
                "; ".join(conflicts) + ": the remote values are kept",
            )

    def _note_no_attributes(self, inode: int) -> None:
        """Handle a local attribute change of an inode that was removed remotely."""
        known = self._tree.inode(inode)
        if known is None or not known.links or inode in self._left:
            return
        detail = "only its attributes were changed locally; another client removed or replaced it"
        self._namespace.report(ConflictKind.UPDATE_REMOVE, self._namespace.entry_of(inode), detail)

    async def _set_xattr(self, request: SetXattr | RemoveXattr, change: LoggedChange) -> None:
        now = await self._remote.attributes(request.inode)
        if now is None:
            self._note_no_attributes(request.inode)
            return
        self._namespace.before(request.inode, now)  # see _link
        base = self._log.base(request.inode)
        known = {} if base is None else dict(base.xattrs)
        ours = request.value if isinstance(request, SetXattr) else None
        async with self._write_leases.on((now.inode,)):
            theirs = await self._remote.xattr(now.inode, request.name)
            if theirs != ours:
                is_same = base is None or base.attributes.change == now.change
                if not is_same and theirs != known.get(request.name):
                    name = request.name.decode(errors="backslashreplace")
                    detail = f"another client changed the attribute {name} as well"
                    dentry = self._namespace.entry_of(request.inode)
                    self._namespace.report(
                        ConflictKind.UPDATE_UPDATE, dentry, f"{detail}: the remote value is kept"
                    )
                    return
                remote: Change[Any] = replace(request, inode=now.inode)
                if isinstance(remote, SetXattr):
                    remote = replace(remote, flags=0)
                reply = await self._write_leases.send(remote)
                now = reply.attributes
        if ours is None:
            known.pop(request.name, None)
        else:
            known[request.name] = ours
        self._namespace.learn(request.inode, now, xattrs=known)


def _new_entry(request: Change[Any]) -> tuple[int, bytes] | None:
    """The directory entry that a change creates."""
    if isinstance(request, Rename):
        return request.new_parent, request.new_name
    if isinstance(request, Create | MakeDirectory | MakeSymlink | Link):
        return request.parent, request.name
    return None
