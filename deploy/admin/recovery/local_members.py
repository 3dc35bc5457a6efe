"""Reads and changes a cluster directory for a recovery. The caller must hold its lock."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
import trio
from msgspec.structs import replace

from ....chunkserver.disks.server_files import TERM, ServerFiles
from ....chunkserver.disks.table import TABLE, read_table
from ....fs.access.identity_files import IDENTITY
from ....fs.errors import TideError
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ....fs.messages.known_members import FILE, KnownMembers
from ....fs.messages.locations import ServerAddress
from ....fs.ports.disk import Disk
from ....fs.ports.disk_real import RealDisk
from ....fs.rpc.handshake import Identity
from ...local_cluster import data_directories
from ...local_cluster.access import ACCESS, write_secrets
from ...local_cluster.cluster import Cluster
from ...local_cluster.cluster_directory import os_failures
from ...local_cluster.cluster_file import ClusterFile, Member, write
from ...local_cluster.data_directories import DATA, TABLE_FILE
from ...local_cluster.mount_refs import keep_running
from ...terminal.console import echo
from .authority import Keys
from .data_directory import DataDirectory


class _Directory(NamedTuple):
    path: Path

    async def perform(self, work: Callable[[Disk], Awaitable[None]]) -> None:
        await work(RealDisk(str(self.path)))


def chunkserver_term(cluster: Cluster) -> int:
    """Return the highest stored term, or 0. A chunkserver with an unreadable term is reported and
    skipped."""
    return max(
        (trio.run(_term, cluster, member) for member in cluster.file.of(CHUNKSERVER)), default=0
    )


async def _term(cluster: Cluster, member: Member) -> int:
    directory = cluster.member_directory(member)
    identity = Identity(cluster.file.cluster, CHUNKSERVER, member.server)
    disks = {_Directory(directory / DATA)}
    for searched, name in ((directory, TABLE_FILE), (directory / DATA, TABLE)):
        if table := await read_table(RealDisk(str(searched)), name, identity):
            disks |= {_Directory(Path(disk.path)) for disk in table.disks if disk.path}
    try:
        return await ServerFiles(lambda: list(disks)).read_highest(TERM) or 0
    except TideError as error:
        echo(f"the term of {member.name} cannot be read, so it is not compared: {error.detail}")
        return 0


def data_of(cluster: Cluster, member: Member) -> Path:
    """The data directory of a member."""
    return cluster.member_directory(member) / data_directories.DATA


def directory_of(cluster: Cluster, member: Member) -> DataDirectory:
    """Return the ``DataDirectory`` of a stopped metaserver."""
    return DataDirectory(
        str(data_of(cluster, member)), cluster.file.cluster, cluster.address_of(member)
    )


def has_data(cluster: Cluster, member: Member) -> bool:
    """Whether a metaserver has its data, and is not fenced."""
    directory = cluster.member_directory(member)
    return not (data_directories.is_lost(directory) or data_directories.is_fenced(directory))


def keys_of(cluster: Cluster) -> Keys:
    """Return the locations of the authority and the server identities in the cluster directory."""
    members = cluster.file.members
    servers = {
        (member.role, member.server): cluster.member_directory(member) / IDENTITY
        for member in members
    }
    return Keys(cluster.file.cluster, cluster.directory / ACCESS, servers)


def remember_only(cluster: Cluster, server_addresses: Sequence[ServerAddress]) -> None:
    """Replace the remembered members; the servers must be stopped. All other members are marked as
    removed, because the new group may not know them, and a running mount could store them again."""
    before = cluster.remembered()
    removed = {*before.removed, *(server_address.server for server_address in before.places)}
    after = KnownMembers(
        list(server_addresses),
        sorted(removed - {server_address.server for server_address in server_addresses}),
    )
    with os_failures(cluster.directory):
        write_secrets(cluster.memory_directory, [(FILE, msgspec.json.encode(after) + b"\n")])
    for member in cluster.file.of(CHUNKSERVER):
        with suppress(OSError):  # it is missing, or the disk has failed
            (data_of(cluster, member) / FILE).unlink()


def start_as_sole_member(cluster: Cluster, member: Member) -> list[str]:
    """Restart the local servers with ``member`` as the only metaserver. Returns messages about the
    former metaservers."""
    cluster.stop(echo, kill=True)  # servers load addresses and certificates at startup
    remember_only(cluster, [cluster.address_of(member)])
    retired = change_metaservers(cluster, with_sole_metaserver(cluster, member))
    start(cluster)
    return retired


def with_sole_metaserver(cluster: Cluster, member: Member) -> ClusterFile:
    """The cluster file in which ``member`` is the only known metaserver."""
    file = cluster.file
    chunkservers = cluster.file.of(CHUNKSERVER)
    # Without ``elsewhere`` or an address, a file must have a chunkserver for each replica.
    is_complete = bool(file.address) or len(chunkservers) >= file.replicas
    elsewhere = [] if is_complete else cluster.addresses(member)[-1:]
    sole = replace(member, joining=False, replaces=[])
    return replace(file.with_members([sole, *chunkservers]), elsewhere=elsewhere)


def change_metaservers(cluster: Cluster, file: ClusterFile) -> list[str]:
    """Write a new cluster file, and rename the directories of the stopped metaservers that it
    drops. Returns messages about those directories."""
    staying = {member.server for member in file.members}
    leaving = [
        member.name for member in cluster.file.of(METASERVER) if member.server not in staying
    ]
    retired = {name: data_directories.retire(cluster.directory, name) for name in leaving}
    cluster.file = file
    write(cluster.directory, file)
    data_directories.rename_new(cluster.directory, file.of(METASERVER))
    return [
        f"the old directory of {name} is kept as {path}" for name, path in retired.items() if path
    ]


def start(cluster: Cluster) -> None:
    """Start the servers that do not run."""
    keep_running(cluster.directory)
    cluster.identify_commands()
    for failure in cluster.start(echo).failures.values():
        raise failure


def next_steps(cluster: Cluster, member: Member) -> list[str]:
    """Return the administrator's next steps for the new group of ``member``."""
    source = cluster.directory
    tcp = [
        address[len("tcp:") :]
        for address in cluster.addresses(member)
        if address.startswith("tcp:")
    ]
    steps = [
        *(("on each other machine", f"cluster rejoin DIR {address}") for address in tcp),
        ("find damaged files", f"fsck {source} --read"),
        ("resume garbage collection", f"backup accept {source}"),
    ]
    if cluster.file.address:
        steps += [
            ("for a metaserver on a rejoined machine", "cluster prepare DIR"),
            ("for a lost machine", f"invite {source} NAME --metaserver --chunkserver"),
            ("add two metaservers", f"cluster add {source} --address A --address B"),
        ]
    else:
        steps.append(("add two metaservers", f"cluster add {source}"))
    width = max(len(what) for what, _ in steps) + 1
    return ["next:", *(f"  {what + ':':{width}}  tidefs {command}" for what, command in steps)]
