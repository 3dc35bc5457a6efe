"""Composes the services of each role, and runs them."""

import logging
import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from .... import __version__
from ...admin.access.joining import split_token
from ...admin.leader.target import Target
from ...admin.library_errors import command_errors
from ...api.admin.blocking import connect
from . import roster, rpc, spec
from .catalog import Catalog
from .controller import Controller
from .init_process import STOP_SIGNALS
from .mount_service import MountService
from .names import Names
from .node import Forwarder, NodeDescription, NodeMounts
from .publishing import Publisher
from .settings import DriverSettings, Role
from .targets import Probes, Targets

log = logging.getLogger(__name__)

SIGNAL_POLL_S = 0.5
"""A signal that a thread of gRPC receives does not interrupt a wait of the main thread."""


class Identity:
    """The Identity service of CSI (see ``rpc.py``). All roles give the same answers."""

    def __init__(self, driver: str) -> None:
        self._driver = driver

    def get_plugin_info(
        self, request: spec.GetPluginInfoRequest, wait_s: float
    ) -> spec.GetPluginInfoResponse:
        return spec.GetPluginInfoResponse(name=self._driver, vendor_version=__version__)

    def get_plugin_capabilities(
        self, request: spec.GetPluginCapabilitiesRequest, wait_s: float
    ) -> spec.GetPluginCapabilitiesResponse:
        return spec.GetPluginCapabilitiesResponse(
            capabilities=[
                {"service": {"type": "CONTROLLER_SERVICE"}},
                {"volume_expansion": {"type": "ONLINE"}},
            ]
        )

    def probe(self, request: spec.ProbeRequest, wait_s: float) -> spec.ProbeResponse:
        """The cluster is not asked, because a restart of the driver would not end an outage."""
        return spec.ProbeResponse(ready={"value": True})


def run_driver(settings: DriverSettings, endpoint: Path) -> None:
    """Serve the calls of Kubernetes until SIGTERM or SIGINT."""
    stopped = threading.Event()
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: stopped.set())
    with serving(settings, endpoint):
        log.info("%s (role %s) listens on %s", settings.driver, settings.role, endpoint)
        while not stopped.wait(SIGNAL_POLL_S):
            pass


@contextmanager
def serving(settings: DriverSettings, endpoint: Path) -> Iterator[None]:
    """Serve the calls of Kubernetes during the block."""
    services: list[object] = [Identity(settings.driver)]
    with ExitStack() as stack:
        catalog = stack.enter_context(_connected(settings)) if settings.source else None
        if catalog is not None and settings.role is not Role.NODE:
            services.append(Controller(catalog))
        if settings.role is not Role.CONTROLLER:
            services.append(NodeDescription(settings.node_id))
            if settings.mount_service is not None:
                services.append(Forwarder(settings.mount_service))
            elif catalog is not None:
                probes = Probes()
                services.append(NodeMounts(_publisher(settings, catalog, probes), probes))
        stack.enter_context(rpc.serving(endpoint, *services))
        yield


def run_mount_service(settings: DriverSettings, entry: roster.ServiceFiles) -> None:
    """Run the worker of a mount service."""
    with _connected(settings) as catalog:
        probes = Probes()
        publisher = _publisher(settings, catalog, probes)
        node = NodeMounts(publisher, probes)
        with rpc.serving(entry.socket, node):
            log.info("the mount service of %s listens on %s", settings.driver, entry.socket)
            service = MountService(entry, node, publisher, probes)
            service.run(settings.ready_file, settings.stop_timeout_ms)


@contextmanager
def _connected(settings: DriverSettings) -> Iterator[Catalog]:
    with command_errors():
        admin = connect(settings.source)
    with admin:
        yield Catalog(admin, Names(settings.driver))


def _publisher(settings: DriverSettings, catalog: Catalog, probes: Probes) -> Publisher:
    source = Target(split_token(settings.source)[1]).source  # `connect` has redeemed the token
    targets = Targets(settings.driver, settings.caches)
    return Publisher(source, catalog, targets, probes, settings.disk_cache_options)
