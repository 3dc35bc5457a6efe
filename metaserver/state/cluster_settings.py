"""Records of cluster-wide settings: the replica count, and maintenance windows."""

from ...fs.codec import pack, unpack
from . import keys
from .kv import KeyValue


def is_replica_count_chosen(kv: KeyValue) -> bool:
    """Whether an administrator has set ``Totals.replicas`` since the cluster was formatted."""
    return kv.get(keys.REPLICA_COUNT_CHOSEN) is not None


def mark_replica_count_chosen(kv: KeyValue) -> None:
    """Record that an administrator has set ``Totals.replicas``."""
    kv.put(keys.REPLICA_COUNT_CHOSEN, b"")


def maintenance_windows(kv: KeyValue) -> dict[int, int]:
    """The remaining milliseconds of each server in maintenance, as last logged."""
    packed = kv.get(keys.MAINTENANCE)
    return {} if packed is None else dict(unpack(packed))


def put_maintenance_windows(kv: KeyValue, windows: dict[int, int]) -> None:
    """Replace all maintenance windows."""
    if windows:
        kv.put(keys.MAINTENANCE, pack(sorted(windows.items())))
    else:
        kv.delete(keys.MAINTENANCE)
