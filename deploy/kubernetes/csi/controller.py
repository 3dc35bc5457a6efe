"""The Controller service of CSI: checks each request, and runs it as a job."""

from typing import Any

from grpc import StatusCode

from ...admin.results import Snapshot, Volume
from . import arguments, spec
from .catalog import Catalog, State
from .errors import CallError, invalid
from .jobs import Job, Jobs
from .names import SnapshotId
from .provisioning import Order, Provisioner

CAPABILITIES = (
    "CREATE_DELETE_VOLUME",
    "LIST_VOLUMES",
    "EXPAND_VOLUME",
    "CREATE_DELETE_SNAPSHOT",
    "LIST_SNAPSHOTS",
    "SINGLE_NODE_MULTI_WRITER",
)


class Controller:
    """The calls about the volumes and snapshots of a cluster (see ``rpc.py``)."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._names = catalog.names
        self._provisioner = Provisioner(catalog)
        self._jobs = Jobs()

    def controller_get_capabilities(
        self, request: spec.ControllerGetCapabilitiesRequest, wait_s: float
    ) -> spec.ControllerGetCapabilitiesResponse:
        return spec.ControllerGetCapabilitiesResponse(
            capabilities=[{"rpc": {"type": name}} for name in CAPABILITIES]
        )

    # --- volumes

    def create_volume(
        self, request: spec.CreateVolumeRequest, wait_s: float
    ) -> spec.CreateVolumeResponse:
        order = _order(request)

        def work(job: Job) -> Volume:
            return self._provisioner.create_volume(order, job.report)

        subject = f"volume {self._names.stem(order.name)}"
        created = _volume(self._jobs.run([subject], order, wait_s, work))
        if order.source is not None:
            created["content_source"] = request.volume_content_source
        return spec.CreateVolumeResponse(volume=created)

    def delete_volume(
        self, request: spec.DeleteVolumeRequest, wait_s: float
    ) -> spec.DeleteVolumeResponse:
        arguments.require(request, "volume_id")
        name = request.volume_id
        self._jobs.run(
            [self._subject(name)], request, wait_s, lambda _: self._provisioner.delete_volume(name)
        )
        return spec.DeleteVolumeResponse()

    def controller_expand_volume(
        self, request: spec.ControllerExpandVolumeRequest, wait_s: float
    ) -> spec.ControllerExpandVolumeResponse:
        arguments.require(request, "volume_id", "capacity_range")
        name, capacity = request.volume_id, arguments.capacity(request.capacity_range)
        if not any(capacity):
            raise invalid("capacity_range has no size")
        if request.HasField("volume_capability"):
            arguments.access(request.volume_capability)

        def work(job: Job) -> int:
            return self._provisioner.expand_volume(name, capacity)

        size_bytes = self._jobs.run([self._subject(name)], request, wait_s, work)
        return spec.ControllerExpandVolumeResponse(capacity_bytes=size_bytes)

    def validate_volume_capabilities(
        self, request: spec.ValidateVolumeCapabilitiesRequest, wait_s: float
    ) -> spec.ValidateVolumeCapabilitiesResponse:
        arguments.require(request, "volume_id", "volume_capabilities")
        for capability in request.volume_capabilities:
            arguments.check_complete(capability)
        volume = self._catalog.ready(request.volume_id)
        try:
            _check_supported(request, volume)
        except CallError as error:
            return spec.ValidateVolumeCapabilitiesResponse(message=error.message)
        fields = ("volume_context", "volume_capabilities", "parameters")
        return spec.ValidateVolumeCapabilitiesResponse(
            confirmed={field: getattr(request, field) for field in fields}
        )

    def list_volumes(
        self, request: spec.ListVolumesRequest, wait_s: float
    ) -> spec.ListVolumesResponse:
        page = arguments.pager(request)
        own = [one for one in self._catalog.volumes() if self._names.parts(one.name)]
        volumes, token = page(
            {one.name: one for one in own if self._catalog.state(one) is State.READY}
        )
        return spec.ListVolumesResponse(
            entries=[{"volume": _volume(one)} for one in volumes], next_token=token
        )

    def _subject(self, volume: str) -> str:
        parts = self._names.parts(volume)
        return f"volume {volume if parts is None else parts.stem}"

    # --- snapshots

    def create_snapshot(
        self, request: spec.CreateSnapshotRequest, wait_s: float
    ) -> spec.CreateSnapshotResponse:
        arguments.require(request, "name", "source_volume_id")
        arguments.known_keys("parameter", request.parameters)
        name = self._names.snapshot(arguments.name(request.name))
        wanted = SnapshotId(request.source_volume_id, name)
        snapshot = self._jobs.run(
            [f"snapshot {name}"],
            wanted,
            wait_s,
            lambda _: self._provisioner.create_snapshot(wanted),
        )
        return spec.CreateSnapshotResponse(snapshot=_snapshot(wanted, snapshot))

    def delete_snapshot(
        self, request: spec.DeleteSnapshotRequest, wait_s: float
    ) -> spec.DeleteSnapshotResponse:
        arguments.require(request, "snapshot_id")
        snapshot = SnapshotId.parse(request.snapshot_id)

        def work(job: Job) -> None:
            for running in self._jobs.requests():
                if isinstance(running, Order) and running.source == snapshot:
                    raise CallError(
                        StatusCode.FAILED_PRECONDITION,
                        f"the snapshot is being copied into the volume {running.name!r}: try again",
                    )
            self._provisioner.delete_snapshot(snapshot)

        self._jobs.run([f"snapshot {snapshot.name}"], request, wait_s, work)
        return spec.DeleteSnapshotResponse()

    def list_snapshots(
        self, request: spec.ListSnapshotsRequest, wait_s: float
    ) -> spec.ListSnapshotsResponse:
        page = arguments.pager(request)
        volume = request.source_volume_id or SnapshotId.parse(request.snapshot_id).volume
        found = self._catalog.snapshots_of(volume) if volume else self._catalog.snapshots()
        snapshots, token = page(
            {
                str(key): _snapshot(key, one)
                for key, one in found.items()
                if request.snapshot_id in ("", str(key))
            }
        )
        return spec.ListSnapshotsResponse(
            entries=[{"snapshot": one} for one in snapshots], next_token=token
        )


def _order(request: spec.CreateVolumeRequest) -> Order:
    arguments.require(request, "name", "volume_capabilities")
    for capability in request.volume_capabilities:
        arguments.access(capability)
    arguments.known_keys("mutable parameter", request.mutable_parameters)
    if request.accessibility_requirements.ListFields():
        raise invalid("every node can use every volume: omit the topology requirements")
    source = None
    if request.HasField("volume_content_source"):
        content = request.volume_content_source
        if not content.HasField("snapshot"):
            raise invalid("the source of a volume must be a snapshot: create one of the volume")
        arguments.require(content.snapshot, "snapshot_id")
        source = SnapshotId.parse(content.snapshot.snapshot_id)
    capacity = arguments.capacity(request.capacity_range)
    parameters = arguments.parameters(request.parameters)
    return Order(arguments.name(request.name), capacity, parameters, source)


def _check_supported(request: spec.ValidateVolumeCapabilitiesRequest, volume: Volume) -> None:
    for capability in request.volume_capabilities:
        arguments.access(capability)
    arguments.known_keys("volume attribute", request.volume_context)
    arguments.known_keys("mutable parameter", request.mutable_parameters)
    wanted = arguments.parameters(request.parameters)
    if wanted.mode not in ("", volume.mode) or wanted.replicas not in (0, volume.replicas):
        raise invalid("the volume has another mode or replica count")


def _volume(volume: Volume) -> dict[str, Any]:
    return {"volume_id": volume.name, "capacity_bytes": volume.bytes_max}


def _snapshot(key: SnapshotId, snapshot: Snapshot) -> dict[str, Any]:
    seconds, nanos = divmod(snapshot.created_ns, 1_000_000_000)
    return {
        "snapshot_id": str(key),
        "source_volume_id": key.volume,
        "creation_time": {"seconds": seconds, "nanos": nanos},
        "ready_to_use": True,
    }
