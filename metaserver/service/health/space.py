"""Health of the disks: free space for chunks and for the leader's metadata."""

from collections.abc import Iterator

from ....fs.limits import MIB
from ....fs.messages.health import ERROR, WARNING, Alert, from_sentence
from ....fs.messages.hello import CHUNKSERVER
from ....fs.process.quantities import format_size
from ...chunks.placement import SPACE_PARTS
from ...state.tables.backup_pins import EXPIRED, FOR_SPACE, NOT_PINNED
from ..leader import Leader
from ..server_list import server_title

LOW_SPACE_PERCENT = 10
_ADD_SPACE = "delete files or snapshots, or add disks or chunkservers"
_UNPINNED = {
    NOT_PINNED: "is missing (see the leader's log)",
    EXPIRED: "has expired",
    FOR_SPACE: "was given up for lack of space",
}


def check_space(leader: Leader) -> Iterator[Alert]:
    """The findings about free space."""
    yield from _chunk_space(leader)
    yield from _metadata_space(leader)
    if leader.config.backup_pin and (warning := leader.state.tables.pins.warning):
        cause = (
            f"the pin of the last metadata backup {_UNPINNED[warning]}, so a restore may lose the"
            " files that have changed since"
        )
        remedy = (
            "run `tidefs backup create SOURCE FILE`, or accept that: `tidefs backup release SOURCE`"
        )
        yield Alert("BACKUP_UNPINNED", WARNING, cause, remedy)


def _chunk_space(leader: Leader) -> Iterator[Alert]:
    for server in leader.chunks.servers.up():
        if server.free_bytes < server.total_bytes // SPACE_PARTS:
            name = server_title(CHUNKSERVER, server.server, server.address.host)
            cause = f"the disk of {name} is nearly full: {server.free_bytes // MIB} MiB are free"
            yield Alert("CHUNKSERVER_FULL", WARNING, cause, _ADD_SPACE)
    servers = leader.chunks.servers.not_draining()
    total_bytes = sum(server.total_bytes for server in servers)
    free_bytes = sum(server.free_bytes for server in servers)
    # The trash is purged when space is needed.
    trash_bytes = leader.state.tables.trash.stored_bytes() * leader.state.totals.replicas
    if 100 * (free_bytes + trash_bytes) < LOW_SPACE_PERCENT * total_bytes:
        cause = (
            f"less than {LOW_SPACE_PERCENT} % of the chunkservers' space is free"
            f" ({format_size(free_bytes)} of {format_size(total_bytes)})"
        )
        yield Alert("LOW_SPACE", WARNING, cause, _ADD_SPACE)


def _metadata_space(leader: Leader) -> Iterator[Alert]:
    guard = leader.driver.space
    if guard is None:
        return
    space = guard.space()
    if space.spare_bytes < 0:
        yield from_sentence("METADATA_DISK_FULL", ERROR, guard.full_message(-space.spare_bytes))
    elif space.spare_bytes < space.reserve_bytes:
        yield Alert("METADATA_DISK_LOW", WARNING, guard.nearly_full, "free space on that disk")
