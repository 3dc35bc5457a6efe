"""The tables of the state machine for a tree that is only partly cached. Does no I/O."""

from ....metaserver.state.tables.catalog import Tables
from ....metaserver.state.tables.inode import Inode
from ....metaserver.state.tables.usage_counting import UsageCounting


class _BackReferencesOnly(UsageCounting):
    """Counts neither directory sizes nor the usage of owners. Sums over the cached inodes mean
    nothing, and only the servers enforce quotas."""

    def inode_changes(self, number: int, new: Inode | None) -> None:
        pass

    def trash_changes(self, number: int, *, is_trashed: bool) -> None:
        pass

    def name_changes(self, number: int, directory: int, cookie: int, name: bytes | None) -> None:
        self._back_references.set(number, directory, cookie, name)


class LocalTables(Tables):
    """The tables of the local tree. All operations are those of the metaservers."""

    usage_class = _BackReferencesOnly
