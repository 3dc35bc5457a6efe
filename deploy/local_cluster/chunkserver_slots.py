"""Adds and removes the chunkservers of a cluster directory. The caller must hold its lock."""

from collections.abc import Collection, Sequence
from itertools import count
from pathlib import Path

import msgspec

from ...fs.messages.hello import CHUNKSERVER
from ..exits import Exit, Failure
from . import data_directories
from .cluster import Cluster, free_ports
from .cluster_file import CHUNKSERVERS_MAX, Member, new_server_id, write
from .member_slots import Allow


def check_number(cluster: Cluster, number: int) -> None:
    """Failure(USAGE) unless ``number`` more chunkservers can be added."""
    actual = len(cluster.file.of(CHUNKSERVER))
    if not 1 <= number <= CHUNKSERVERS_MAX - actual:
        raise Failure(
            Exit.USAGE,
            f"--count {number}: {cluster.directory} has {actual} chunkservers, and can have"
            f" {CHUNKSERVERS_MAX} at most",
        )


def add_chunkservers(
    cluster: Cluster, number: int, labels: Sequence[str], allow: Allow = lambda new: None
) -> list[Member]:
    """Format ``number`` new chunkservers, and record them in ``cluster.toml``."""
    file = cluster.file
    taken = {member.name for member in file.members}
    taken |= {one.name for one in cluster.directory.iterdir() if data_directories.is_adopted(one)}
    free = (name for number_in_name in count(1) if (name := f"chunk-{number_in_name}") not in taken)
    tcp = bool(file.address) or any(one.port for one in file.members)
    ports = free_ports(number) if tcp else [0] * number
    new = [
        Member(CHUNKSERVER, next(free), new_server_id(), port, labels=list(labels))
        for port in ports
    ]
    allow(new)
    data_directories.remove_unused(cluster.directory, file.members)
    data_directories.format_new_chunkservers(cluster.directory, file.cluster, new)
    for member in new:
        data_directories.vacate(cluster.directory, member.name)
    cluster.file = file.with_members([*file.members, *new])
    write(cluster.directory, cluster.file)
    data_directories.rename_new(cluster.directory, new)
    return new


def remove_chunkservers(cluster: Cluster, servers: Collection[int]) -> dict[str, Path | None]:
    """Remove stopped chunkservers from ``cluster.toml``. Returns their renamed directories by
    name."""
    file = cluster.file
    names = [member.name for member in file.members if member.server in servers]
    left = file.with_members([one for one in file.members if one.server not in servers])
    replicas = max(1, min(left.replicas, len(left.of(CHUNKSERVER))))
    cluster.file = msgspec.structs.replace(left, replicas=replicas)
    write(cluster.directory, cluster.file)
    return {name: data_directories.retire(cluster.directory, name) for name in names}
