"""Removes a group (`groups.py`) from the offline log when the servers must not apply it.

The remote files keep their names, also in the local tree. The local files become a new set under a
conflict name, or are quarantined in the cache directory if the servers have refused them.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from ....fs.attributes import Kind
from ....fs.errors import TideError
from ....fs.messages.meta import Change, Create, Link, Publish
from ...wholefile.store import Containers
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.file_sets import FileSet
from ..disconnected.local import Local
from ..disconnected.logged import EntryKey, with_request
from ..disconnected.records import Base, LoggedChange
from ..disconnected.servers import DisconnectableServers
from .batch import Settle
from .group_sender import Found
from .groups import Group
from .namespace import RemoteNamespace
from .upload import Uploads


class Withdrawals:
    """Rewrites the log and the tree, each time in one commit of the journal."""

    def __init__(
        self,
        local: Local,
        servers: DisconnectableServers,
        containers: Containers,
        uploads: Uploads,
        namespace: RemoteNamespace,
        settle: Settle,
    ) -> None:
        self._log, self._tree, self._journal = local.log, local.tree, local.journal
        self._servers, self._numbers = servers, servers.numbers
        self._containers = containers
        self._uploads = uploads
        self._namespace = namespace
        self._settle = settle

    def fork(self, files: FileSet, group: Group, found: Found, name: bytes) -> None:
        """Fork a set that both sides have changed. The local files get ``name`` with its suffixes,
        and are logged as new files. Programs that have them open continue to use them."""
        copy = files._replace(name=name)
        new_entry = dict(zip(files.entries, copy.entries, strict=False))
        ours = {
            new_entry.get(dentry, dentry): inode
            for dentry, inode in group.after.items()
            if inode and self._has_contents(inode)
        }
        withdrawn = self._with_attributes(group, ours.values())
        self._log.record_bases({directory for directory, _ in group.after})
        for inode in set(ours.values()) - group.created:
            theirs = self._numbers.to_remote(inode)
            # a number that does not exist on the servers
            self._numbers.add(inode, self._log.next_inode())
            self._numbers.add(self._log.next_inode(), theirs)
        logged: set[int] = set()
        for dentry, inode in ours.items():
            self._tree.set_name(*dentry, inode)
            self._log_again(dentry, inode, is_link=inode in logged)
            logged.add(inode)
        self._log.sets.add(copy)
        self._report_fork(files, group, found, copy if ours else None)
        self._withdraw(
            withdrawn, {dentry: found.get(dentry) for dentry in group.after.keys() - ours}
        )

    def _has_contents(self, inode: int) -> bool:
        known = self._tree.inode(inode)
        return known is not None and (not known.size or self._uploads.has(inode))

    def _log_again(self, dentry: EntryKey, inode: int, *, is_link: bool) -> None:
        known = self._tree.tables.inodes.require(inode)
        if is_link:
            self._append(Link(inode, *dentry))
            return
        create = Create(*dentry, Kind.FILE, known.mode, known.uid, known.gid, 0, True, False)
        self._append(create, made=inode)
        container = self._containers.newest(inode)
        if container is not None:
            self._append(Publish(inode, 0, container.size, known.mtime_ns, 0))
            self._containers.enter(container)  # from now on it must not be evicted
            self._containers.leave(container)
            self._containers.may_be_unsynced(inode)

    def _append(self, request: Change[Any], made: int = 0) -> None:
        change = LoggedChange(request.METHOD, [], self._namespace.now_ns, made)
        self._log.append(with_request(change, request))

    def _report_fork(
        self, files: FileSet, group: Group, found: Found, copy: FileSet | None
    ) -> None:
        if copy is None or not any(group.after[dentry] for dentry in files.entries):
            copy = None
            kind = ConflictKind.REMOVE_UPDATE
            detail = (
                "it was removed or moved locally, and another client changed it or its journal:"
                " it is kept"
            )
        elif copy.name == files.name:
            kind, detail = (
                ConflictKind.UPDATE_REMOVE,
                "another client removed it: the local version is kept",
            )
        else:
            kind = (
                ConflictKind.UPDATE_UPDATE if group.before[files.main] else ConflictKind.NAME_NAME
            )
            detail = "another client changed it or its journal too; each version has its journal"
        self._namespace.report(
            *(kind, files.main, detail),
            theirs=found.get(files.main),
            logged=b"" if copy is None else copy.name,
            companions=files.suffixes,
        )

    async def refuse(self, group: Group, found: Found, error: TideError) -> None:
        """Withdraw a group that the servers have refused. Its changes must be frozen in the log."""
        written = [
            (dentry, inode)
            for dentry, inode in group.after.items()
            if inode in group.created or self._log.stores(inode)
        ]
        for dentry, inode in written or [next(iter(group.after.items()))]:
            kept = await self._uploads.quarantine(inode)
            detail = f"it could not be saved, and the servers keep the earlier version: {error}"
            files = self._log.sets.of(dentry)
            if files is not None and [one for one, _ in written] != [files.main]:
                # One file of a set must not be sent again without the others.
                self._namespace.report(ConflictKind.REFUSED, dentry, detail, kept=kept)
            else:
                replaces = self._namespace.based_on(group.before[dentry])
                self._namespace.report_quarantined(dentry, detail, inode, kept, replaces)
        self._withdraw(self._with_attributes(group, group.created, only_attributes=True), found)

    def _with_attributes(
        self, group: Group, inodes: Collection[int], *, only_attributes: bool = False
    ) -> set[int]:
        """The changes of a group, and the other changes of these inodes."""
        own = {number for inode in inodes for number in self._log.trails.of(inode).own}
        if only_attributes:
            own = {number for number in own if not self._log.change(number).target}
        return own | group.changes.keys()

    def _withdraw(self, numbers: Collection[int], found: Mapping[EntryKey, Any]) -> None:
        """Remove changes from the log, and show the remote files under the entries ``found``."""
        settled: dict[int, Base | None] = {}
        for directory, _ in found:  # the new names give it a version that the servers never had
            known = self._tree.inode(directory)
            if known is not None and not self._log.touches(directory):
                settled[directory] = Base(known.attributes())
        for number in sorted(numbers):
            settled |= self._log.done(number, self._log.change(number))
        for dentry, now in found.items():
            if not self._log.trails.at(dentry):
                self._tree.set_name(*dentry, 0)
                if now is not None:
                    self._tree.add_remote_entry(*dentry, self._numbers.from_servers(now))
        self._settle(settled)
        self._journal.commit()
        self._servers.corrected(sorted({directory for directory, _ in found}))
