"""Operations on the cluster itself: its format, servers, members and settings."""

from ....fs.attributes import Kind
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.ids import ROOT
from ....fs.messages.base import Done, Message
from ....fs.messages.hello import CHUNKSERVER
from ..effects import ChunkserversChanged, Context, ServerAdmitted
from ..entries import (
    AdmitServer,
    ChooseReplicaCount,
    DrainServers,
    ForgetServers,
    FormatCluster,
    NameTerm,
    Noop,
    RaiseReplicaCount,
    SetGoal,
    SetMembers,
    SetSessionLease,
    SetWindows,
)
from ..records import ServerRecord
from ..tables.catalog import Tables
from ..tables.dentries import FIRST_COOKIE
from ..tables.goal import Goal, is_replica_count_automatic, mark_replica_count_automatic, put_goal
from ..tables.servers import mark_replica_count_chosen, put_maintenance_windows
from .checks import check_mode, check_owner, check_replica_count
from .registry import Perform, operation, unconditional

SERVER_END = 1 << 63


@operation(FormatCluster)
def format_cluster(tables: Tables, request: FormatCluster, payload: Buffer) -> Perform:
    """Give the cluster its id and its root."""
    check_mode(request.root_mode)
    check_owner(request.root_uid, request.root_gid)
    if not request.cluster:
        raise TideError(Code.INVALID, "a cluster's id must not be empty")
    check_replica_count(request.replicas)
    totals = tables.totals
    if totals.cluster not in ("", request.cluster):
        raise TideError(Code.EXISTS, f"this is cluster {totals.cluster}, not {request.cluster}")

    def perform(context: Context) -> Message:
        if not totals.cluster:
            totals.cluster = request.cluster
            totals.replicas = request.replicas
            _make_root(tables, request, context)
            if request.raises_replicas:
                mark_replica_count_automatic(tables.kv)
            if request.stays_single:
                put_goal(tables.kv, Goal(stays_single=True))
        return Done()

    return perform


def _make_root(tables: Tables, request: FormatCluster, context: Context) -> None:
    uid = request.root_uid
    gid = request.root_gid
    mode = request.root_mode
    root = tables.inodes.new(Kind.DIRECTORY, mode, uid, gid, context.time_ns)
    assert root.number == ROOT
    root.links = 2
    root.parent = ROOT
    root.next_cookie = FIRST_COOKIE
    tables.inodes.put(root)


@operation(AdmitServer)
def admit_server(tables: Tables, request: AdmitServer, payload: Buffer) -> Perform:
    """Add a server, or change its addresses."""
    if not 0 < request.server < SERVER_END:
        raise TideError(Code.INVALID, f"server id {request.server}")
    record = ServerRecord(request.server, request.role, request.host, request.addresses)

    def perform(context: Context) -> Message:
        tables.servers.put(record)
        context.effects.append(ServerAdmitted())
        return Done()

    return perform


@unconditional(SetMembers)
def set_members(tables: Tables, request: SetMembers, context: Context) -> None:
    """Store the configuration. Raft has already decided it, so there is nothing to check."""
    tables.servers.put_group(request.configuration)


@unconditional(SetSessionLease)
def set_session_lease(tables: Tables, request: SetSessionLease, context: Context) -> None:
    """Apply ``SetSessionLease``."""
    tables.totals.lease_ms = request.lease_ms


@unconditional(NameTerm)
def name_term(tables: Tables, request: NameTerm, context: Context) -> None:
    """Apply ``NameTerm``, which is never the first entry of a term."""
    tables.terms.name(request.name)


@operation(Noop)
def noop(tables: Tables, request: Noop, payload: Buffer) -> Perform:
    """Do nothing."""
    return lambda context: Done()


@operation(ChooseReplicaCount)
def choose_replica_count(tables: Tables, request: ChooseReplicaCount, payload: Buffer) -> Perform:
    """Apply ``ChooseReplicaCount``."""
    check_replica_count(request.replicas)

    def perform(context: Context) -> Message:
        tables.totals.replicas = request.replicas
        mark_replica_count_chosen(tables.kv)
        context.effects.append(ChunkserversChanged())
        return Done()

    return perform


@operation(RaiseReplicaCount)
def raise_replica_count(tables: Tables, request: RaiseReplicaCount, payload: Buffer) -> Perform:
    """Apply ``RaiseReplicaCount``."""
    check_replica_count(request.replicas)

    def perform(context: Context) -> Message:
        if is_replica_count_automatic(tables.kv) and request.replicas > tables.totals.replicas:
            tables.totals.replicas = request.replicas
            context.effects.append(ChunkserversChanged())
        return Done()

    return perform


@unconditional(SetGoal)
def set_goal(tables: Tables, request: SetGoal, context: Context) -> None:
    """Apply ``SetGoal``."""
    put_goal(tables.kv, request.goal)


@operation(SetWindows)
def set_windows(tables: Tables, request: SetWindows, payload: Buffer) -> Perform:
    """Apply ``SetWindows``."""

    def perform(context: Context) -> Message:
        put_maintenance_windows(tables.kv, dict(request.windows))
        return Done()

    return perform


@operation(DrainServers)
def drain_servers(tables: Tables, request: DrainServers, payload: Buffer) -> Perform:
    """Apply ``DrainServers``. Raises NO_ENTRY if one of the servers is not a chunkserver."""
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
    known = {record.server for record in tables.servers.all() if record.role == CHUNKSERVER}
    removed = [server for server in request.servers if server in known]

    def perform(context: Context) -> Message:
        for server in removed:
            tables.servers.forget(server)
        context.effects.append(ChunkserversChanged())
        return Done()

    return perform
