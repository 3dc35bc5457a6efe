"""The components that a client needs only in a mode with a persistent cache: afs and coda."""

from .coda.contents.batches import BufferedPositions
from .coda.contents.emulation import OfflineEmulation
from .coda.contents.hand_over import HandOver
from .coda.contents.slow_uplink import watch_uplink
from .coda.contents.switch import SwitchingPublisher
from .coda.disconnected.local import Local, check_cluster
from .coda.disconnected.mount_parts import MountParts
from .coda.disconnected.overview import Overview
from .coda.disconnected.servers import DisconnectableServers
from .coda.hoard.hoard import Hoard, open_hoard
from .coda.hoard.volume_uses import VolumeUses
from .coda.other_history import set_cache_aside
from .coda.reintegration.lost_history import LostHistory
from .coda.reintegration.reintegration import Reintegration
from .coda.resolution.guarded import Guarded
from .coda.restart import open_cache, verify
from .wholefile.connected import ConnectedPublisher
from .wholefile.copies import Copies
from .wholefile.durability import sync_with_log
from .wholefile.fetch import holds_ended
from .wholefile.opening import cluster_of, open_containers
from .wholefile.publish import Publisher
from .wholefile.store import Containers
from .wholefile.upload import UnrecordedAttempts, Uploader
from .wholefile.whole_files import WholeFiles

__all__ = [
    "BufferedPositions",
    "ConnectedPublisher",
    "Containers",
    "Copies",
    "DisconnectableServers",
    "Guarded",
    "HandOver",
    "Hoard",
    "Local",
    "LostHistory",
    "MountParts",
    "OfflineEmulation",
    "Overview",
    "Publisher",
    "Reintegration",
    "SwitchingPublisher",
    "UnrecordedAttempts",
    "Uploader",
    "VolumeUses",
    "WholeFiles",
    "check_cluster",
    "cluster_of",
    "holds_ended",
    "open_cache",
    "open_containers",
    "open_hoard",
    "set_cache_aside",
    "sync_with_log",
    "verify",
    "watch_uplink",
]
