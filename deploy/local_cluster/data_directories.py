"""Formats, renames and detects the loss of the data directories of servers.

A data directory is formatted once, before ``cluster.toml`` names its server. A metaserver that lost
its disk must not return with its old id, because it could vote twice. A directory is therefore
created as ``new-ID``, then ``cluster.toml`` is written, and then the directory is renamed after its
member. After a crash in between, ``cluster.toml`` shows whether the directory belongs to a member
and must be renamed, or is unused and can be removed.

The empty directory of a chunkserver may be the mount point of an absent disk, so only an explicit
command formats it again.
"""

import os
import shutil
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
import trio

from ...chunkserver.disks.formatting import format_data
from ...chunkserver.disks.table import DiskTable
from ...chunkserver.storage.format import is_blank
from ...fs.ids import ServerId, server_name
from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ...fs.messages.locations import ServerAddress
from ...fs.ports.disk_real import RealDisk
from ...fs.process.identity import IDENTITY
from ...fs.rpc.handshake import Identity
from ...metaserver.storage import fence_mark
from ...metaserver.storage.data_directory import format_directory
from .cluster_directory import NEW_DIRECTORY, os_failures
from .cluster_file import Member

DATA = "data"
TABLE_FILE = "config.disks"
"""The copy of a chunkserver's disk table beside ``config.toml``."""


def format_new(
    directory: Path, cluster: str, servers: Sequence[int], founders: list[ServerAddress]
) -> None:
    """Format a new data directory for each server. Without ``founders``, the servers will join an
    existing group."""
    with os_failures(directory):
        new_directories = {server: directory / _new_name(server) for server in servers}
        for new_directory in new_directories.values():
            (new_directory / DATA).mkdir(mode=0o700, parents=True)
            new_directory.chmod(0o700)
        trio.run(_format, cluster, new_directories, founders)
        for new_directory in new_directories.values():
            _sync(new_directory)
        _sync(directory)


async def _format(
    cluster: str, new_directories: dict[int, Path], founders: list[ServerAddress]
) -> None:
    for server, new_directory in new_directories.items():
        data = str(new_directory / DATA)
        identity = Identity(cluster, METASERVER, server)
        await format_directory(RealDisk(data), identity, data, founders or None)


def format_joining(directory: Path, cluster: str, members: Sequence[Member]) -> None:
    """Format the data directories of metaservers that are to join another machine's group."""
    with os_failures(directory):
        member_directories = {member.server: directory / member.name for member in members}
        for member_directory in member_directories.values():
            (member_directory / DATA).mkdir(mode=0o700, parents=True)
        trio.run(_format, cluster, member_directories, [])


def format_new_chunkservers(directory: Path, cluster: str, members: Sequence[Member]) -> None:
    """Format the data directories of chunkservers that are not in ``cluster.toml`` yet."""
    for member in members:
        format_chunkserver(directory / _new_name(member.server), cluster, member)


def format_chunkserver(member_directory: Path, cluster: str, member: Member) -> None:
    """Format the empty or missing data directory of a chunkserver."""
    data, identity = str(member_directory / DATA), Identity(cluster, CHUNKSERVER, member.server)
    with os_failures(member_directory):
        member_directory.mkdir(mode=0o700, exist_ok=True)
        trio.run(format_data, RealDisk(data), identity, data)
        _sync(member_directory)
        _sync(member_directory.parent)


def make_new(directory: Path, server: int) -> Path:
    """Create the empty data directory of a server that is not in ``cluster.toml`` yet."""
    new_directory = directory / _new_name(server)
    with os_failures(directory):
        new_directory.mkdir(mode=0o700)
        (new_directory / DATA).mkdir(mode=0o700)
        _sync(new_directory)
        _sync(directory)
    return new_directory / DATA


def rename_new(directory: Path, members: Sequence[Member]) -> None:
    """Rename the new directories of members to the names of the members."""
    with os_failures(directory):
        for member in members:
            made = directory / _new_name(member.server)
            if made.exists():
                made.rename(directory / member.name)


def remove_unused(directory: Path, members: Sequence[Member]) -> None:
    """Remove the directories that an interrupted command created and that belong to no member."""
    known = {_new_name(member.server) for member in members}
    with os_failures(directory):
        for name in os.listdir(directory):
            if NEW_DIRECTORY.fullmatch(name) and name not in known:
                shutil.rmtree(directory / name)


def retire(directory: Path, name: str) -> Path | None:
    """Rename the directory of a former member to preserve it. Returns the new path; None if it is
    missing."""
    number = 1
    with os_failures(directory):
        if not (directory / name).exists():
            return None
        while (target := directory / _retired_name(name, number)).exists():
            number += 1
        (directory / name).rename(target)
        _sync(directory)
    return target


def is_lost(member_directory: Path) -> bool:
    """Whether the data directory of a member is missing."""
    with os_failures(member_directory):
        return not (member_directory / DATA / IDENTITY).exists()


def lacks_only_disk(member_directory: Path) -> bool:
    """Whether a chunkserver's data is missing. One with several disks handles that by itself."""
    with suppress(OSError, ValueError):
        table = msgspec.json.decode((member_directory / TABLE_FILE).read_bytes(), type=DiskTable)
        if table.generation:
            return False
    return is_blank(RealDisk(str(member_directory / DATA)))


def is_fenced(member_directory: Path) -> bool:
    """Whether a recovery has replaced the group of a member, which must not run again."""
    return os.path.exists(member_directory / DATA / fence_mark.PATH)


def _retired_name(name: str, number: int) -> str:
    return f"removed-{name}" + (f"-{number}" if number > 1 else "")


def _new_name(server: int) -> str:
    return f"new-{server_name(ServerId(server))}"


def _sync(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
