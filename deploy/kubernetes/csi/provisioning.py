"""Creates, expands and deletes volumes and snapshots.

Each operation starts from what the cluster has, so a repetition completes an operation that was
interrupted at any step. The states of a volume are in ``catalog.py``.
"""

import errno
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from grpc import StatusCode

from ....fs.process.quantities import format_size
from ...admin.results import Snapshot, Volume
from ...console import count
from .arguments import Capacity, Parameters
from .catalog import Catalog, State
from .errors import CallError
from .names import SnapshotId, VolumeName, next_generation, recipe_of


class Order(NamedTuple):
    """A request for a volume. ``source``: the snapshot with its first content."""

    name: str
    capacity: Capacity
    parameters: Parameters
    source: SnapshotId | None


class Provisioner:
    """The changes that the controller makes to a cluster."""

    def __init__(self, catalog: Catalog) -> None:
        self._catalog = catalog
        self._admin = catalog.admin
        self._names = catalog.names

    # --- volumes

    def create_volume(self, order: Order, report: Callable[[str], None]) -> Volume:
        """Return the complete volume for an order, and create it if necessary.

        An interrupted copy is replaced by a new volume with another name. If the driver that began
        the copy still runs, that driver therefore cannot write to the volume that a pod receives.
        """
        stem, recipe = self._names.stem(order.name), recipe_of(*order.parameters, order.source)
        earlier = self._catalog.with_stem(stem)
        for parts, volume in sorted(earlier.items()):
            if not volume.removed and self._catalog.state(volume) is State.READY:
                _check_compatible(order, volume, has_recipe=parts.recipe == recipe)
                return volume
        generation = next_generation(parts.generation for parts in earlier)
        name = self._names.volume(VolumeName(stem, recipe, generation))
        try:
            snapshot = order.source and self._source(order.source)
            volume = self._admin.create_volume(
                name,
                detached=True,
                bytes_max=order.capacity.required_bytes or order.capacity.limit_bytes,
                inodes_max=int(State.FILLING if order.source else State.READY),
                **order.parameters._asdict(),
            )
        finally:
            # After the creation, so that the cluster always has the highest generation.
            for one in earlier.values():
                self._discard_unfinished(one.name)
        if not order.source or not snapshot:
            return volume
        try:
            self._copy(order.source, snapshot, volume, report)
            return self._admin.set_volume(name, inodes_max=int(State.READY))
        except (CallError, OSError):
            self._discard_unfinished(name)
            raise

    def _source(self, source: SnapshotId) -> Snapshot:
        if (snapshot := self._catalog.snapshot(source)) is None:
            raise CallError(StatusCode.NOT_FOUND, f"there is no snapshot {str(source)!r}")
        return snapshot

    def _copy(
        self, source: SnapshotId, snapshot: Snapshot, volume: Volume, report: Callable[[str], None]
    ) -> None:
        def on_progress(files: int, copied_bytes: int) -> None:
            report(f"{count(files, 'file')} and {format_size(copied_bytes)} are copied")

        try:
            self._admin.copy_snapshot(
                "/",
                source.name,
                volume=source.volume,
                to_volume=volume.name,
                on_progress=on_progress,
            )
        except OSError as error:
            if error.errno == errno.EDQUOT:
                raise CallError(
                    StatusCode.OUT_OF_RANGE,
                    f"the snapshot does not fit into {format_size(volume.bytes_max)}: request a"
                    " larger volume",
                ) from None
            self._source(source)
            raise
        if self._source(source).created_ns != snapshot.created_ns:
            raise CallError(StatusCode.ABORTED, "the snapshot was replaced during the copy")

    def _discard_unfinished(self, name: str) -> None:
        volume = self._catalog.find(name)
        if volume is not None and self._catalog.state(volume) is State.FILLING:
            self._remove(name)

    def _remove(self, name: str) -> None:
        with suppress(FileNotFoundError):
            self._admin.remove_volume(name, force=True)

    def expand_volume(self, name: str, capacity: Capacity) -> int:
        """Raise the quota of a volume, and return its size. A quota is never lowered or added."""
        bytes_max = self._catalog.ready(name).bytes_max
        wanted_bytes = capacity.required_bytes or capacity.limit_bytes
        if 0 < bytes_max < wanted_bytes:
            return self._admin.set_volume(name, bytes_max=wanted_bytes).bytes_max
        return bytes_max or wanted_bytes

    def delete_volume(self, name: str) -> None:
        """Delete a volume. A volume with snapshots is only hidden, because they are part of it."""
        volume = self._catalog.find(name)
        if volume is None:
            return
        if self._names.parts(name) is None:
            raise CallError(
                StatusCode.FAILED_PRECONDITION,
                f"this driver has not created the volume {name}, and does not delete it: set the"
                " reclaim policy Retain, or use `tidefs volume remove`",
            )
        if self._catalog.state(volume) is not State.DELETED:
            self._admin.set_volume(name, inodes_max=int(State.DELETED))
        if self._admin.list_schedules("/", volume=name):
            self._admin.set_schedule("/", hourly=0, daily=0, volume=name)
        self._remove_if_unneeded(name)

    def _remove_if_unneeded(self, name: str) -> None:
        volume = self._catalog.find(name)
        is_deleted = volume is not None and self._catalog.state(volume) is State.DELETED
        if is_deleted and not self._catalog.snapshots_of(name):
            self._remove(name)

    # --- snapshots

    def create_snapshot(self, wanted: SnapshotId) -> Snapshot:
        """Return a snapshot, and create it if necessary."""
        existing = self._catalog.snapshots()
        if wanted in existing:
            return existing[wanted]
        if any(one.name == wanted.name for one in existing):
            raise CallError(
                StatusCode.ALREADY_EXISTS, "a snapshot of another volume has this name already"
            )
        self._catalog.ready(wanted.volume)
        snapshot = self._admin.create_snapshot("/", wanted.name, volume=wanted.volume)
        # A deletion marks the volume, and then looks for snapshots. If the mark is missing now,
        # every deletion will find this snapshot.
        try:
            self._catalog.ready(wanted.volume)
        except CallError:
            self.delete_snapshot(wanted)
            raise
        return snapshot

    def delete_snapshot(self, snapshot: SnapshotId) -> None:
        """Delete a snapshot, and a deleted volume with its last snapshot."""
        if self._catalog.snapshot(snapshot) is not None:
            if not self._names.is_own(snapshot.name):
                raise CallError(
                    StatusCode.FAILED_PRECONDITION,
                    f"this driver has not created the snapshot {snapshot}, and does not delete it:"
                    " set the deletion policy Retain, or use `tidefs snapshot remove`",
                )
            with suppress(FileNotFoundError):
                self._admin.remove_snapshot("/", snapshot.name, volume=snapshot.volume)
        self._remove_if_unneeded(snapshot.volume)


def _check_compatible(order: Order, volume: Volume, *, has_recipe: bool) -> None:
    if has_recipe and order.capacity.allows(volume.bytes_max):
        return
    difference = "another size" if has_recipe else "other parameters or another source"
    raise CallError(
        StatusCode.ALREADY_EXISTS, f"the volume {order.name!r} exists already, with {difference}"
    )
