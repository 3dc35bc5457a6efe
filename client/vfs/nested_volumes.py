"""Finds the volumes below a directory, which its snapshots omit."""

from ...fs.errors import Code, TideError
from ...fs.messages.meta import Lookup
from ...fs.messages.volumes import ListVolumes
from ..servers.interface import MetaServers

NAMES_SHOWN = 20


async def omission(meta: MetaServers, directory: int) -> bytes:
    """A warning that names these volumes; empty if this machine sees none."""
    volumes = (await meta.call(ListVolumes())).volumes
    parents = {one.root: one.parent for one in volumes}
    names = []
    for volume in volumes:
        at, seen = volume.parent, {0, directory}  # concurrent renames can show a cycle
        while at not in seen:
            seen.add(at)
            if at not in parents:
                parents[at] = await _parent(meta, at)
            at = parents[at]
        if at == directory:
            names.append(volume.name)
    if not names:
        return b""
    more = f" and {len(names) - NAMES_SHOWN} more" * (len(names) > NAMES_SHOWN)
    return (
        f"snapshots of this directory omit the volumes below it: {', '.join(names[:NAMES_SHOWN])}"
        f"{more}. Each volume needs its own snapshot; `tidefs backup run` backs up all volumes"
    ).encode()


async def _parent(meta: MetaServers, directory: int) -> int:
    try:
        return (await meta.call(Lookup(directory, b".."))).attributes.inode
    except TideError as error:
        if error.code not in (Code.STALE_HANDLE, Code.NO_ENTRY, Code.ACCESS_DENIED):
            raise
        return 0
