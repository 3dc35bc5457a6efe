"""One chunkserver on given ports: opens the data folder, composes the parts, listens."""

import logging
from collections.abc import Callable

import trio

from ..fs.access.guard import Guard
from ..fs.errors import TideError, first_error
from ..fs.messages.hello import CHUNKSERVER
from ..fs.messages.places import ServerPlace
from ..fs.ports import Ports
from ..fs.ports.network import Listener
from ..fs.rpc.handshake import Identity
from ..fs.rpc.peer import Handler, Peer, serve
from .capabilities import CapabilityCheck
from .config import ChunkserverConfig
from .leader_fence import TermFence, load_term_fence
from .monitor import export_metrics
from .registration import Reporter
from .replication.peers import PeerPool
from .requests import Service
from .storage.format import open_folder
from .storage.scrub import scrub
from .storage.store import OPEN_FILES_MAX, RunBlocking, Settings, Store, run_inline
from .write_floor import WriteFloor, load_write_floor

log = logging.getLogger(__name__)


async def run_node(
    config: ChunkserverConfig,
    ports: Ports,
    *,
    pid: int = 0,
    files_max: int = OPEN_FILES_MAX,
    run_blocking: RunBlocking = run_inline,
    stopping: trio.Event | None = None,
    task_status: trio.TaskStatus[list[str]] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve until ``stopping`` is set, then write everything to stable storage.

    Cancellation has the effect of a kill. ``task_status`` is started with the addresses as soon as
    the server listens. TideError: FOREIGN_FOLDER or CORRUPT for the data folder, INVALID for an
    address that cannot be listened on, DEVICE_ERROR when the journal cannot be synced.
    """
    identity = Identity(config.cluster, CHUNKSERVER, config.server)
    settings = Settings(config.server, config.capacity, config.journal_segment, files_max)
    await open_folder(ports.disk, identity, settings, config.data)
    until = trio.Event() if stopping is None else stopping
    fence = await load_term_fence(ports.disk)
    floor = await load_write_floor(ports.disk)
    capabilities = CapabilityCheck() if config.identity else None
    reporter = Reporter(
        ports, identity, config.metaservers, pid, floor, capabilities, labels=config.labels
    )
    store = Store(ports.disk, ports.clock, settings, reporter.block_damaged, run_blocking)
    try:
        async with trio.open_nursery() as keeper:
            await keeper.start(store.run)
            await _serve(
                *(config, ports, capabilities, identity, store, fence, floor, reporter),
                until,
                task_status,
            )
            store.stop()
    except* TideError as group:
        raise first_error(group) from None
    log.info("everything is on stable storage")


async def _serve(
    config: ChunkserverConfig,
    ports: Ports,
    capabilities: CapabilityCheck | None,
    identity: Identity,
    store: Store,
    fence: TermFence,
    floor: WriteFloor,
    reporter: Reporter,
    stopping: trio.Event,
    task_status: trio.TaskStatus[list[str]],
) -> None:
    listeners: list[Listener] = []
    try:
        for address in config.listen:
            listeners.append(await ports.network.listen(address))
        addresses = [listener.address for listener in listeners]
        place = ServerPlace(config.server, config.host, addresses)
        async with trio.open_nursery() as tasks:
            peers = PeerPool(ports, identity, config.host, tasks)
            service = Service(
                config.server,
                config.data,
                store,
                fence,
                floor,
                peers,
                tasks,
                reporter.chunk_changed,
                capabilities,
            )
            handler: Handler = service.handle
            opened: Callable[[Peer], None] | None = None
            if capabilities is not None:
                guard = Guard(config.cluster, ports.clock, capabilities.access)
                handler = guard.handling(capabilities.handling(service.handle))
                opened = guard.opening()
                tasks.start_soon(guard.run)
            for listener in listeners:
                tasks.start_soon(serve, ports, listener, identity, handler, tasks, opened)
            tasks.start_soon(reporter.run, place, store, fence, service.handle)
            if config.scrub:
                tasks.start_soon(scrub, store, config.scrub)
            if config.metrics:
                tasks.start_soon(export_metrics, config, ports, service, store.space)
            log.info("listening on %s", ", ".join(addresses))
            task_status.started(addresses)
            await stopping.wait()
            tasks.cancel_scope.cancel()
    finally:
        for listener in listeners:
            listener.close()
