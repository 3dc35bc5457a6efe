"""Reconciles local writes to files with remote writes and removals."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.messages.meta import Create, CreateUnnamed, Link, Publish, SetAttributes, SetXattr
from ...servers.interface import MetaServers
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.offline_log import OfflineLog
from ..disconnected.records import Extent, LoggedChange, NewFile
from ..disconnected.tree import Tree
from .attributes import may_still_write, with_base_data
from .namespace import Created, RemoteNamespace
from .owners import create_inode
from .remote import Remote
from .upload import Appended, Uploads


class Files:
    """The rules for regular files."""

    def __init__(
        self,
        meta: MetaServers,
        remote: Remote,
        uploads: Uploads,
        namespace: RemoteNamespace,
        tree: Tree,
        log: OfflineLog,
        numbers: InodeNumbers,
        forget: Callable[[list[int]], None],
    ) -> None:
        """``forget`` invalidates the mount's cache of inodes."""
        self._forget = forget
        self._meta = meta
        self._remote = remote
        self._uploads = uploads
        self._namespace = namespace
        self._tree = tree
        self._log = log
        self._numbers = numbers
        self._contested: dict[tuple[int, bytes], str] = {}
        """The names of remotely changed files that a local change gives to another file, each with
        the common ancestor (see ``Conflict.base``)."""

    async def contest(self, dentry: tuple[int, bytes], inode: int) -> None:
        """Record that the file under a name has changed remotely, and that a later change gives the
        name to another file."""
        self._contested[dentry] = await self.ancestor(inode)

    async def ancestor(self, inode: int) -> str:
        """The path of a file's contents before the local change: see ``Conflict.base``."""
        base = self._log.base(inode)
        return "" if base is None else await self._uploads.ancestor(inode, base.attributes)

    # --- new files

    async def create(self, request: Create, change: LoggedChange) -> None:
        """Create a file, so that its name appears together with all its data."""
        inode, dentry = change.made, (request.parent, request.name)
        remote_directory = await self._namespace.writable_directory(request.parent)

        sent = change.sent_as

        async def is_same(remote: Attributes) -> bool:
            if sent is not None and remote.inode == sent.attributes.inode:
                return True  # the reply was lost
            if remote.kind is Kind.FILE and not (remote.size or request.exclusive):
                return True  # open(2) would have opened it, and there is no data to lose
            return await self._is_equal(inode, remote)

        created = await self._namespace.create_or_reuse(
            *(request.parent, remote_directory, request.name),
            partial(self._make, inode, request, remote_directory),
            is_same,
        )
        if created.name != request.name:
            if dentry in self._contested:
                base = self._contested[dentry]
                self._namespace.report(
                    ConflictKind.UPDATE_UPDATE, dentry, CHANGED_TOO, ours=created, base=base
                )
            else:
                self._namespace.report(ConflictKind.NAME_NAME, dentry, TAKEN, ours=created)
        self._numbers.add(inode, created.attributes.inode)
        remote = created.attributes
        if sent is not None and remote.inode == sent.attributes.inode:
            remote = with_base_data(remote, sent.attributes)
            self._uploads.was_sent(inode, sent.version)
        self._namespace.learn(inode, remote, dentry, data_too=True)

    async def _is_equal(self, inode: int, remote: Attributes) -> bool:
        return remote.kind is Kind.FILE and await self._uploads.is_equal(inode, remote)

    async def _make(
        self,
        inode: int,
        request: Create,
        remote_directory: int,
        name: bytes,
        *,
        is_copy: bool = False,
    ) -> Attributes:
        """Create a remote file with the local data. ``is_copy``: the file is a copy of an existing
        one, so no later change sends its extended attributes."""
        if self._uploads.has(inode):
            unnamed = CreateUnnamed(
                remote_directory,
                request.mode,
                request.uid,
                request.gid,
                request.umask,
                linkable=True,
            )
            async with self._uploads.unnamed(inode, unnamed, self._mtime_ns(inode)) as file:
                if is_copy:
                    await copy_xattrs(self._meta, self._tree, inode, file.inode)
                self._namespace.sends_as(NewFile(file, self._uploads.version(inode)))
                reply = await self._meta.call(Link(file.inode, remote_directory, name))
        else:
            new = Create(
                *(remote_directory, name, request.kind, request.mode, request.uid, request.gid),
                *(request.device, True, False, request.umask),
            )
            reply = await create_inode(self._meta, new)
        self._namespace.learn_directory(request.parent, reply.parent)
        if reply.attributes.mtime_ns == self._mtime_ns(inode):
            return reply.attributes
        time = SetAttributes(reply.attributes.inode, mtime_ns=self._mtime_ns(inode))
        return (await self._meta.call(time)).attributes

    def _mtime_ns(self, inode: int) -> int:
        known = self._tree.inode(inode)
        return self._namespace.now_ns if known is None else known.mtime_ns

    # --- new data

    async def publish(self, request: Publish, change: LoggedChange) -> None:
        """Publish the local data of a file. LAYOUT_CHANGED if another client replaces the file
        between the check and the publication."""
        inode = request.inode
        if not self._uploads.has(inode):
            self._note_missing(inode)
            return
        now = await self._remote.attributes(inode)
        if now is None:
            await self.revive(inode, *self._namespace.entry(inode))
            return
        if self._uploads.is_sent(inode):
            return  # by an earlier change; later remote changes are based on this data
        before = self._namespace.before(inode, now)
        if before.data_version == now.data_version:
            await self._replace(inode, before, now)
        elif await self._uploads.is_equal(inode, now):
            self._namespace.learn(inode, now, data_too=True)
        elif await self.append(inode, now, inode) is None:
            await self._copy(inode, ConflictKind.UPDATE_UPDATE, CHANGED_TOO)

    async def _replace(self, inode: int, before: Attributes, now: Attributes) -> None:
        if not may_still_write(before, now):
            await self._copy(
                inode, ConflictKind.REFUSED, "another client revoked the permission to write it"
            )
            return
        tail = Extent(before.size, self._uploads.size(inode) - before.size)
        self._namespace.may_be_sent(inode, tail)
        published = await self._uploads.publish(inode, now, self._mtime_ns(inode))
        if not published.links:  # another client has just removed it
            raise TideError(Code.STALE_HANDLE, f"inode {inode}")
        self._namespace.learn(inode, published, data_too=True)

    def _note_missing(self, inode: int) -> None:
        """Handle a file without local data: it has since been removed, or its data was lost."""
        known = self._tree.inode(inode)
        if known is None or not known.links:
            return
        if not self._namespace.is_kept(inode):
            lost = "the local writes are lost: the file cache was damaged"
            self._namespace.report(ConflictKind.REFUSED, self._namespace.entry(inode), lost)

    async def append(self, inode: int, remote: Attributes, old: int) -> Attributes | None:
        """Merge local and remote appends to a file. Return the remote version on which later
        changes are based; None if either side did more than append. ``old``: the previous inode of
        the file; 0: none."""
        known, base = self._tree.inode(inode), self._log.base(old)
        if known is None or not old:
            return None
        before = self._namespace.before(old, remote)
        merged = await self._uploads.append(
            inode,
            remote,
            Appended(before.size, () if base is None else base.sent),
            known.mtime_ns,
            known.data_version,
            partial(self._namespace.may_be_sent, old),
        )
        if merged is None:
            return None
        known = self._tree.inode(inode)
        if merged.is_newest and known is not None:
            known.size = merged.attributes.size
            self._tree.tables.inodes.put(known)
            self._namespace.learn(inode, merged.attributes, data_too=True)
            self._forget([inode])  # at once: the new data must not be read with the old size
            return merged.attributes
        return remote  # a later change sends the rest

    # --- conflict copies

    async def _copy(self, inode: int, kind: ConflictKind, detail: str) -> None:
        """Store the local version of a file beside the remote one, and redirect later changes to
        it."""
        theirs, base = self._numbers.to_remote(inode), await self.ancestor(inode)
        dentry = self._namespace.entry(inode)
        ours = await self._store_beside(inode, *dentry)
        self._numbers.add(self._log.next_inode(), theirs)  # two files need two local numbers
        self._namespace.report(kind, dentry, detail, ours=ours, base=base)

    async def back_up(self, inode: int, parent: int, name: bytes) -> bool:
        """Create a file with the local version of a file whose remote version stays in place.
        Return whether the version was cached and the name was free."""
        if not self._uploads.has(inode):
            return False
        remote = await self._remote.lookup(await self._namespace.writable_directory(parent), name)
        if remote is not None and not await self._is_equal(inode, remote):
            return False
        theirs = self._numbers.to_remote(inode)
        await self._store_beside(inode, parent, name)
        self._numbers.add(self._log.next_inode(), theirs)
        return True

    async def revive(self, inode: int, parent: int, name: bytes) -> None:
        """Recreate a locally changed file that was removed remotely, or whose creation was refused.
        The file gets its own name if that is free."""
        base, was_refused = await self.ancestor(inode), self._numbers.is_local_only(inode)
        ours, dentry = await self._store_beside(inode, parent, name), (parent, name)
        if was_refused:
            self._namespace.accepted(dentry)
            if ours is not None and ours.name != name:
                self._namespace.report(ConflictKind.NAME_NAME, dentry, TAKEN, ours=ours)
        elif ours is not None and ours.name == name:
            self._namespace.report(ConflictKind.UPDATE_REMOVE, dentry, REMOVED, ours=ours)
        elif ours is not None:
            self._namespace.report(
                ConflictKind.UPDATE_UPDATE, dentry, CHANGED_TOO, ours=ours, base=base
            )

    async def _store_beside(self, inode: int, parent: int, name: bytes) -> Created | None:
        """Store the local version on the servers; None if the name already has equal contents."""
        known = self._tree.inode(inode)
        assert known is not None, "it was changed locally"
        remote_directory = await self._namespace.writable_directory(parent)
        request = Create(
            *(parent, name, Kind.FILE, known.mode, known.uid, known.gid, 0),
            *(True, False),
        )
        created = await self._namespace.create_or_reuse(
            parent,
            remote_directory,
            name,
            partial(self._make, inode, request, remote_directory, is_copy=True),
            partial(self._is_equal, inode),
        )
        self._numbers.add(inode, created.attributes.inode)
        self._namespace.learn(inode, created.attributes, (parent, name), data_too=True)
        is_ours = created.is_new or created.attributes.mtime_ns == self._mtime_ns(inode)
        return created if is_ours or created.name != name else None


async def copy_xattrs(meta: MetaServers, tree: Tree, inode: int, remote: int) -> None:
    """Copy the extended attributes of a local file to a new remote file."""
    for name, value in [*tree.tables.xattrs.of(inode)]:
        try:
            await meta.call(SetXattr(remote, name, value, 0))
        except TideError as error:
            if error.code is not Code.NOT_PERMITTED:  # limited access cannot set all of them
                raise


REMOVED = "another client removed it: the local version is kept"
CHANGED_TOO = "another client changed it as well"
TAKEN = "another client created something else under this name"
