"""The end of a server that the leader has dismissed."""

import logging

from ..errors import Code, TideError
from ..ports.disk import Disk
from ..ports.replace_file import replace_file

log = logging.getLogger(__name__)

RETIRED_MARK = "retired"
"""An empty file in the data directory of a dismissed server, which must not be started again."""


async def mark_retired(disk: Disk) -> None:
    """Write the mark into a data directory."""
    await replace_file(disk, RETIRED_MARK, [])
    log.info("this machine is retired from the cluster: exiting")


def check_not_retired(disk: Disk, directory: str) -> None:
    """Raise FOREIGN_FOLDER if a data directory has the mark."""
    if disk.exists(RETIRED_MARK):
        raise TideError(
            Code.FOREIGN_FOLDER,
            f"this server was retired from its cluster: disable its service; delete {directory}",
        )
