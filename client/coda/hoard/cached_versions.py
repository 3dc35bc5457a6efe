"""Without servers, each file is shown as it is cached.

Another client may have changed a file since its bytes were fetched. While the servers answer, the
next open(2) fetches it again. When they cannot be reached any more, the earlier version is better
than none. Then the file must have the size of these bytes, and the data version that they are of:
so a change that is based on them is recognised as a conflict later.
"""

from ...vfs.metadata import Metadata
from ...wholefile.store import Containers
from ..disconnected.tree import Tree


class CachedVersions:
    """Those of one mount."""

    def __init__(self, tree: Tree, containers: Containers, metadata: Metadata) -> None:
        self._tree = tree
        self._containers = containers
        self._metadata = metadata
        tree.replaced.update(containers.inodes())  # nobody knows when the last mount has ended

    def show(self) -> None:
        """This machine answers from now on."""
        shown = []
        for inode in self._tree.take_replaced():
            container = self._containers.newest(inode)
            if container is None or container.changed or not container.version:
                continue
            if self._tree.show_version(
                inode, container.version, container.size, container.mtime_ns
            ):
                shown.append(inode)
        self._metadata.forget(shown)
