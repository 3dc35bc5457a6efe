"""Information about a mount from its extended attributes, for ``tidefs stats`` and ``why``."""

import errno
import json
import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ....client.mount.probe import read_xattr
from ....fs import local_paths, long_paths
from ....fs.escapes import on_one_line
from ....fs.messages.own_snapshots import OMITTED_XATTR
from ...terminal.exits import Exit, Failure

STATS = "user.tidefs.stats"
WHY = "user.tidefs.why"


def read_json(path: str, name: str) -> dict[str, Any]:
    """The JSON in the attribute ``name`` of a path, or Failure; links are followed. Raises
    StuckMountError."""
    try:
        value = read_xattr(path, name)
    except OSError as error:
        raise Failure(Exit.FAILURE, _reason(path, error)) from None
    found: dict[str, Any] = json.loads(value)
    return found


def warn_of_omitted_volumes(directory: str, say: Callable[[str], None]) -> None:
    """Name the volumes that snapshots of a directory omit, if its mount can tell."""
    with suppress(OSError):
        if warning := long_paths.call(os.getxattr, directory, OMITTED_XATTR):
            say(f"warning: {on_one_line(os.fsdecode(warning))}")


def _reason(path: str, error: OSError) -> str:
    if error.errno in (errno.ENODATA, errno.EOPNOTSUPP):
        if os.path.ismount(path) or not local_paths.exists(path, if_unknown=False):
            return f"{path} is not in a TideFS mount"
        return (
            f"{path} is not in a TideFS mount, or its mount runs an older version: mount it again"
        )
    if error.errno == errno.ENOTCONN:
        return (
            f"{path}: the process of its mount has ended; unmount it with: tidefs umount MOUNTPOINT"
        )
    if error.errno == errno.ENONET:
        return (
            f"{path} is not cached, and the mount is offline: after reconnecting, `tidefs hoard"
            f" add {path}` caches it for offline use"
        )
    return f"{path}: {error.strerror}"
