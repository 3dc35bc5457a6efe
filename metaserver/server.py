"""The ``tidefs metaserver`` command: runs a metaserver process, and stops cleanly on SIGTERM."""

import os
from functools import partial

import click
import trio

from ..fs.access.serving import check_no_tcp, secured
from ..fs.errors import TideError, first_error
from ..fs.log import set_up
from ..fs.messages.hello import METASERVER
from ..fs.ports.clock import RealClock
from ..fs.ports.disk_real import RealDisk
from ..fs.ports.real import real_ports
from ..fs.process.config import load
from ..fs.process.process import (
    locked,
    raise_file_limit,
    refill_ballast,
    set_up_diagnostics,
    start_flight_recorder,
    stop_at_signal,
    tune_memory,
    write_ready_file,
)
from ..fs.process.retirement import check_not_retired
from ..fs.rpc.handshake import Identity
from .config import MetaserverConfig
from .node import run_node
from .storage.crash_report import reporting_crashes
from .storage.data_directory import format_directory
from .storage.store_lmdb import LmdbStores


@click.command("metaserver")
@click.option(
    "--config",
    "config_path",
    required=True,
    type=click.Path(dir_okay=False),
    help="The TOML configuration file of this metaserver. It must set `cluster` (the cluster id),"
    " `server` (the server id), `data` (the data directory) and `listen` (the addresses).",
)
@click.option(
    "--format",
    "formatting",
    is_flag=True,
    help="Initialise the empty data directory for a new cluster, and exit. The initial Raft group"
    " consists of the metaservers in the configuration key `members`, or of this metaserver alone."
    " A formatted directory is left unchanged.",
)
@click.option(
    "--join",
    is_flag=True,
    help="With --format: initialise the data directory for an existing cluster. Once started, the"
    " metaserver waits until `tidefs cluster add` or `tidefs cluster replace` makes it a member.",
)
def metaserver(config_path: str, formatting: bool, join: bool) -> None:
    """Run one metaserver in the foreground, for a service manager.

    A metaserver stores and replicates the metadata of the file system. It exits on SIGTERM or
    SIGINT. To start a whole cluster on this machine, use `tidefs up`, which also writes the
    configuration files.
    """
    if join and not formatting:
        raise click.UsageError(
            "--join needs --format: it selects how the data directory is formatted"
        )
    try:
        if formatting:
            done = trio.run(_format, config_path, join)
            click.echo("formatted" if done else "already formatted: nothing to do")
        else:
            trio.run(_run_server, config_path)
    except* TideError as group:
        raise first_error(group) from None


async def _format(config_path: str, join: bool) -> bool:
    """Format the configured data directory. Return False if it is already formatted.

    Raises BAD_CONFIG, or FOREIGN_FOLDER if the directory is used for something else.
    """
    config = load(config_path, MetaserverConfig)
    config.check(config_path)
    founders = None if join else config.founders(config_path)
    set_up(config.log_level)
    with locked(config.data, METASERVER):
        identity = Identity(config.cluster, METASERVER, config.server)
        return await format_directory(RealDisk(config.data), identity, config.data, founders)


async def _run_server(config_path: str) -> None:
    """Serve until SIGTERM or SIGINT. Raises TideError if the server cannot run."""
    config = load(config_path, MetaserverConfig)
    config.check(config_path)
    if not config.identity:
        others = [address for member in config.members for address in member.addresses]
        check_no_tcp(config_path, [*config.listen, *others])
    set_up_diagnostics(config.log_level)
    tune_memory()
    raise_file_limit()
    start_flight_recorder(RealClock())
    directory = config.data
    with locked(directory, METASERVER):
        ports = real_ports(directory)
        check_not_retired(ports.disk, directory)
        access = None
        if config.identity:
            trusted = config.access or config.identity
            ports, access = secured(ports, config.identity, trusted, RealDisk(trusted))
        stores = LmdbStores(ports.disk, directory, config.cluster)
        stopping = trio.Event()
        starting = trio.CancelScope()

        def stop() -> None:
            stopping.set()
            starting.cancel()

        async with reporting_crashes(ports.disk, stores.watch), trio.open_nursery() as nursery:
            await nursery.start(stop_at_signal, config.cluster, stopping, stop)
            with starting:
                node = partial(run_node, pid=os.getpid(), stopping=stopping)
                addresses = await nursery.start(node, config, ports, stores, access)
                write_ready_file(config.ready_file, addresses)
                await refill_ballast(stopping)
