"""``tidefs down``: stop a cluster on this machine."""

from pathlib import Path

import click

from ...local_cluster.cluster import open_cluster
from ...local_cluster.cluster_directory import locked
from ...local_cluster.mount_refs import clear_keep_running, live_refs
from ...local_cluster.supervisor import supervisor_of
from ...terminal.console import echo, shell_word
from ...terminal.exits import Exit, Failure


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path, readable=False))
@click.option(
    "--force",
    is_flag=True,
    help="Stop the cluster even if it is mounted: programs that use its files then block until"
    " `tidefs up`. Also kill servers that do not stop within 60 s.",
)
def down(directory: Path, force: bool) -> None:
    """Stop the servers of a cluster on this machine.

    DIR is the cluster directory. All data is preserved.
    """
    cluster = open_cluster(directory)
    with locked(cluster.directory, echo, any_user=True):
        mounts = [ref.mount_point for ref in live_refs(cluster.directory)]
        if mounts and not force:
            raise Failure(
                Exit.BUSY,
                f"{cluster.directory} is mounted on {', '.join(mounts)}; unmount it first (`tidefs"
                f" umount {mounts[0]}`), or use --force: programs then wait until `tidefs up`",
            )
        stopped = cluster.stop(echo, kill=force)
        clear_keep_running(cluster.directory)
    click.echo(f"stopped {', '.join(stopped)}" if stopped else "nothing was running")
    if supervisor := supervisor_of(cluster.directory):
        click.echo(
            f"the supervisor (pid {supervisor.pid}) is idle until `tidefs up"
            f" {shell_word(cluster.directory)}`;"
            " SIGTERM or `systemctl stop` ends it"
        )
