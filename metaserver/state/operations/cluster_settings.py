"""Cluster-wide settings: ChooseReplicaCount, SetWindows."""

from ....fs.codec import Buffer
from ....fs.messages.base import Done, Message
from ..cluster_settings import mark_replica_count_chosen, put_maintenance_windows
from ..effects import ChunkserversChanged, Context
from ..entries import ChooseReplicaCount, SetWindows
from ..tables.catalog import Tables
from ..versions import CLUSTER_SETTINGS
from .checks import check_replica_count, check_supported
from .registry import Perform, operation


@operation(ChooseReplicaCount)
def choose_replica_count(tables: Tables, request: ChooseReplicaCount, payload: Buffer) -> Perform:
    """Apply ``ChooseReplicaCount``."""
    check_supported(tables, CLUSTER_SETTINGS)
    check_replica_count(request.replicas)

    def perform(context: Context) -> Message:
        tables.totals.replicas = request.replicas
        mark_replica_count_chosen(tables.kv)
        context.effects.append(ChunkserversChanged())
        return Done()

    return perform


@operation(SetWindows)
def set_windows(tables: Tables, request: SetWindows, payload: Buffer) -> Perform:
    """Apply ``SetWindows``."""
    check_supported(tables, CLUSTER_SETTINGS)

    def perform(context: Context) -> Message:
        put_maintenance_windows(tables.kv, dict(request.windows))
        return Done()

    return perform
