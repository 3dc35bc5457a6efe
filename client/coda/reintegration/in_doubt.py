"""Determines whether the servers have applied a change that is in doubt.

When a connection breaks, the mount applies the changes in flight locally, and adds them to the
offline log. The servers may have applied them too, but cannot do so later, because the session of
the request has ended (`client/servers/leader_link.py`). The effects must not be mistaken for
changes by other clients.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.messages.meta import Change, Create, GetAttributes, Lookup, Publish
from ...servers.interface import MetaServers
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.logged import request_of
from ..disconnected.offline_log import OfflineLog
from ..disconnected.records import Extent, LoggedChange

_GONE = frozenset({Code.STALE_HANDLE, Code.NO_ENTRY, Code.NOT_A_DIRECTORY})


async def was_applied(
    meta: MetaServers, log: OfflineLog, numbers: InodeNumbers, change: LoggedChange
) -> bool:
    """Whether the servers have fully applied a change; if so, update its base in the log. All other
    changes are safe to repeat."""
    request = request_of(change)
    if isinstance(request, Create) and change.sent_as is not None:
        return False  # `files.py` finds it under any name
    if isinstance(request, Create) and request.kind is Kind.FILE:
        inode = change.made
        asked: Any = Lookup(numbers.to_remote(request.parent), request.name)
    elif isinstance(request, Publish):
        inode = request.inode
        asked = GetAttributes(numbers.to_remote(inode))
    else:
        return False
    try:
        reply = await meta.call(asked)
    except TideError as error:
        if error.code in _GONE:
            _note_sent(log, request)  # another client may have replaced the file since
            return False
        raise
    remote: Attributes = reply.attributes
    if isinstance(request, Publish):
        # Two machines do not write at the same nanosecond.
        is_same = (remote.size, remote.mtime_ns) == (request.size, request.mtime_ns)
    else:
        is_same = (remote.kind, remote.size, remote.uid) == (Kind.FILE, 0, request.uid)
    if not is_same:
        _note_sent(log, request)
    else:
        if change.made:
            numbers.add(inode, remote.inode)
        log.rebase(replace(remote, inode=inode))
        if isinstance(request, Create):
            log.rebase_directory(request.parent, reply.parent)
    return is_same


def _note_sent(log: OfflineLog, request: Change[Any]) -> None:
    """Record that the remote file may start with the locally appended data, unless a later send is
    already recorded."""
    if not isinstance(request, Publish):
        return
    base = log.base(request.inode)
    if base is not None and not base.sent:
        before_bytes = base.attributes.size
        log.may_be_sent(request.inode, Extent(before_bytes, request.size - before_bytes))


async def settle(meta: MetaServers, local: Any, numbers: InodeNumbers) -> dict[int, Any]:
    """Resolve the changes in doubt."""
    log, settled = local.log, {}
    for number in sorted(log.in_doubt):
        change = log.change(number)
        if await was_applied(meta, log, numbers, change):
            settled |= log.done(number, change)
        else:
            log.put(number, replace(change, is_in_doubt=False))
    return settled
