"""The chunkserver process: the ``tidefs chunkserver`` command, and clean shutdown on SIGTERM."""

import os
import resource
from functools import partial

import click
import trio
from msgspec.structs import replace

from ..fs import local_paths
from ..fs.access.serving import check_no_tcp, secured
from ..fs.errors import TideError, first_error
from ..fs.messages.hello import CHUNKSERVER
from ..fs.ports.directories_real import RealDirectories
from ..fs.ports.disk_real import RealDisk
from ..fs.ports.randomness import RealRandomness
from ..fs.ports.real import real_ports
from ..fs.process.config import load
from ..fs.process.process import (
    locked,
    raise_file_limit,
    refill_ballast,
    set_up_diagnostics,
    stop_at_signal,
    tune_memory,
    write_ready_file,
)
from ..fs.process.retirement import check_not_retired
from ..fs.rpc.handshake import Identity
from .config import ChunkserverConfig
from .disks.formatting import format_data
from .disks.repair import repair_data
from .node import run_node


@click.command("chunkserver")
@click.option(
    "--config",
    "config_path",
    required=True,
    type=click.Path(dir_okay=False),
    help="The TOML configuration file of this chunkserver. It must set `cluster` (the cluster id),"
    " `server` (the server id), `data` (the data directory), `listen` (the addresses) and"
    " `metaservers` (the addresses of the metaservers).",
)
@click.option(
    "--format",
    "is_format",
    is_flag=True,
    help="Initialise the empty data directory after its disk was replaced, and exit.",
)
@click.option(
    "--repair",
    "is_repair",
    is_flag=True,
    help="Replace the lost identity file or journal of a disk, as `tidefs up --repair` does, and"
    " exit.",
)
def chunkserver(config_path: str, is_format: bool, is_repair: bool) -> None:
    """Run one chunkserver in the foreground, for a service manager.

    On SIGTERM or SIGINT, the chunkserver writes everything to stable storage and exits. To start a
    whole cluster on this machine, use `tidefs up`, which also writes the configuration files.
    """
    if is_format and is_repair:
        raise click.UsageError("--format and --repair exclude each other")
    trio.run(_format if is_format else _repair if is_repair else _run_server, config_path)


async def _repair(config_path: str) -> None:
    config = load(config_path, ChunkserverConfig)
    config.check(config_path)
    identity = Identity(config.cluster, CHUNKSERVER, config.server)
    table_file = _with_table_file(config, config_path).disk_table
    click.echo("\n".join(await repair_data(RealDisk, identity, config.data, table_file)))


async def _format(config_path: str) -> None:
    config = load(config_path, ChunkserverConfig)
    config.check(config_path)
    identity = Identity(config.cluster, CHUNKSERVER, config.server)
    table_file = _with_table_file(config, config_path).disk_table
    had_disk = local_paths.exists(table_file)
    await format_data(RealDisk, RealRandomness(), identity, config.data, table_file, had_disk)


async def _run_server(config_path: str) -> None:
    """Serve until SIGTERM or SIGINT. Raises TideError if the server cannot run."""
    config = load(config_path, ChunkserverConfig)
    config.check(config_path)
    if not config.identity:
        check_no_tcp(config_path, [*config.listen, *config.metaservers])
    set_up_diagnostics(config.log_level)
    tune_memory()
    raise_file_limit()
    config = _with_table_file(config, config_path)
    ports = real_ports(config.data)
    check_not_retired(ports.disk, config.data)
    if config.identity:
        trusted = config.access or config.identity
        ports, _ = secured(ports, config.identity, trusted, RealDisk(trusted))
    stopping = trio.Event()
    node = partial(
        run_node,
        pid=os.getpid(),
        # Half of the file descriptors are left for connections.
        files_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2,
        run_blocking=trio.to_thread.run_sync,
        directories=RealDirectories(partial(locked, role=CHUNKSERVER)),
        stopping=stopping,
    )
    try:
        async with trio.open_nursery() as nursery:
            await nursery.start(stop_at_signal, config.cluster, stopping, stopping.set)
            addresses = await nursery.start(node, config, ports)
            write_ready_file(config.ready_file, addresses)
            await refill_ballast(stopping)
    except* TideError as group:
        raise first_error(group) from None


def _with_table_file(config: ChunkserverConfig, config_path: str) -> ChunkserverConfig:
    table_file = config.disk_table or f"{config_path.removesuffix('.toml')}.disks"
    return replace(config, disk_table=os.path.abspath(table_file))
