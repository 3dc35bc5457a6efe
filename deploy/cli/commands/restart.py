"""``tidefs restart``: restart the servers of this machine while the cluster is in use."""

import click

from ...admin.leader.target import Target
from ...admin.servers import restarting
from ...terminal.exits import Exit, Failure
from .common import as_duration


@click.command()
@click.argument("directory", metavar="DIR")
@click.option(
    "--timeout",
    "timeout_ms",
    default=f"{restarting.TIMEOUT_MS // 60_000}min",
    show_default=True,
    metavar="DURATION",
    callback=as_duration,
    help="Give up if the cluster has not recovered DURATION after the restart of a server.",
)
def restart(directory: str, timeout_ms: int) -> None:
    """Restart the servers of this machine, one at a time.

    DIR is the cluster directory. Use the command after a change of cluster.toml, or after you have
    installed a build with the same protocol version. A leader hands over first. The next server
    stops only when the previous one has caught up, and the cluster has as many replicas as before.

    Mounts stay usable: a call that needs the restarting server waits for it. With several
    machines, run the command on one after the other.
    """
    target = Target(directory)
    if target.cluster is None:
        raise Failure(
            Exit.USAGE,
            "no command restarts a server on another machine: give the cluster directory of this"
            " one",
        )
    click.echo(f"restarted {', '.join(restarting.restart(target, timeout_ms=timeout_ms))}")
