"""``tidefs csi``: run one role of the CSI driver."""

import os
import re
import socket
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType

import click
from click.core import ParameterSource

from ....client.mount.status_file import runtime_directory
from ....client.options import parse_disk_cache_size
from ....client.wholefile.cache_dir import default_directory
from ....fs.errors import TideError
from ....fs.log import LEVELS, set_up
from ....fs.process.quantities import parse_duration
from ...admin.leader.sources import HELP
from ...kubernetes.csi import roster
from ...kubernetes.csi.init_process import supervise
from ...kubernetes.csi.settings import DRIVER_NAME, DriverSettings, Role
from ...local_cluster.cluster_directory import os_failures
from ...machine import probes
from ...terminal.exits import Exit, Failure

NODE_ID_MAX_BYTES = 256
_DRIVER_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9.-]{0,61}[A-Za-z0-9])?")
"""The rule of GetPluginInfoResponse in the CSI specification."""
_ROLES_OF_OPTION = {
    "endpoint": (Role.ALL, Role.CONTROLLER, Role.NODE),
    "node_id": (Role.ALL, Role.NODE),
    "mount_service": (Role.ALL, Role.NODE, Role.MOUNTS),
    "cache_dir": (Role.ALL, Role.NODE, Role.MOUNTS),
    "disk_cache_size": (Role.ALL, Role.NODE, Role.MOUNTS),
    "ready_file": (Role.MOUNTS,),
    "stop_timeout": (Role.MOUNTS,),
}
_PATH = click.Path(path_type=Path, readable=False)


@click.command(
    help="Run the CSI driver, through which Kubernetes creates, snapshots and mounts volumes (see"
    f" docs/reference/csi.md).\n\nSOURCE is {HELP}. The role node needs no SOURCE if"
    " --mount-service is given."
)
@click.argument("source", default="", required=False)
@click.option(
    "--role",
    type=click.Choice([role.value for role in Role]),
    default=Role.ALL.value,
    show_default=True,
    help="controller: manage volumes and snapshots. node: publish volumes on this machine. all:"
    " both. mounts: the mount service, which runs the clients for a node driver in a container.",
)
@click.option(
    "--endpoint",
    metavar="unix:///PATH",
    envvar="CSI_ENDPOINT",
    default="",
    help="The socket on which to serve CSI. Default: $CSI_ENDPOINT.",
)
@click.option(
    "--driver-name",
    metavar="NAME",
    default=DRIVER_NAME,
    show_default=True,
    help="The name of the driver. A driver deletes only volumes that were created under its name.",
)
@click.option("--node-id", metavar="ID", help="The name of this node. Default: the host name.")
@click.option(
    "--mount-service",
    metavar="DIR",
    type=_PATH,
    help="The directory in which the node driver and the mount service meet. Default: the node"
    " driver starts the clients itself.",
)
@click.option(
    "--cache-dir",
    metavar="DIR",
    type=_PATH,
    help="The directory for the file caches of modes afs and coda, and for the disk cache."
    " Default: the state directory, which for root is /var/lib/tidefs/mounts.",
)
@click.option(
    "--disk-cache-size",
    metavar="SIZE",
    help="Give the mounts of this node a shared disk cache of this size, such as 100GiB. Default:"
    " no disk cache.",
)
@click.option(
    "--ready-file",
    metavar="FILE",
    type=_PATH,
    help="A file that the mount service creates when it has taken over all mounts.",
)
@click.option(
    "--stop-timeout",
    metavar="DURATION",
    default="5m",
    show_default=True,
    help="How long a mount service waits for a successor after SIGTERM, and keeps its clients.",
)
@click.option(
    "--log-level",
    type=click.Choice(LEVELS),
    default="info",
    show_default=True,
    help="The least severe messages to write to standard error.",
)
def csi(
    source: str,
    role: str,
    endpoint: str,
    driver_name: str,
    node_id: str | None,
    mount_service: Path | None,
    cache_dir: Path | None,
    disk_cache_size: str | None,
    ready_file: Path | None,
    stop_timeout: str,
    log_level: str,
) -> None:
    """Check the options, and run the role until it is stopped."""
    settings = DriverSettings(
        Role(role),
        source,
        driver_name,
        socket.gethostname() if node_id is None else node_id,
        mount_service and mount_service.absolute(),
        (cache_dir or Path(default_directory())).absolute(),
        ready_file,
        _duration_ms(stop_timeout),
        _disk_cache_bytes(disk_cache_size),
    )
    _check_role(settings)
    _check_values(settings)
    socket_path = None if settings.role is Role.MOUNTS else _socket_path(endpoint)
    if not all(map(_is_installed, ("grpc", "google.protobuf"))):
        raise Failure(
            Exit.MISSING_PREREQUISITE,
            "tidefs csi needs grpcio and protobuf: run `pip install 'tidefs[csi]'`",
        )
    set_up(log_level)
    if socket_path is None:
        raise click.exceptions.Exit(_run_mount_service(settings))
    _driver().run_driver(settings, socket_path)


def _run_mount_service(settings: DriverSettings) -> int:
    assert settings.mount_service is not None
    probes.refuse_mounts(probes.fuse_prerequisites())
    runtime_directory()  # fail now rather than at each mount
    if (ready_file := settings.ready_file) is not None:
        with os_failures(ready_file):
            ready_file.touch()  # fail now rather than after the takeovers
            ready_file.unlink()
    with roster.registered(settings.mount_service) as entry:
        return supervise(lambda: _driver().run_mount_service(settings, entry), entry.stopping.touch)


def _driver() -> ModuleType:
    """Import the modules that need gRPC. A process cannot fork once it has used gRPC."""
    # The fork handlers of gRPC are unnecessary before exec, and log a line for each command.
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    return import_module("...kubernetes.csi.driver", __package__)


def _is_installed(module: str) -> bool:
    try:
        return find_spec(module) is not None
    except ModuleNotFoundError:  # its parent package is missing
        return False


def _check_role(settings: DriverSettings) -> None:
    role = settings.role
    context = click.get_current_context()
    for option, roles in _ROLES_OF_OPTION.items():
        if (
            role not in roles
            and context.get_parameter_source(option) is ParameterSource.COMMANDLINE
        ):
            raise Failure(
                Exit.USAGE, f"the role {role} has no --{option.replace('_', '-')}: omit it"
            )
    if role is Role.MOUNTS and settings.mount_service is None:
        raise Failure(Exit.USAGE, "the role mounts needs --mount-service DIR")
    if role is not Role.MOUNTS and settings.mount_service and settings.disk_cache_bytes:
        raise Failure(
            Exit.USAGE, "the mount service starts the clients: give --disk-cache-size to it"
        )
    if not settings.source and not (role is Role.NODE and settings.mount_service):
        raise Failure(Exit.USAGE, f"the role {role} needs a SOURCE: give {HELP}")


def _check_values(settings: DriverSettings) -> None:
    if not _DRIVER_NAME.fullmatch(settings.driver):
        raise Failure(
            Exit.USAGE,
            f"--driver-name {settings.driver!r} is invalid: give a domain name of at most 63"
            f" characters, such as {DRIVER_NAME}",
        )
    if (
        not settings.node_id.isprintable()
        or not 0 < len(settings.node_id.encode()) <= NODE_ID_MAX_BYTES
    ):
        raise Failure(Exit.USAGE, f"--node-id must be text of 1 to {NODE_ID_MAX_BYTES} bytes")
    if re.search('[,"]', str(settings.caches)):
        raise Failure(
            Exit.USAGE,
            f"{settings.caches} contains a comma or a quotation mark: give another --cache-dir",
        )


def _socket_path(endpoint: str) -> Path:
    """CSI has no authentication, so the driver listens only on a Unix socket."""
    found = re.fullmatch(r"(?:unix:(?://)?)?(/.+)", endpoint)
    if found is None:
        raise Failure(
            Exit.USAGE,
            "give --endpoint or $CSI_ENDPOINT with the absolute path of a socket, such as"
            " unix:///csi/csi.sock",
        )
    return Path(found[1])


def _disk_cache_bytes(text: str | None) -> int | None:
    try:
        return None if text is None else parse_disk_cache_size(text)
    except TideError as error:
        raise Failure(Exit.USAGE, f"--disk-cache-size: {error.detail}") from None


def _duration_ms(text: str) -> int:
    try:
        return parse_duration(text)
    except TideError as error:
        raise Failure(Exit.USAGE, f"--stop-timeout: {error.detail}") from None
