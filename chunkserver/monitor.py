"""The metrics endpoint of a chunkserver."""

from __future__ import annotations

from collections.abc import Callable

from ..fs.ids import ServerId, server_name
from ..fs.messages.hello import CHUNKSERVER
from ..fs.messages.monitoring import Sample
from ..fs.metrics.catalog import labelled, process_info
from ..fs.metrics.endpoint import serve_metrics
from ..fs.metrics.request_meter import RequestMeter
from ..fs.ports import Ports
from ..fs.ports.disk import DiskSpace
from .config import ChunkserverConfig


async def export_metrics(
    config: ChunkserverConfig, ports: Ports, meter: RequestMeter, space: Callable[[], DiskSpace]
) -> None:
    """Serve the metrics until cancelled."""

    async def collect() -> list[Sample]:
        total_bytes, free_bytes = space()
        samples = [
            process_info(CHUNKSERVER, host=config.host),
            Sample("disk_size_bytes", total_bytes),
            Sample("disk_free_bytes", free_bytes),
            *meter.samples(),
        ]
        return labelled(samples, server=server_name(ServerId(config.server)))

    await serve_metrics(ports.network, config.metrics, collect)
