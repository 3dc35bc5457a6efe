"""Draining and removal of chunkservers: DrainServers, ForgetServers."""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.messages.hello import CHUNKSERVER
from ..effects import ChunkserversChanged, Context
from ..entries import DrainServers, ForgetServers
from ..tables.catalog import Tables
from ..versions import DRAINING
from .registry import Perform, operation


@operation(DrainServers)
def drain_servers(tables: Tables, request: DrainServers, payload: Buffer) -> Perform:
    """Apply ``DrainServers``. NO_ENTRY if one of the servers is not a chunkserver."""
    _check_draining(tables)
    known = {record.server for record in tables.servers.all() if record.role == CHUNKSERVER}
    for server in request.servers:
        if server not in known:
            raise TideError(Code.NO_ENTRY, f"chunkserver {server:016x}")

    def perform(context: Context) -> Message:
        for server in request.servers:
            tables.servers.drain(server, draining=request.draining)
        context.effects.append(ChunkserversChanged())
        return Done()

    return perform


@operation(ForgetServers)
def forget_servers(tables: Tables, request: ForgetServers, payload: Buffer) -> Perform:
    """Apply ``ForgetServers``. Unknown servers are ignored."""
    _check_draining(tables)
    known = {record.server for record in tables.servers.all() if record.role == CHUNKSERVER}
    removed = [server for server in request.servers if server in known]

    def perform(context: Context) -> Message:
        for server in removed:
            tables.servers.forget(server)
        context.effects.append(ChunkserversChanged())
        return Done()

    return perform


def _check_draining(tables: Tables) -> None:
    """Check the cluster version. The leader checks it first, so no such entry is logged early."""
    if tables.totals.version < DRAINING:
        raise TideError(Code.UNAVAILABLE, "not all metaservers run the new release yet")
