"""Checks that the temporary directory has space for the clients and a temporary cluster."""

import tempfile
from pathlib import Path

from ....fs.flight_recorder import RING_BYTES
from ....fs.limits import MIB
from ...local_cluster.cluster_directory import Echo, os_failures
from ...terminal.exits import Exit, Failure
from ..testbed.spare_space import spare_space

CLIENTS_BYTES = 32 * MIB
"""For the caches and the logs of all clients."""
SERVER_BYTES = 48 * MIB
"""A server allocates its log or its journal in advance."""
INODES = 500
_REMEDY = "set TMPDIR to a directory with more space"


def check_space(servers: int, rings: int, echo: Echo) -> bool:
    """Return whether the ``rings`` of flight recorders fit too. Raises Failure if the rest does
    not."""
    work_bytes = CLIENTS_BYTES + servers * SERVER_BYTES
    with os_failures(Path("the temporary directory")):
        directory = Path(tempfile.gettempdir()).resolve()
        recorded_bytes = work_bytes + rings * RING_BYTES
        spare = spare_space(directory, recorded_bytes)
    if lack := spare.lack("the command", work_bytes, INODES, _REMEDY):
        raise Failure(Exit.MISSING_PREREQUISITE, f"{directory} has {lack}")
    if lack := spare.lack("recording them", recorded_bytes, INODES, _REMEDY):
        echo(f"the diagrams will show no messages: {directory} has {lack}")
    return not lack
