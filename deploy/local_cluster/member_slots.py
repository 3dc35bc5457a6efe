"""Adds, confirms, replaces and removes the servers of a cluster directory.

``cluster.toml`` is written before a new metaserver may run, and again after the group has committed
the change, so it shows every interrupted change. The caller must hold the directory's lock.
"""

from collections.abc import Callable, Collection, Sequence
from itertools import count
from pathlib import Path

import msgspec

from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ..terminal.exits import Exit, Failure
from . import data_directories
from .cluster import Cluster
from .cluster_directory import Echo
from .cluster_file import CHUNKSERVERS_MAX, Member, new_server_id, write

Allow = Callable[[Sequence[Member]], object]
"""Called with the new servers before anything is changed. It may raise to abort the change."""


def add_members(
    cluster: Cluster, number: int, allow: Allow = lambda new: None, *, joining: bool = True
) -> list[Member]:
    """Create ``number`` new metaservers, with directories that are formatted to join the group.

    ``joining``: a command on this directory will add them to the group; otherwise any machine may.
    """
    file = cluster.file
    taken = {member.name for member in file.members}
    free = (f"meta-{number}" for number in count(1) if f"meta-{number}" not in taken)
    tcp = bool(file.address) or any(member.port for member in file.of(METASERVER))
    ports = cluster.new_ports(number) if tcp else [0] * number
    new = [Member(METASERVER, next(free), new_server_id(), port, joining) for port in ports]
    allow(new)
    data_directories.remove_unused(cluster.directory, file.members)
    data_directories.format_new(
        cluster.directory, file.cluster, [member.server for member in new], []
    )
    for member in new:
        data_directories.vacate(cluster.directory, member.name)
    _rewrite(cluster, [*file.members, *new])
    return new


def replace_member(
    cluster: Cluster, old: Member, replaces: Sequence[int], allow: Allow = lambda new: None
) -> tuple[Member, Path | None]:
    """Create a new metaserver with the name of one that does not run; also returns the old
    directory's new path.

    ``replaces``: the members that it will replace.
    """
    new = msgspec.structs.replace(
        old, server=new_server_id(), joining=True, replaces=list(replaces)
    )
    allow([new])
    retired = data_directories.vacate(cluster.directory, old.name)
    data_directories.remove_unused(cluster.directory, cluster.file.members)
    data_directories.format_new(cluster.directory, cluster.file.cluster, [new.server], [])
    _rewrite(cluster, [new if member is old else member for member in cluster.file.members])
    return new, retired


def mark_as_replacement(cluster: Cluster, waiting: Member, old: int) -> Member:
    """Record that a waiting metaserver will replace the member ``old``."""
    new = msgspec.structs.replace(waiting, joining=True, replaces=[old])
    _rewrite(
        cluster, [new if member.server == new.server else member for member in cluster.file.members]
    )
    return new


def confirm_members(cluster: Cluster, servers: Collection[int]) -> None:
    """Record that the given servers have become members of the group."""
    _rewrite(
        cluster,
        [
            msgspec.structs.replace(member, joining=False, replaces=[])
            if member.server in servers
            else member
            for member in cluster.file.members
        ],
    )


def remove_members(
    cluster: Cluster, servers: Collection[int], echo: Echo
) -> dict[str, Path | None]:
    """Stop servers that are no longer members; returns the new paths of their directories by
    name."""
    leaving = [member for member in cluster.file.of(METASERVER) if member.server in servers]
    cluster.stop(echo, kill=True, only=[member.name for member in leaving])
    return cluster.remove([member.server for member in leaving])


def _rewrite(cluster: Cluster, members: Sequence[Member]) -> None:
    cluster.save(members)
    data_directories.rename_new(cluster.directory, cluster.file.of(METASERVER))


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
    taken |= {
        entry.name for entry in cluster.directory.iterdir() if data_directories.is_adopted(entry)
    }
    free = (name for number_in_name in count(1) if (name := f"chunk-{number_in_name}") not in taken)
    tcp = bool(file.address) or any(member.port for member in file.members)
    ports = cluster.new_ports(number) if tcp else [0] * number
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
