"""Applies a group (`groups.py`) on the servers atomically.

1. The contents of each new or changed file are written to an unnamed file. A quota or a full
   cluster refuses the group at this step, before any name has changed.
2. Write leases are acquired on the directories and files, which are then compared again.
3. One batch, which is one entry of the operation log, links, moves, removes and publishes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, NamedTuple

from msgspec.structs import replace

from ....fs.attributes import Attributes, was_only_invalidated
from ....fs.errors import Code, TideError
from ....fs.messages.meta import (
    Change,
    Create,
    CreateUnnamed,
    Link,
    Publish,
    Rename,
    RenameFlags,
    SetAttributes,
    Unlink,
)
from ...vfs.core import Core
from ...wholefile.container import Container
from ...wholefile.store import Containers
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.local import Local
from ..disconnected.logged import EntryKey, request_of
from ..disconnected.records import LOCAL_VERSIONS, SentGroup
from .attributes import may_still_write
from .batch import Batches
from .files import copy_xattrs
from .groups import Group, moves, stores_except
from .namespace import RemoteNamespace
from .owners import create_inode
from .queries import each
from .remote import Remote
from .resuming import ResumingTransfers, Uploader
from .upload import Uploads
from .write_leases import WriteLeases

Found = dict[EntryKey, Attributes | None]
"""The remote inode of each directory entry."""


class Plan(NamedTuple):
    """How a group is applied. ``found``: the remote entries, which must not change until then.
    ``targets``: for each local inode, the remote file that gets its contents in place. ``linked``:
    the inodes that become new files."""

    group: Group
    found: Found
    targets: dict[int, Attributes]
    linked: set[int]
    permissions: Mapping[int, Mapping[str, Any]] = {}
    """For some new files, the fields of a SetAttributes."""


class GroupSender:
    """Sends groups in one session."""

    def __init__(
        self,
        core: Core,
        write_leases: WriteLeases,
        batches: Batches,
        namespace: RemoteNamespace,
        containers: Containers,
        local: Local,
        numbers: InodeNumbers,
        uploader: Uploader,
    ) -> None:
        self._core = core
        self._write_leases = write_leases
        self._batches = batches
        self._namespace = namespace
        self._containers = containers
        self._log, self._tree = local.log, local.tree
        self._numbers = numbers
        self._remote = Remote(core.meta, numbers)
        self._uploads = Uploads(core, containers, local.log, uploader)
        self._uploader = uploader
        self._transfers = ResumingTransfers(core, uploader)

    # --- comparing

    async def look_up(self, entries: list[EntryKey]) -> Found:
        """Look up names on the servers."""
        found: Found = dict.fromkeys(entries)

        async def check(dentry: EntryKey) -> None:
            found[dentry] = await self._remote.lookup(self._numbers.to_remote(dentry[0]), dentry[1])

        await each(check, entries)
        return found

    def base(self, inode: int) -> Attributes | None:
        """The remote version of a file on which the local work is based."""
        base, known = self._log.base(inode), self._tree.inode(inode)
        if base is not None or known is None:
            return None if base is None else base.attributes
        version = self._containers.version_held(inode)
        is_older = 0 < version < known.data_version <= LOCAL_VERSIONS
        return replace(known.attributes(), data_version=version if is_older else known.data_version)

    def is_unchanged(self, inode: int, now: Attributes | None) -> bool:
        """Whether ``now`` is this inode with the contents of its base; for inode 0, whether it is
        None."""
        if not inode or now is None:
            return not inode and now is None
        base = self.base(inode)
        if base is None or now.inode != self._numbers.to_remote(inode):
            return False
        return now.data_version == base.data_version or was_only_invalidated(base, now)

    async def is_stored(self, inode: int, now: Attributes | None) -> bool:
        """Whether ``now`` is this inode with the locally written data. After a power loss, a mount
        may have no record that it sent the data."""
        if now is None or now.inode != self._numbers.to_remote(inode):
            return False
        is_written = self._uploads.has(inode) and self._is_written(inode)
        return is_written and await self._uploads.is_equal(inode, now)

    def plan(self, group: Group, found: Found) -> Plan:
        """The plan for a group whose names are unchanged on the servers."""
        old = {inode: found[dentry] for dentry, inode in group.before.items() if inode}
        targets = {
            inode: now
            for inode, now in old.items()
            if now is not None and inode in group.after.values() and self._is_written(inode)
        }
        return Plan(group, found, targets, group.created & set(group.after.values()))

    def _is_written(self, inode: int) -> bool:
        return self._log.stores(inode) or bool(self._containers.changed(inode))

    def is_possible(self, plan: Plan) -> bool:
        """Whether a plan can be applied: it sends every write that the group removes from the
        log, the contents are cached, write permission has not been revoked, and no file that has
        another local name would lose its last remote name."""
        if stores_except(plan.group.changes, {*plan.targets, *plan.linked}, self._tree):
            return False
        for dentry, inode in plan.group.before.items():
            known, now = self._tree.inode(inode), plan.found.get(dentry)
            is_removed = (
                now is not None and now.links == 1 and inode not in plan.group.after.values()
            )
            if is_removed and known is not None and known.links:
                return False
        for inode in (*plan.targets, *plan.linked):
            known = self._tree.inode(inode)
            if known is None or (known.size and not self._uploads.has(inode)):
                return False
        bases = ((self.base(inode), now) for inode, now in plan.targets.items())
        return all(base is None or may_still_write(base, now) for base, now in bases)

    async def verify(self, group: Group) -> None:
        """Verify the files of a group that an earlier mount has cached. The cache deletes an
        unverified file when it is released."""
        for inode in group.after.values():
            container = self._containers.newest(inode)
            if container is not None and not (container.changed or container.verified):
                self._containers.enter(container)
                try:
                    await self._containers.verify(container)
                finally:
                    self._containers.leave(container)

    # --- sending

    @asynccontextmanager
    async def copies(self, group: Group) -> AsyncIterator[dict[int, Container]]:
        """Frozen views of the written files of a group, all of one instant. The caller must not
        have yielded since it built the group. LAYOUT_CHANGED: one of the files is being
        published."""
        inodes = [one for one in group.after.values() if one and self._is_written(one)]
        found = [one for one in map(self._containers.newest, inodes) if one is not None]
        async with self._uploader.frozen_together(found) as views:
            for container in found:
                async with container.write_lock:
                    is_sound = container.changed or container.verified
                    if not (is_sound or await self._containers.verify(container)):
                        raise TideError(Code.CORRUPT, "the cached data")
            yield {view.inode: view for view in views}

    async def send(self, plan: Plan, copies: Mapping[int, Container]) -> bool:
        """Apply a group whose changes are frozen in the log. Return whether the servers accepted
        it. ``copies``: contents to send instead of the newest. LAYOUT_CHANGED: the plan is
        stale."""
        group = plan.group
        remote_directories = {
            one: await self._namespace.writable_directory(one)
            for one in {dentry[0] for dentry in group.after}
        }
        entry_of = {inode: dentry for dentry, inode in group.after.items() if inode}
        async with AsyncExitStack() as stack:
            staged: dict[int, Attributes] = {}
            for inode in (*plan.linked, *plan.targets):
                now = plan.targets.get(inode)
                request = self._unnamed(plan, inode, remote_directories[entry_of[inode][0]], now)
                staging = self._staged(inode, request, copies.get(inode))
                staged[inode] = await stack.enter_async_context(staging)
                if now is None:
                    await copy_xattrs(self._core.meta, self._tree, inode, staged[inode].inode)
            requests, effect = self._batch(plan, remote_directories, staged)
            used = [*plan.found.values(), *plan.targets.values(), *staged.values()]
            async with self._write_leases.on(
                {*remote_directories.values(), *(one.inode for one in used if one)}
            ):
                if _versions(await self.look_up(list(plan.found))) != _versions(plan.found):
                    raise TideError(Code.LAYOUT_CHANGED, "a file of the group changed remotely")
                return await self._batches.send_group(group.changes, requests, effect)

    def _unnamed(
        self, plan: Plan, inode: int, remote_directory: int, now: Attributes | None
    ) -> CreateUnnamed:
        """The request for a staging file. Its data is charged to the owner of the destination
        file."""
        known = self._tree.inode(inode)
        if known is None:
            raise TideError(Code.STALE_HANDLE, f"inode {inode} was just removed")
        if now is not None:
            return CreateUnnamed(remote_directory, 0o600, now.uid, now.gid, 0, linkable=False)
        made = (request_of(one) for one in plan.group.changes.values() if one.made == inode)
        owner: Any = next((one for one in made if isinstance(one, Create)), known)
        return CreateUnnamed(remote_directory, known.mode, owner.uid, owner.gid, 0, linkable=True)

    @asynccontextmanager
    async def _staged(
        self, inode: int, request: CreateUnnamed, copy: Container | None
    ) -> AsyncIterator[Attributes]:
        known = self._tree.tables.inodes.require(inode)
        if copy is None and (known.size or self._uploads.has(inode)):
            async with self._uploads.unnamed(inode, request, known.mtime_ns) as staged:
                yield staged
            return
        made = (await create_inode(self._core.meta, request)).attributes
        file = self._core.open_files.open_created(made)
        try:
            if copy is None:
                reply = await self._core.meta.call(Publish(made.inode, 0, 0, known.mtime_ns, 0))
            else:
                copy.mtime_ns = known.mtime_ns
                reply, _ = await self._transfers.publish(file, copy, sync=True)
            yield reply.attributes
        finally:
            self._core.open_files.released(file)

    def _batch(
        self, plan: Plan, remote_directories: Mapping[int, int], staged: Mapping[int, Attributes]
    ) -> tuple[list[Change[Any]], SentGroup]:
        """The requests, in an order in which each new name is free, and their effect."""
        group, found = plan.group, plan.found
        requests: list[Change[Any]] = []
        names: Counter[int] = Counter()
        kept = set(group.after.values()) - plan.linked
        for dentry, inode in group.before.items():
            if found.get(dentry) is not None and inode not in kept:
                requests.append(Unlink(remote_directories[dentry[0]], dentry[1]))
                names[dentry[0]] += 1
        for old, new in moves(group) or ():
            if found.get(old) is not None:
                move = (
                    remote_directories[old[0]],
                    old[1],
                    remote_directories[new[0]],
                    new[1],
                    RenameFlags.NOREPLACE,
                )
                requests.append(Rename(*move))
                names.update((old[0], new[0]))
        files = []
        for dentry, inode in group.after.items():
            remote = self._numbers.to_remote(inode)
            if inode in plan.linked:
                remote = staged[inode].inode
                atime_ns = self._tree.tables.inodes.require(inode).atime_ns
                requests.append(
                    SetAttributes(remote, atime_ns=atime_ns, **plan.permissions.get(inode, {}))
                )
                requests.append(Link(remote, remote_directories[dentry[0]], dentry[1]))
                names[dentry[0]] += 1
            elif inode in plan.targets:
                remote = plan.targets[inode].inode
                requests += self._in_place(inode, plan.targets[inode], staged[inode])
            elif not inode or group.before[dentry] == inode:
                continue
            files.append((inode, remote, *dentry))
        return requests, SentGroup(files, list(names.items()))

    def _in_place(self, inode: int, now: Attributes, staged: Attributes) -> list[Change[Any]]:
        """The requests that replace a file's contents without exposing them under its old mode."""
        requests: list[Change[Any]] = [
            Publish(now.inode, staged.inode, staged.size, staged.mtime_ns, now.data_version)
        ]
        known, base = self._tree.inode(inode), self.base(self._numbers.to_local(now.inode))
        if known is not None and base is not None and now.mode == base.mode != known.mode:
            requests.append(SetAttributes(now.inode, mode=known.mode))
        return requests


def _versions(found: Found) -> list[tuple[int, int] | None]:
    return [(one.inode, one.data_version) if one else None for one in found.values()]
