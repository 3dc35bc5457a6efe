"""Builds the clients and the driver of a successor from the record, and commits."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

import trio

from ....fs.errors import TideError
from ....fs.limits import TAKEOVER_COMMIT_MS
from ....fs.ports import Ports
from ...client import Identity
from ...fuse import takeover as driver_takeover
from ...fuse.choice import kernel_driver_on
from ...fuse.logged_device import AccessSink
from ...modes import mode_named
from ...servers.counters import Counters
from ...wholefile.takeover import sessions_of
from ..clients import Clients, OpenClient
from ..request import TakenOver
from ..serving import Inherited, target_of, use_caches
from . import clients as clients_takeover
from .successor import Successor

log = logging.getLogger(__name__)


class Surroundings(NamedTuple):
    """What all clients of the process share. ``ports_in`` gives the ports for a cache directory.
    ``opener`` opens a client for one more mode."""

    ports_in: Callable[[str], Ports]
    identity: Identity
    nursery: trio.Nursery
    counters: Counters
    access_log: AccessSink | None
    opener: OpenClient
    cache_locks: dict[str, int]


async def adopt(
    successor: Successor, around: Surroundings, on_commit: Callable[[], None]
) -> tuple[Clients, Inherited]:
    """Take over the mount. After an error before ``on_commit``, the predecessor serves it."""
    request, offer, ports = successor.request, successor.offer, around.ports_in("/")
    await successor.check_servers(ports, around.identity)
    record = await successor.receive()
    around.counters.sessions.extend(record.sessions)
    inherited = {}
    for one in record.clients:
        directory = successor.cache_directory(one.mode)
        if directory is not None:
            around.cache_locks[one.mode] = directory.lock
        inherited[one.mode] = await clients_takeover.inherit(
            ports if directory is None else around.ports_in(directory.path),
            around.identity,
            request.options._replace(mode=mode_named(one.mode)),
            *(around.nursery, around.counters, one),
        )
    own, *others = (one.client for one in inherited.values())
    is_hard = request.options.timeout_ms is None
    clients = Clients(own, around.opener, around.cache_locks, is_hard=is_hard, others=others)
    if own.disconnection is not None:
        own.disconnection.local.tree.mount(request.root)
    file_system, target = target_of(request, clients, offer.snapshot, around.access_log)
    driver = kernel_driver_on(successor.device, file_system, target, skips_opens=offer.skips_opens)
    use_caches(clients, request.options, driver.caches)
    containers = inherited[request.options.mode.name].containers
    by_name = {other.vfs.core.mode.name: other.vfs for other in others}
    modes = driver_takeover.inherit(
        driver,
        record.driver,
        by_name,
        {} if containers is None else containers.by_path(),
        sessions_of(own.vfs.core),
    )
    for name, vfs in by_name.items():
        vfs.kernel = modes[name].caches

    successor.commit()
    on_commit()
    for client in inherited.values():
        await client.take_directory()
    is_serving = trio.Event()

    def start() -> None:
        for client in inherited.values():
            client.start()
        driver_takeover.resume_requests(driver, record.driver)
        is_serving.set()

    async def announce(warning: str) -> None:
        await is_serving.wait()
        for client in clients.all:
            if not clients_takeover.is_offline(client):
                with suppress(TideError):  # calls wait for the servers, as on any mount
                    await client.meta.wait_linked(TAKEOVER_COMMIT_MS)
        pause_ms = max(ports.clock.wall_ns() - paused_ns, 0) // 10**6
        log.info("took over %s from process %d in %d ms", request.point, offer.pid, pause_ms)
        await successor.wait_predecessor_gone()
        successor.takeover.report(TakenOver(offer.pid, pause_ms, request.options, warning))

    driver.on_serving, paused_ns = start, record.paused_ns
    # The closures outlive the takeover, and need only a small part of the record.
    record.clients.clear()
    record.driver.modes.clear()
    return clients, Inherited(
        driver, successor.mount, offer.snapshot, offer.pid_namespace, record.inotify, announce
    )
