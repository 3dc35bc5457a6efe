"""Health checks of the disks of chunkservers that have several: failed, nearly full, draining."""

from collections.abc import Iterator

from ....fs.ids import ServerId, server_name
from ....fs.messages.disks import DRAINING, FAILED, DiskStatus
from ....fs.messages.health import NOTICE, WARNING, Alert
from ....fs.process.quantities import format_size
from ...chunks.locations import Chunkserver
from ..leader import Leader

NEARLY_FULL_PARTS = 20
"""A disk is nearly full when less than 1/NEARLY_FULL_PARTS of it is free."""


def check_disks(leader: Leader) -> Iterator[Alert]:
    """DISK_FAILED, DISK_DRAINING, DISK_DRAIN_STALLED and DISK_NEARLY_FULL."""
    for server in leader.chunks.servers.up():
        for disk in server.disks:
            yield from _of_disk(server, disk)


def _of_disk(server: Chunkserver, disk: DiskStatus) -> Iterator[Alert]:
    name = server_name(ServerId(server.server))
    subject = (
        f"on {server.address.host or 'an unnamed host'}, disk {disk.path} of chunkserver {name}"
    )
    arguments = f"SOURCE {name} {disk.path}"
    if disk.state == FAILED:
        yield Alert(
            "DISK_FAILED",
            WARNING,
            f"{subject} has failed ({disk.cause})",
            f"repair or mount it and run `tidefs disk add {arguments}`, or abandon it with"
            f" `tidefs disk remove {arguments}`",
        )
    elif disk.state == DRAINING and disk.cause:
        yield Alert(
            "DISK_DRAIN_STALLED",
            WARNING,
            f"{subject} cannot be drained ({disk.cause})",
            f"add a disk, or end the drain with `tidefs disk drain {arguments} --undo`",
        )
    elif disk.state == DRAINING and disk.chunks:
        cause = f"{subject} is draining, with {disk.chunks:,} replicas left"
        yield Alert("DISK_DRAINING", NOTICE, cause, "")
    elif disk.state == DRAINING:
        remedy = f"remove it with `tidefs disk remove {arguments}`"
        yield Alert("DISK_DRAINING", NOTICE, f"{subject} is drained", remedy)
    elif disk.free_bytes < disk.total_bytes // NEARLY_FULL_PARTS:
        yield Alert(
            "DISK_NEARLY_FULL",
            WARNING,
            f"{subject} has {format_size(disk.free_bytes)} of {format_size(disk.total_bytes)} free",
            "delete files, or add a disk with `tidefs disk add`",
        )
