"""The Node service of CSI: checks each request, and runs it as a job or forwards it."""

from functools import partialmethod
from pathlib import Path
from typing import Any

from grpc import StatusCode

from ....fs import local_paths
from . import arguments, roster, rpc, spec
from .errors import CallError
from .jobs import Jobs
from .publishing import Publication, Publisher
from .targets import Probes, resolved


class Forwarder:
    """Replaces ``NodeMounts`` in a driver that runs no clients: calls go to the mount service."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def _forward(self, name: str, request: Any, wait_s: float) -> Any:
        for service in roster.running(self._directory):
            if local_paths.exists(service.socket):  # a new service may still be starting
                return rpc.call(service.socket, name, request, wait_s)
        raise CallError(
            StatusCode.UNAVAILABLE,
            f"no mount service runs in {self._directory}: check the pod of `tidefs csi --role"
            " mounts` on this node",
        )

    node_publish_volume = partialmethod(_forward, "NodePublishVolume")
    node_unpublish_volume = partialmethod(_forward, "NodeUnpublishVolume")
    node_get_volume_stats = partialmethod(_forward, "NodeGetVolumeStats")


CAPABILITIES = ("GET_VOLUME_STATS", "VOLUME_CONDITION", "SINGLE_NODE_MULTI_WRITER")
INT64_MAX = 2**63 - 1


class NodeDescription:
    """The calls that describe a node (see ``rpc.py``)."""

    def __init__(self, node_id: str) -> None:
        self._node_id = node_id

    def node_get_info(
        self, request: spec.NodeGetInfoRequest, wait_s: float
    ) -> spec.NodeGetInfoResponse:
        return spec.NodeGetInfoResponse(node_id=self._node_id)

    def node_get_capabilities(
        self, request: spec.NodeGetCapabilitiesRequest, wait_s: float
    ) -> spec.NodeGetCapabilitiesResponse:
        return spec.NodeGetCapabilitiesResponse(
            capabilities=[{"rpc": {"type": name}} for name in CAPABILITIES]
        )


class NodeMounts:
    """The calls about the mounts of a node (see ``rpc.py``)."""

    def __init__(self, publisher: Publisher, probes: Probes) -> None:
        self.is_stopping = False
        """Whether new mounts are refused, because they would end with this process."""
        self.jobs = Jobs()
        self._publisher = publisher
        self._probes = probes

    def node_publish_volume(
        self, request: spec.NodePublishVolumeRequest, wait_s: float
    ) -> spec.NodePublishVolumeResponse:
        arguments.require(request, "volume_id", "target_path", "volume_capability")
        arguments.known_keys("volume attribute", request.volume_context)
        point = resolved(arguments.absolute_path("target_path", request.target_path))
        mode, options = arguments.access(request.volume_capability)
        if request.readonly or mode in arguments.READER_MODES:
            options = [*(word for word in options if word != "rw"), "ro"]
        if self.is_stopping:
            raise CallError(StatusCode.UNAVAILABLE, "the mount service is stopping: try again")
        wanted = Publication(request.volume_id, point, options, mode == "SINGLE_NODE_SINGLE_WRITER")
        subjects = [point, f"volume {wanted.volume}"] if wanted.is_exclusive else [point]
        self.jobs.run(subjects, wanted, wait_s, lambda _: self._publisher.publish(wanted))
        return spec.NodePublishVolumeResponse()

    def node_unpublish_volume(
        self, request: spec.NodeUnpublishVolumeRequest, wait_s: float
    ) -> spec.NodeUnpublishVolumeResponse:
        arguments.require(request, "volume_id", "target_path")
        point = resolved(arguments.absolute_path("target_path", request.target_path))
        self.jobs.run(
            [point],
            request,
            wait_s,
            lambda job: self._publisher.unpublish(request.volume_id, point, job.report),
        )
        return spec.NodeUnpublishVolumeResponse()

    def node_get_volume_stats(
        self, request: spec.NodeGetVolumeStatsRequest, wait_s: float
    ) -> spec.NodeGetVolumeStatsResponse:
        arguments.require(request, "volume_id", "volume_path")
        volume = request.volume_id
        path = request.volume_path
        is_path = path.startswith("/") and "\0" not in path
        mount = self._publisher.targets.mount_of(volume, resolved(path)) if is_path else None
        if mount is None:
            raise CallError(
                StatusCode.NOT_FOUND, f"the volume {volume!r} is not published on {path!r}"
            )
        space, problem = self._probes.condition(mount, wait_s)
        reply = spec.NodeGetVolumeStatsResponse(
            volume_condition={"abnormal": bool(problem), "message": problem or "the mount answers"}
        )
        if space is not None:
            for unit, size, total, free, available in (
                ("BYTES", space.f_frsize, space.f_blocks, space.f_bfree, space.f_bavail),
                ("INODES", 1, space.f_files, space.f_ffree, space.f_favail),
            ):
                reply.usage.add(
                    unit=unit,
                    total=min(total * size, INT64_MAX),
                    used=min((total - free) * size, INT64_MAX),
                    available=min(available * size, INT64_MAX),
                )
        return reply
