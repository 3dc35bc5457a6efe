"""The highest term that the chunkservers of a directory have stored on any of their disks."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import NamedTuple

import trio

from ...chunkserver.disks.server_files import TERM, ServerFiles
from ...chunkserver.disks.table import TABLE, read_table
from ...fs.errors import TideError
from ...fs.messages.hello import CHUNKSERVER
from ...fs.ports.disk import Disk
from ...fs.ports.disk_real import RealDisk
from ...fs.rpc.handshake import Identity
from ..console import echo
from ..local_cluster.cluster import Cluster
from ..local_cluster.cluster_file import Member
from ..local_cluster.data_directories import DATA, TABLE_FILE


class _Directory(NamedTuple):
    path: Path

    async def perform(self, work: Callable[[Disk], Awaitable[None]]) -> None:
        await work(RealDisk(str(self.path)))


def chunkserver_term(cluster: Cluster) -> int:
    """Return the highest stored term, or 0. A chunkserver with an unreadable term is reported and
    skipped."""
    return max((trio.run(_term, cluster, one) for one in cluster.file.of(CHUNKSERVER)), default=0)


async def _term(cluster: Cluster, member: Member) -> int:
    directory = cluster.member_directory(member)
    identity = Identity(cluster.file.cluster, CHUNKSERVER, member.server)
    disks = {_Directory(directory / DATA)}
    for searched, name in ((directory, TABLE_FILE), (directory / DATA, TABLE)):
        if table := await read_table(RealDisk(str(searched)), name, identity):
            disks |= {_Directory(Path(one.path)) for one in table.disks if one.path}
    try:
        return await ServerFiles(lambda: list(disks)).read_highest(TERM) or 0
    except TideError as error:
        echo(f"the term of {member.name} cannot be read, so it is not compared: {error.detail}")
        return 0
