"""Cluster-wide settings: ChooseReplicaCount, SetWindows."""

from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message
from ....fs.replicated_limits import REPLICAS_MAX
from ..cluster_settings import mark_replica_count_chosen, put_maintenance_windows
from ..effects import ChunkserversChanged, Context
from ..entries import ChooseReplicaCount, SetWindows
from ..tables.catalog import Tables
from ..versions import CLUSTER_SETTINGS
from .registry import Perform, operation


@operation(ChooseReplicaCount)
def choose_replica_count(tables: Tables, request: ChooseReplicaCount, payload: Buffer) -> Perform:
    """Apply ``ChooseReplicaCount``."""
    _check_version(tables)
    if not 0 < request.replicas <= REPLICAS_MAX:
        raise TideError(
            Code.INVALID, f"the replica count must be 1 to {REPLICAS_MAX}, not {request.replicas}"
        )

    def perform(context: Context) -> Message:
        tables.totals.replicas = request.replicas
        mark_replica_count_chosen(tables.kv)
        context.effects.append(ChunkserversChanged())
        return Done()

    return perform


@operation(SetWindows)
def set_windows(tables: Tables, request: SetWindows, payload: Buffer) -> Perform:
    """Apply ``SetWindows``."""
    _check_version(tables)

    def perform(context: Context) -> Message:
        put_maintenance_windows(tables.kv, dict(request.windows))
        return Done()

    return perform


def _check_version(tables: Tables) -> None:
    if tables.totals.version < CLUSTER_SETTINGS:
        raise TideError(
            Code.NOT_SUPPORTED, "not all metaservers run release 0.3 or later: upgrade them first"
        )
