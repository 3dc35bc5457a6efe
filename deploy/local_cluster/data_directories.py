"""Formats, renames and detects the loss of the data directories of servers.

A data directory is formatted once, before ``cluster.toml`` names its server. A metaserver that lost
its disk must not return with its old id, because it could vote twice. A directory is therefore
created as ``new-ID``, then ``cluster.toml`` is written, and then the directory is renamed after its
member. After a crash in between, ``cluster.toml`` shows whether the directory belongs to a member
and must be renamed, or is unused and can be removed.

A member's directory, or the data directory in it, may be a mount point or a link to another disk.
It is then never renamed: the new files are copied into it, the identity file last.

The empty directory of a chunkserver may be the mount point of an absent disk, so only an explicit
command formats it again.
"""

import os
import shutil
import tomllib
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import trio

from ...client.fuse import mountinfo
from ...fs import local_paths
from ...fs.ids import ServerId, server_name
from ...fs.imports import on_demand
from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ...fs.messages.locations import ServerAddress
from ...fs.ports.disk_real import RealDisk
from ...fs.ports.randomness import RealRandomness
from ...fs.ports.replace_file import replace_file
from ...fs.process.identity import ADOPTED_BY, IDENTITY, LOST_FOUND
from ...fs.process.retirement import RETIRED_MARK
from ...fs.rpc.handshake import Identity
from .cluster_directory import NEW_DIRECTORY, os_failures
from .cluster_file import Member

if TYPE_CHECKING:
    from ...chunkserver.disks import formatting, repair
    from ...chunkserver.disks import table as disk_table
    from ...chunkserver.storage import format as disk_format
    from ...metaserver.storage import data_directory, fence_mark
else:
    formatting = on_demand("...chunkserver.disks.formatting", __package__)
    repair = on_demand("...chunkserver.disks.repair", __package__)
    disk_table = on_demand("...chunkserver.disks.table", __package__)
    disk_format = on_demand("...chunkserver.storage.format", __package__)
    data_directory = on_demand("...metaserver.storage.data_directory", __package__)
    fence_mark = on_demand("...metaserver.storage.fence_mark", __package__)


DATA = "data"
_RETIRED = "removed-"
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
        await data_directory.format_directory(RealDisk(data), identity, data, founders or None)


def format_new_chunkservers(directory: Path, cluster: str, members: Sequence[Member]) -> None:
    """Format the data directories of chunkservers that are not in ``cluster.toml`` yet."""
    for member in members:
        format_chunkserver(directory / _new_name(member.server), cluster, member)


def format_chunkserver(
    member_directory: Path, cluster: str, member: Member, *, had_disk: bool = False
) -> list[str]:
    """Format the empty or missing data directory of a chunkserver: see ``format_data``."""
    data = str(member_directory / DATA)
    identity = Identity(cluster, CHUNKSERVER, member.server)
    with os_failures(member_directory):
        member_directory.mkdir(mode=0o700, exist_ok=True)
        table = str(member_directory / TABLE_FILE)
        former = trio.run(
            formatting.format_data, RealDisk, RealRandomness(), identity, data, table, had_disk
        )
        _sync(member_directory)
        _sync(member_directory.parent)
    return former


def repair_chunkserver(member_directory: Path, cluster: str, member: Member) -> list[str]:
    """Repair the disks of a stopped chunkserver: see ``repair_data``."""
    identity = Identity(cluster, CHUNKSERVER, member.server)
    data, table = str(member_directory / DATA), str(member_directory / TABLE_FILE)
    return trio.run(repair.repair_data, RealDisk, identity, data, table)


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
            if local_paths.exists(made) and local_paths.exists(directory / member.name):
                _move_into(made, directory / member.name)
            elif local_paths.exists(made):
                made.rename(directory / member.name)


def _move_into(made: Path, member_directory: Path) -> None:
    """Move a new data directory into an existing directory. Can be repeated after a crash."""
    source = made / DATA
    data = member_directory / DATA
    if local_paths.exists(source / IDENTITY):
        data.mkdir(exist_ok=True)
        for directory in (data, member_directory):
            directory.chmod(0o700)
            _set_aside(directory, member_directory.name)
        shutil.copytree(source, data, ignore=shutil.ignore_patterns(IDENTITY), dirs_exist_ok=True)
        for path in (*source.rglob("*"), source):
            if path.name != IDENTITY:
                _sync(data / path.relative_to(source))
        trio.run(replace_file, RealDisk(str(data)), IDENTITY, [(source / IDENTITY).read_bytes()])
        (source / IDENTITY).unlink()
        _sync(source)  # a second copy would erase the votes of the member
    shutil.rmtree(made)


def _set_aside(directory: Path, name: str) -> None:
    """Move the files of a former member into a subdirectory, the identity first."""
    target = _retired_path(directory, name)
    for entry in sorted(os.listdir(directory), key=lambda entry: entry != IDENTITY):
        if entry not in (DATA, LOST_FOUND) and not entry.startswith(_RETIRED):
            target.mkdir(mode=0o700, exist_ok=True)
            (directory / entry).rename(target / entry)
            _sync(target)
            _sync(directory)


def remove_unused(directory: Path, members: Sequence[Member]) -> None:
    """Remove the directories that an interrupted command created and that belong to no member."""
    known = {_new_name(member.server) for member in members}
    with os_failures(directory):
        for name in os.listdir(directory):
            if NEW_DIRECTORY.fullmatch(name) and name not in known:
                shutil.rmtree(directory / name)


def retire(directory: Path, name: str) -> Path | None:
    """Rename the directory of a former member to preserve it. Returns the new path; None if it is
    missing, or must stay in place."""
    old = directory / name
    points = {mount.point for mount in mountinfo.mounts()}
    with os_failures(directory):
        is_fixed = any(
            str(path) in points or local_paths.is_symlink(path) for path in (old, old / DATA)
        )
        if is_fixed or not local_paths.exists(old) or is_adopted(old):
            return None
        target = old.rename(_retired_path(directory, name))
        _sync(directory)
    return target


def vacate(directory: Path, name: str) -> Path | None:
    """Like ``retire``, for a name that a new member gets. Raises Failure if its disk is
    unusable."""
    retired = retire(directory, name)
    with os_failures(directory):
        for path in (directory / name, directory / name / DATA):
            if local_paths.exists(path, follow_symlinks=False):
                path.chmod(0o700)
    return retired


def is_adopted(member_directory: Path) -> bool:
    """Whether the data directory is an adopted disk, which its new owner may use at this path."""
    with suppress(OSError, ValueError):
        return ADOPTED_BY in tomllib.loads((member_directory / DATA / IDENTITY).read_text())
    return False


def is_lost(member_directory: Path) -> bool:
    """Whether the data directory of a member is missing."""
    with os_failures(member_directory):
        return not local_paths.exists(member_directory / DATA / IDENTITY)


def disks_of(member_directory: Path) -> list[str]:
    """The data directory of a member, and the directories of its further disks."""
    paths = [str(member_directory / DATA)]
    with suppress(OSError, ValueError):
        table = msgspec.json.decode(
            (member_directory / TABLE_FILE).read_bytes(), type=disk_table.DiskTable
        )
        paths += [disk.path for disk in table.disks if disk.path]
    return paths


def lacks_all_disks(member_directory: Path) -> bool:
    """Whether the directories of all disks of a chunkserver are empty or missing."""
    return all(disk_format.is_blank(RealDisk(path)) for path in disks_of(member_directory))


def is_fenced(member_directory: Path) -> bool:
    """Whether a recovery has replaced the group of a member, which must not run again. A server
    checks its own mark when it starts."""
    return local_paths.exists(member_directory / DATA / fence_mark.PATH, if_unknown=False)


def is_retired(member_directory: Path) -> bool:
    """Whether the leader has dismissed a member, which must not run again."""
    return local_paths.exists(member_directory / DATA / RETIRED_MARK, if_unknown=False)


def _retired_path(directory: Path, name: str) -> Path:
    names = (f"{_RETIRED}{name}" + (f"-{number}" if number > 1 else "") for number in count(1))
    return next(
        directory / retired for retired in names if not local_paths.exists(directory / retired)
    )


def _new_name(server: int) -> str:
    return f"new-{server_name(ServerId(server))}"


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
