"""Builds the clients and the driver of a successor from the record, and commits."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import trio

from ....fs.errors import TideError
from ....fs.limits import TAKEOVER_COMMIT_MS
from ...fuse import takeover as driver_takeover
from ...fuse.kernel_driver import KernelDriver
from ...fuse.logged_device import AccessSink
from ...modes import mode_named
from ...takeover_record import InotifyRecord
from ...wholefile.takeover import sessions_of
from ..clients import Clients
from ..request import TakenOver
from . import clients as clients_takeover
from .successor import Successor

log = logging.getLogger(__name__)


class Inherited(NamedTuple):
    """A mount that this process has taken over, and whose driver does not serve yet."""

    driver: KernelDriver
    serve_forever: Callable[[], Awaitable[None]]
    pid_namespace: int
    inotify: InotifyRecord
    announce: Callable[[str], Awaitable[None]]
    """Reports the takeover, with a warning or an empty text."""


async def adopt(
    successor: Successor,
    clients: Clients,
    access_log: AccessSink | None,
    on_commit: Callable[[], None],
) -> Inherited:
    """Take over the mount, and fill ``clients``. After an error before ``on_commit``, the
    predecessor serves the mount."""
    request, offer, ports = successor.request, successor.offer, clients.ports_in("/")
    await successor.check_servers(ports, clients.identity)
    record = await successor.receive()
    clients.counters.sessions.extend(record.sessions)
    inherited = {}
    for one in record.clients:
        directory = successor.cache_directory(one.mode)
        if directory is not None:
            clients.cache_locks[one.mode] = directory.lock
        inherited[one.mode] = await clients_takeover.inherit(
            ports if directory is None else clients.ports_in(directory.path),
            clients,
            request.options._replace(mode=mode_named(one.mode)),
            one,
        )
    clients.all += (one.client for one in inherited.values())
    own, *others = clients.all
    if own.disconnection is not None:
        own.disconnection.local.tree.mount(request.root)
    file_system, target = clients.target(offer.snapshot, access_log)
    driver = KernelDriver(successor.device, file_system, target, skips_opens=offer.skips_opens)
    clients.use_caches(driver.caches)
    containers = inherited[request.options.mode.name].containers
    by_name = {other.vfs.core.mode.name: other.vfs for other in others}
    driver_takeover.inherit(
        driver,
        record.driver,
        by_name,
        {} if containers is None else containers.by_path(),
        sessions_of(own.vfs.core),
    )
    for name, vfs in by_name.items():
        vfs.kernel = driver.modes.by_name[name].caches

    successor.commit()
    on_commit()
    for client in inherited.values():
        await client.take_directory()
        clients.report_conflicts(client.client)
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

    paused_ns = record.paused_ns
    # The closures outlive the takeover, and need only a small part of the record.
    record.clients.clear()
    record.driver.modes.clear()
    serve_forever = partial(driver.serve_forever, start)
    return Inherited(driver, serve_forever, offer.pid_namespace, record.inotify, announce)
