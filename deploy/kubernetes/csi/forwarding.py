"""Forwards the calls about mounts to the current mount service of the node."""

from functools import partialmethod
from pathlib import Path
from typing import Any

from grpc import StatusCode

from . import roster, rpc
from .errors import CallError


class Forwarder:
    """Replaces ``NodeMounts`` in a driver that runs no clients."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def _forward(self, name: str, request: Any, wait_s: float) -> Any:
        for service in roster.running(self._directory):
            if service.socket.exists():  # a new service may still be starting
                return rpc.call(service.socket, name, request, wait_s)
        raise CallError(
            StatusCode.UNAVAILABLE,
            f"no mount service runs in {self._directory}: check the pod of `tidefs csi --role"
            " mounts` on this node",
        )

    node_publish_volume = partialmethod(_forward, "NodePublishVolume")
    node_unpublish_volume = partialmethod(_forward, "NodeUnpublishVolume")
    node_get_volume_stats = partialmethod(_forward, "NodeGetVolumeStats")
