"""The id map of a mount, for commands that also handle the cluster's ids."""

import errno
import os
from pathlib import Path

import msgspec

from ....client.ids.id_map import IDS_XATTR, UNMAPPED, IdMap
from ....fs import long_paths


def ids_at(path: Path) -> IdMap:
    """The map for the cluster that has a path in a mount. Raises OSError."""
    try:
        return msgspec.json.decode(long_paths.call(os.getxattr, path, IDS_XATTR), type=IdMap)
    except OSError as error:
        if error.errno not in (errno.ENODATA, errno.ENOTSUP):
            raise
        return UNMAPPED
