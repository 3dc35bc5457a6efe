"""Compares the files that are open at reconnection with the servers.

Writes reach the offline log at close or fsync. If others have changed or removed the file, or may
have given it more readers, the writes are logged at once, so that the conflict is known when the
mount is connected. Later writes are checked when they are published
(`client/coda/contents/base_versions.py`).
"""

from ....fs.attributes import Attributes
from ....fs.concurrent_calls import each
from ....fs.errors import Code, TideError
from ....fs.limits import MERGED_MAX_BYTES
from ....fs.messages.meta import GetAttributes
from ...merge.appends import Shape, appends_commute
from ...merge.permissions import may_have_other_readers
from ...wholefile.store import Containers
from ..disconnected.file_sets import FileSet
from ..disconnected.local import Local
from ..disconnected.servers import DisconnectableServers
from ..planner.units import LocalState
from ..planner.working_copy import is_unchanged
from ..tree.tree import KnownInode
from .queries import AT_ONCE, Queries
from .sender import Sender
from .upload import Uploads

READ_ATTEMPTS = 8
"""Other clients may append to a file while it is read."""


class OpenFileReview:
    """Reviews the open files of one mount."""

    def __init__(
        self, local: Local, servers: DisconnectableServers, containers: Containers
    ) -> None:
        self._log = local.log
        self._tree = local.tree
        self._local = local
        self._servers = servers
        self._opens = servers.opens
        self._locks = servers.locks
        self._containers = containers
        self._reviewed: set[int] = set()
        self._state = servers.changed
        """Identifies the connectivity state in which the files were reviewed."""

    def pending(self) -> dict[int, FileSet | None]:
        """The open files that need a review, each with its set if a companion is open."""
        if not self._servers.emulates:
            return {}
        if self._state is not self._servers.changed:
            self._state = self._servers.changed
            self._reviewed = set()
        pending: dict[int, FileSet | None] = {}
        # The loss of a lock would drop what was written since the last review.
        self._reviewed -= {
            inode for inode in self._refused_locks() if self._containers.changed(inode)
        }
        for inode in set(self._opens.inodes()) - self._reviewed:
            known = self._tree.inode(inode)
            dentry = self._tree.entry(inode)
            if known is None or not known.links or dentry is None:
                continue
            files = self._log.file_set(dentry)
            if files is not None and dentry != files.main:
                pending[inode] = files
            elif self._containers.changed(inode):
                pending[inode] = None
        return pending

    def _refused_locks(self) -> set[int]:
        return set(filter(self._locks.is_held_locally, self._locks.refused))

    async def run(self, queries: Queries, sender: Sender, uploads: Uploads) -> None:
        """Review the pending files. This may add changes to the log."""
        pending = self.pending()
        reviewed = self._reviewed
        for files in sorted({files for files in pending.values() if files is not None}):
            await sender.compare_open(files)
        numbers = self._servers.numbers
        log_writes = self._servers.mount().log_writes
        written = [inode for inode in pending if self._containers.changed(inode)]
        now = await queries.attributes({numbers.to_remote(inode): inode for inode in written})
        for inode in written:
            remote = now.get(inode)
            if (
                remote is None
                or not remote.links
                or inode in self._refused_locks()
                or await self._may_be_exposed(queries, inode)
            ):
                await log_writes(inode, appends=True)
            elif not is_unchanged(
                LocalState(self._local), self._containers.newest(inode), inode, remote
            ):
                may_follow = await self._may_follow(queries, uploads, inode, remote)
                await log_writes(inode, appends=not may_follow)
            elif self._locks.is_held_locally(inode):
                # Writes under a lock would be dropped if another client holds the lock by now.
                await log_writes(inode, appends=False)
        reviewed.update(pending)

    async def _may_be_exposed(self, queries: Queries, file: int) -> bool:
        """Whether the permissions or the path that have protected the writes to a file may have
        changed. The privacy gate decides that exactly, but only for logged data."""
        tree, late, numbers = self._tree, self._tree.late, self._servers.numbers
        if len(late.moments(file, late.first_write(file), late.now, tree.recorded_entries)) > 1:
            return True
        path = list(filter(None, map(tree.inode, tree.upwards(file))))
        if all(tree.permissions(known).is_public for known in path):
            return False
        differs = []

        async def compare(known: KnownInode) -> None:
            number = numbers.to_remote(known.number)
            if (entry := tree.entry(known.number)) is None:
                now = (await queries.attributes({number: number})).get(number)
            else:
                now = await queries.lookup(numbers.to_remote(entry[0]), entry[1])
            before = known.attributes()
            differs.append(not now or now.inode != number or may_have_other_readers(before, now))

        await each(compare, path, AT_ONCE)
        return any(differs)

    async def _may_follow(
        self, queries: Queries, uploads: Uploads, inode: int, remote: Attributes
    ) -> bool:
        """Whether the unsent appends to a file commute with what others have written."""
        container = self._containers.newest(inode)
        if container is None or not (appended := self._containers.unsent_appends.of(container)):
            return False
        start, end = appended.start, container.size
        try:
            base_end = Shape.of(await uploads.read_local(inode, max(0, start - 1), start))
            first = max(start, end - MERGED_MAX_BYTES)
            ours = Shape.of(await uploads.read_local(inode, first, end))
            theirs = await _their_addition(queries, uploads, remote, start)
        except TideError:  # the log retains both versions
            return False
        return appends_commute(base_end, ours, theirs)


async def _their_addition(
    queries: Queries, uploads: Uploads, remote: Attributes, start: int
) -> Shape:
    """Unless the remote file has grown beyond ``start``, all of it counts as added."""
    for _ in range(READ_ATTEMPTS):
        first = max(start if remote.size > start else 0, remote.size - MERGED_MAX_BYTES)
        try:
            return Shape.of(await uploads.read_remote(remote, first))
        except TideError as error:
            if error.code is not Code.LAYOUT_CHANGED:
                raise
        remote = (await queries.meta.call(GetAttributes(remote.inode))).attributes
    return Shape.OTHER
