"""Empties a cache whose history the cluster does not have (`client/servers/known_history.py`).

No inode number or version in the cache means anything to the servers, and any cached file may be
the only copy. So all files move to the quarantine. In mode ``coda`` each is listed as a conflict
under its path, until `lost_history.py` finds the same data on the servers.

The next mount repeats these steps if they were interrupted.
"""

import logging
from itertools import count

from ...fs.codec import pack
from ...fs.ports import Ports
from ...fs.ports.replace_file import replace_file
from ...metaserver.state import keys
from ..cache_format import QUARANTINE
from ..wholefile.ancestors import DIRECTORY as ANCESTORS
from ..wholefile.container_files import DIRECTORY, parts_of
from .disconnected.conflicts import Conflict, Kind, entry_by_path
from .disconnected.local import JOURNAL, Local, open_local
from .disconnected.salvage import described
from .reintegration.lost_history import preserved
from .tree import records

log = logging.getLogger(__name__)

CAUSE = "the cluster was restored from a copy"
_INDEPENDENT = (records.HOARDED, records.ORDER, records.NEXT_CONFLICT, records.REPORTED)
"""The records that refer to no inode."""


async def set_cache_aside(ports: Ports) -> None:
    """Quarantine the contents of the cache directory."""
    disk = ports.disk
    local = await open_local(ports, lambda: None) if disk.exists(JOURNAL) else None
    disk.make_directory(QUARANTINE)
    paths = (f"{QUARANTINE}/history.{number}" for number in count(1))
    aside = next(path for path in paths if not disk.exists(path))
    if local is not None:
        if local.tree.count:
            await _list_all(ports, local, aside)
        await local.journal.close()
    if disk.exists(ANCESTORS):
        disk.remove(ANCESTORS)
    if disk.exists(DIRECTORY):
        disk.rename(DIRECTORY, aside)
    disk.make_directory(DIRECTORY)
    for directory in (QUARANTINE, ""):
        await disk.sync_directory(directory)
    log.warning("%s: the cached files are preserved in %s in the cache directory", CAUSE, aside)


async def _list_all(ports: Ports, local: Local, aside: str) -> None:
    """Replace the contents of the journal with conflicts, in one commit."""
    disk = ports.disk
    tree = local.tree
    now_ns = ports.clock.wall_ns()
    others = [
        Conflict(
            Kind.DAMAGED,
            conflict.path,
            conflict.kept,
            f"{conflict.detail}. Then {CAUSE}",
            conflict.time_ns,
        )
        for _, conflict in local.conflicts.all()
    ]
    if local.log:
        lines = "".join(f"{described(change, tree)}\n" for _, change in local.log.all())
        await replace_file(disk, f"{aside}.txt", [lines.encode(errors="backslashreplace")])
        detail = (
            f"{CAUSE}, so {len(local.log)} unsent changes were not applied. {aside}.txt in the"
            " cache directory describes them"
        )
        others.append(Conflict(Kind.DAMAGED, "/", f"{aside}.txt", detail, now_ns))
    files = []
    for name in sorted(disk.names(DIRECTORY)):
        if parts := parts_of(f"{DIRECTORY}/{name}"):
            cause = f"{CAUSE}, and may lack this version"
            conflict = preserved(tree, parts[0], f"{aside}/{name}", cause, now_ns)
            files.append((conflict, entry_by_path(tree, parts[0])))
    for number, _ in list(local.conflicts.all()):
        local.conflicts.resolved(number)
    for key, _ in list(local.journal.scan(b"")):
        if key[:1] not in _INDEPENDENT:
            local.journal.delete(key)
    for conflict in others:
        local.conflicts.add(conflict)
    for conflict, entry in files:
        number = local.conflicts.add(conflict)
        local.journal.put(keys.numbered(records.UNCOMPARED, number), pack(entry))
