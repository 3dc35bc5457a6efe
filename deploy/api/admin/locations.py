"""Resolves the arguments ``path`` and ``volume`` of the operations on snapshots and the trash."""

from ....fs.access.keyring import Keyring, keyring_directory
from ....fs.attributes import Kind
from ....fs.errors import Code, TideError
from ....fs.messages.meta import GetAttributes
from ...admin import volumes
from ...admin.leader.batching import RequestSender
from ...admin.leader.paths import ROOT, inode_at
from ...admin.leader.target import Target
from ...admin.snapshots import requests
from ...admin.snapshots.lists import Listing
from . import arguments as check
from .connection import Connection


async def top_of(target: Target, leader: RequestSender, volume: str | None) -> int:
    """The inode at which paths begin: the root of the volume, or the root that a mount shows."""
    if volume is not None:
        return (await volumes.named(leader, check.text("volume", volume))).root
    return Keyring(keyring_directory()).limits(target.addresses).volume or ROOT


async def directory_at(target: Target, leader: RequestSender, path: str, volume: str | None) -> int:
    """The inode of a directory."""
    inode = await inode_at(leader, path, await top_of(target, leader, volume))
    if (await leader.call(GetAttributes(inode))).attributes.kind is not Kind.DIRECTORY:
        raise TideError(Code.NOT_A_DIRECTORY, path)
    return inode


async def snapshots_at(
    route: Connection, path: check.PathArgument | None, volume: str | None
) -> tuple[str, Listing]:
    """The absolute path of a directory, and its snapshots and schedule. None is the root."""
    where = "/" if path is None else check.plain_path("path", path)
    leader = await route.reader()
    inode = await directory_at(route.target, leader, where, volume)
    return where, await requests.listing(leader, inode)
