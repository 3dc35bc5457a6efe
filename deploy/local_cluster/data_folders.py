"""The data folders of metaservers: formatting new ones, keeping old ones, and detecting lost ones.

A data folder is formatted once, before ``cluster.toml`` names its server. A metaserver that lost
its disk must not return with its old id, because it could vote twice. So a folder is first made as
``new-ID``, then ``cluster.toml`` is written, and then the folder gets the name of its member. After
a crash in between, ``cluster.toml`` tells whether a folder belongs to a member and must be renamed,
or belongs to nobody and can be removed.
"""

import os
import shutil
from collections.abc import Sequence
from pathlib import Path

import trio

from ...fs.ids import ServerId, server_name
from ...fs.messages.hello import METASERVER
from ...fs.messages.places import ServerPlace
from ...fs.ports.disk_real import RealDisk
from ...fs.process.identity import IDENTITY
from ...fs.rpc.handshake import Identity
from ...metaserver.storage import fence_mark
from ...metaserver.storage.data_folder import format_folder
from .cluster_file import Member
from .folder import NEW_FOLDER, os_failures

DATA = "data"


def format_new(
    folder: Path, cluster: str, servers: Sequence[int], founders: list[ServerPlace]
) -> None:
    """Format a new data folder for each server. Without ``founders`` they are to join a group."""
    with os_failures(folder):
        new_folders = {server: folder / _new_name(server) for server in servers}
        for new_folder in new_folders.values():
            (new_folder / DATA).mkdir(mode=0o700, parents=True)
            new_folder.chmod(0o700)
        trio.run(_format, cluster, new_folders, founders)
        for new_folder in new_folders.values():
            _sync(new_folder)
        _sync(folder)


async def _format(cluster: str, new_folders: dict[int, Path], founders: list[ServerPlace]) -> None:
    for server, new_folder in new_folders.items():
        data = str(new_folder / DATA)
        identity = Identity(cluster, METASERVER, server)
        await format_folder(RealDisk(data), identity, data, founders or None)


def format_joining(folder: Path, cluster: str, members: Sequence[Member]) -> None:
    """Format the data folders of metaservers that are to join another machine's group."""
    with os_failures(folder):
        places = {member.server: folder / member.name for member in members}
        for place in places.values():
            (place / DATA).mkdir(mode=0o700, parents=True)
        trio.run(_format, cluster, places, [])


def make_new(folder: Path, server: int) -> Path:
    """Make the empty data folder of a server that ``cluster.toml`` does not name yet."""
    new_folder = folder / _new_name(server)
    with os_failures(folder):
        new_folder.mkdir(mode=0o700)
        (new_folder / DATA).mkdir(mode=0o700)
        _sync(new_folder)
        _sync(folder)
    return new_folder / DATA


def move_into_place(folder: Path, members: Sequence[Member]) -> None:
    """Rename the new folders of members to the names of the members."""
    with os_failures(folder):
        for member in members:
            made = folder / _new_name(member.server)
            if made.exists():
                made.rename(folder / member.name)


def remove_unused(folder: Path, members: Sequence[Member]) -> None:
    """Remove folders that an interrupted command made and that belong to no member."""
    known = {_new_name(member.server) for member in members}
    with os_failures(folder):
        for name in os.listdir(folder):
            if NEW_FOLDER.fullmatch(name) and name not in known:
                shutil.rmtree(folder / name)


def set_aside(folder: Path, name: str) -> Path | None:
    """Keep the folder of a former member under another name; its new path, or None."""
    number = 1
    with os_failures(folder):
        if not (folder / name).exists():
            return None
        while (target := folder / _aside_name(name, number)).exists():
            number += 1
        (folder / name).rename(target)
        _sync(folder)
    return target


def is_lost(member_folder: Path) -> bool:
    """Whether the data folder of a member is missing."""
    with os_failures(member_folder):
        return not (member_folder / DATA / IDENTITY).exists()


def is_fenced(member_folder: Path) -> bool:
    """Whether a recovery has replaced the group of a member, which must not run again."""
    return os.path.exists(member_folder / DATA / fence_mark.PATH)


def _aside_name(name: str, number: int) -> str:
    return f"removed-{name}" + (f"-{number}" if number > 1 else "")


def _new_name(server: int) -> str:
    return f"new-{server_name(ServerId(server))}"


def _sync(folder: Path) -> None:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
