"""Presents each file at its cached version while the mount is offline.

Another client may have changed a file since it was fetched. While connected, the next open(2)
fetches it again. Offline, the older version is better than none. The file must then show the size
and data version of the cached contents, so that a change based on them is later detected as a
conflict. This applies to all cached files, and also while the servers are reachable during
emulation. Hoarded paths have the stronger guarantee of `rollback.py`.
"""

from ...vfs.metadata import Metadata
from ...wholefile.store import Containers
from ..tree.merger import TreeMerger


class CachedVersions:
    """The cached versions of one mount."""

    def __init__(self, merger: TreeMerger, containers: Containers, metadata: Metadata) -> None:
        self._merger = merger
        self._containers = containers
        self._metadata = metadata
        # The last mount ended at an unknown time.
        merger.suspect(containers.inodes())

    def show(self) -> None:
        """Switch replaced files to their cached versions when emulation starts."""
        shown = []
        for inode, is_stated in self._merger.take_replaced().items():
            container = self._containers.newest(inode)
            if container is None or container.changed or not container.version:
                continue
            if self._merger.show_version(
                inode, container.version, container.size, container.mtime_ns, is_stated=is_stated
            ):
                shown.append(inode)
        self._metadata.forget(shown)
