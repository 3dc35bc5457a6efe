"""Sets the unreadable directories of a cache aside, so that its mount can start."""

import logging
from itertools import count

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk, NoDescriptorError
from ..cache_format import QUARANTINE
from .ancestors import DIRECTORY as ANCESTORS
from .container_files import DIRECTORY

log = logging.getLogger(__name__)


def set_unreadable_aside(disk: Disk) -> list[str]:
    """Rename each directory that cannot be listed. Return the new paths of those that may have
    unsent data."""
    kept = []
    for directory in (DIRECTORY, QUARANTINE, ANCESTORS):
        try:
            if disk.exists(directory):
                disk.names(directory)
        except NoDescriptorError:
            raise
        except TideError as error:
            if error.code not in (Code.DEVICE_ERROR, Code.NOT_A_DIRECTORY):
                raise
            # In the same parent, because a move would have to change its entry "..".
            paths = (f"{directory}.damaged.{number}" for number in count(1))
            path = next(path for path in paths if not disk.exists(path))
            disk.rename(directory, path)
            log.warning("%s. It is kept as %s in the cache directory", error, path)
            if directory != ANCESTORS:
                kept.append(path)
    return kept
