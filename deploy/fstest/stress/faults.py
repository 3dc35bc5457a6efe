"""The kinds of fault, and where each can be injected."""

import os

from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ...admin.leader.target import Target
from ..testbed import disks
from ..testbed.health import GROUP_MIN
from .model import TAKEOVER, Plan

FAULTS: dict[str, str] = {
    "kill-leader": "kill -9 and restart the leader",
    "kill-follower": "kill -9 and restart another metaserver",
    "kill-chunkserver": "kill -9 and restart a chunkserver",
    "kill-client": "kill -9 the client of a mount, and mount again",
    "kill-servers": "kill -9 and restart all servers at once",
    "pause-leader": "pause the leader (SIGSTOP)",
    "pause-follower": "pause another metaserver",
    "pause-chunkserver": "pause a chunkserver",
    "pause-client": "pause a client, sometimes until its session expires",
    TAKEOVER: "replace the client of a mount with `tidefs mount --takeover`",
    "partition": "cut links among servers and clients",
    "delay": "delay the messages on some links",
    "bitflip": "flip bits in the replicas of one chunkserver",
    "disk-full": "fill the disks of servers (root only)",
    "power-loss": "servers lose all unsynced data and restart (root only)",
}
"""The summary of each value of ``--fault``."""

GROUPS = {
    group: [name for name in FAULTS if name.startswith(f"{group}-")] for group in ("kill", "pause")
}
"""Values of ``--fault`` that stand for several faults."""

NEED_RELAY = frozenset({"partition", "delay"})
NEED_DISKS = frozenset({"disk-full", "power-loss"})
_TEMPORARY_ONLY = frozenset({"kill-servers", "bitflip", *NEED_RELAY, *NEED_DISKS})


def obstacle(name: str, plan: Plan) -> str:
    """Why the fault cannot be injected; empty if it can."""
    if plan.paths:
        return "--path injects no faults"
    if plan.is_temporary:
        return disks.obstacle() if name in NEED_DISKS else ""
    if name in _TEMPORARY_ONLY:
        return "it needs a temporary cluster; omit SOURCE"
    if name.endswith("-client") or name == TAKEOVER:
        return ""
    return _server_obstacle(CHUNKSERVER if name.endswith(CHUNKSERVER) else METASERVER, plan.source)


def _server_obstacle(role: str, source: str) -> str:
    cluster = Target(source).cluster
    if cluster is None:
        return "SOURCE must be a cluster directory"
    if cluster.directory.stat().st_uid != os.geteuid():
        return "the cluster directory belongs to another user"
    if not cluster.file.of(role):
        return f"the cluster directory has no {role}"
    if cluster.has_remote():
        return ""  # the size of the cluster is checked before each fault
    if role == METASERVER:
        is_small = cluster.file.group_size() < GROUP_MIN
        return f"the cluster has fewer than {GROUP_MIN} metaservers" * is_small
    return "the cluster has only one replica of each chunk" * (cluster.file.replicas == 1)
