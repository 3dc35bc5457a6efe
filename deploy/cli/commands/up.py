"""``tidefs up``: create a cluster on this machine, or start its stopped servers."""

from contextlib import suppress
from pathlib import Path

import click

from ....fs.addresses import plain_host
from ....fs.errors import Code, TideError
from ....fs.ids import ServerId, server_name
from ....fs.limits import REPLICAS_DEFAULT, REPLICAS_MAX
from ....fs.messages.disks import ChangeDisk, DiskAction
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ...admin.access.invitations import invite_machines
from ...admin.leader.group_view import GroupView
from ...admin.leader.leader_client import call_leader
from ...admin.leader.rpc_client import RpcClient, run_with_client
from ...admin.leader.sources import parse_directory
from ...admin.leader.target import Target, connection_settings_of, observer_of
from ...admin.reports.overview import summary
from ...admin.servers.boot_service import check_service_possible, start_service
from ...admin.servers.chunkserver_commands import wait_detected
from ...admin.servers.supervision import supervise, waiting_for
from ...local_cluster.access import check_own_address
from ...local_cluster.cluster import Cluster, Started, make_directory, open_or_create
from ...local_cluster.cluster_directory import is_cluster, locked
from ...local_cluster.cluster_file import Shape, check_shape
from ...local_cluster.data_directories import is_fenced
from ...local_cluster.mount_refs import keep_running, keeps_running
from ...local_cluster.supervisor import sole_supervisor
from ...terminal.console import echo, shell_word
from ...terminal.exits import Exit, Failure
from .common import print_lines, service_option

CHUNKSERVERS_DEFAULT = 3
QUIET_WAIT_MS = 2_000


@click.command()
@click.argument("directory", metavar="DIR")
@click.option(
    "--metaservers",
    type=int,
    metavar="N",
    help="The number of metaservers. Must be odd: 3 tolerate one failure, 5 tolerate two. Default:"
    " 1, and 3 once the cluster has three machines.",
)
@click.option(
    "--chunkservers",
    type=int,
    metavar="N",
    help=f"The number of chunkservers, which store the data (default: {CHUNKSERVERS_DEFAULT};"
    " with --address: 1).",
)
@click.option(
    "--replicas",
    type=int,
    metavar="N",
    help="The number of replicas of each chunk (default: one on each chunkserver, and more"
    f" as machines join, up to {REPLICAS_DEFAULT}).",
)
@click.option(
    "--address",
    metavar="HOST",
    default="",
    help="The host name or IP address at which other machines reach this one. The command then"
    " prints the `tidefs join` line for them. Default: only this machine reaches the cluster.",
)
@service_option
@click.option(
    "--foreground",
    is_flag=True,
    help="Supervise the servers of this machine: restart them when they crash, and stop them at"
    " SIGTERM. This is what the service of --service runs.",
)
@click.option(
    "--no-create", is_flag=True, help="Fail if DIR contains no cluster, instead of creating one."
)
@click.option(
    "--format",
    "replaced",
    multiple=True,
    metavar="NAME",
    help="Initialise the empty data directory of the chunkserver NAME, whose only disk was"
    " replaced. The old disk stays listed as failed if it may have the last replica of a chunk.",
)
@click.option(
    "--repair",
    "damaged",
    multiple=True,
    metavar="NAME",
    help="Replace the lost identity file or journal of a disk of the stopped chunkserver NAME, and"
    " retain its replicas. If the journal is lost and the server had not stopped cleanly, a file"
    " without another replica can lack its latest writes, even synced ones.",
)
@click.pass_context
def up(
    context: click.Context,
    directory: str,
    metaservers: int | None,
    chunkservers: int | None,
    replicas: int | None,
    address: str,
    service: bool,
    foreground: bool,
    no_create: bool,
    replaced: tuple[str, ...],
    damaged: tuple[str, ...],
) -> None:
    """Create or start a cluster on this machine.

    DIR is the cluster directory, which holds all configuration and data. If DIR is empty or does
    not exist, a new cluster is created. Otherwise its stopped servers are started, and any options
    must match the existing cluster. The cluster runs until `tidefs down DIR`. Use DIR as the SOURCE
    of `tidefs mount`, `tidefs status` and other commands.
    """
    path = parse_directory(directory)
    address = plain_host(address)
    if (no_create or replaced or damaged) and not is_cluster(path):
        raise Failure(Exit.FOREIGN, f"there is no cluster in {path}: is its disk mounted?")
    wanted = (metaservers, chunkservers, replicas)
    if not is_cluster(path):
        check_shape(_shape(*wanted, address))
        if address:
            check_own_address(address)
    if service:
        _check_service(path, foreground=foreground)
    path = make_directory(path)
    with locked(path, echo):
        cluster, made = open_or_create(path, _shape(*wanted, address), address)
        if not made:
            _check_same(cluster, *wanted)
        if address:
            _check_same_address(cluster, address)
        cluster.check_release()
        lock = context.with_resource(sole_supervisor(path)) if foreground else None
        cluster.repair(damaged, echo)
        former = cluster.format_replaced(replaced, echo)
        if not keeps_running(path):  # a full disk must not prevent a restart
            keep_running(path)
        if not foreground:
            cluster.check_address()  # even if all servers are running
        started = Started([], {}) if foreground or service else cluster.start(echo)
    if service:
        started = start_service(cluster)
    if lock is not None:
        supervise(cluster, lock)
        return
    # The summary may fail, for lack of a leader or a reader, and `--format` cannot be repeated.
    removed = [_remove_disk(cluster, name, disk) for name in former for disk in former[name]]
    _print_summary(cluster, started)
    if address:
        print_lines(invite_machines(Target(str(cluster.directory))))
    context.exit(Exit.OK if all(removed) and not started.failures else Exit.PARTIAL)


def _check_service(path: Path, *, foreground: bool) -> None:
    if foreground:
        raise click.UsageError("give either --service or --foreground")
    check_service_possible(path)


def _remove_disk(cluster: Cluster, name: str, path: str) -> bool:
    """Remove a replaced disk, unless the cluster may need it. Return whether it was removed."""
    target = Target(str(cluster.directory))
    (server,) = (member.server for member in cluster.file.members if member.name == name)
    try:
        wait_detected(target, [server], up=True)
        call_leader(target, ChangeDisk(server, DiskAction.REMOVE, path))
    except TideError as error:
        arguments = f"{cluster.directory} {name}"
        echo(
            f"tidefs: the old disk of {name} stays listed: {error.detail}. Mount it at a new PATH,"
            f" and run `tidefs disk add {arguments} PATH`; or abandon it with `tidefs disk remove"
            f" {arguments} {path}`"
        )
        return False
    return True


def _shape(
    metaservers: int | None, chunkservers: int | None, replicas: int | None, address: str
) -> Shape:
    """Return the requested numbers of servers and replicas, with defaults filled in."""
    if chunkservers is None:  # other machines will bring their own
        chunkservers = max(1, min(replicas or 1, REPLICAS_MAX)) if address else CHUNKSERVERS_DEFAULT
    return Shape(
        metaservers=1 if metaservers is None else metaservers,
        chunkservers=chunkservers,
        replicas=max(1, min(REPLICAS_DEFAULT, chunkservers)) if replicas is None else replicas,
        tcp=True,
        raises_replicas=replicas is None,
        stays_single=metaservers == 1,
    )


def _check_same_address(cluster: Cluster, address: str) -> None:
    path = cluster.directory
    if cluster.file.address not in ("", address):
        raise Failure(
            Exit.USAGE,
            f"the servers in {path} have the address {cluster.file.address}: `tidefs cluster"
            f" readdress {path} {address}` changes that",
        )
    if address != cluster.file.address:
        raise Failure(
            Exit.USAGE,
            f"the cluster in {path} was created without this address: `tidefs access enable"
            f" {path} --address {address}` changes that",
        )


def _check_same(
    cluster: Cluster, metaservers: int | None, chunkservers: int | None, replicas: int | None
) -> None:
    """Failure(USAGE) if the existing cluster has other numbers of servers or replicas than
    requested."""
    found = {
        "--metaservers": (metaservers, cluster.file.group_size()),
        "--chunkservers": (chunkservers, len(cluster.file.of(CHUNKSERVER))),
        "--replicas": (replicas, cluster.file.replicas),
    }
    remedies = {
        "--metaservers": f"`tidefs cluster add|remove {cluster.directory}` changes that while the"
        " cluster runs",
        "--chunkservers": f"`tidefs chunkserver add|remove {cluster.directory}` changes that while"
        " the cluster runs",
        "--replicas": "omit the option;"
        f" `tidefs cluster set {shell_word(cluster.directory)} --replicas N`"
        " changes the count",
    }
    for option, (wanted, actual) in found.items():
        if wanted is not None and wanted != actual:
            raise Failure(
                Exit.USAGE,
                f"{option} {wanted}: the cluster in {cluster.directory} was created with {actual};"
                f" {remedies[option]}",
            )


def _print_summary(cluster: Cluster, started: Started) -> None:
    metaservers = cluster.file.of(METASERVER)
    click.echo(f"{cluster.directory}: {summary(cluster)}")
    names = started.names
    nothing = "nothing was started" if started.failures else "everything was running already"
    click.echo(f"started {', '.join(names)}" if names else nothing)
    for failure in started.failures.values():
        echo(f"tidefs: {failure.message}")
    leader = _leader(cluster)
    if len(metaservers) > 1:
        click.echo(leader)
    for member in metaservers:
        if member.joining:
            echo(cluster.joining_message(member))
    click.echo(f"mount it:  tidefs mount {shell_word(cluster.directory)} MOUNTPOINT")
    if cluster.file.address:
        click.echo(f"share it:  tidefs access add {shell_word(cluster.directory)} NAME --user USER")
    click.echo(f"stop it:   tidefs down {shell_word(cluster.directory)}")


def _leader(cluster: Cluster) -> str:
    """Wait for a leader, which makes the file system usable, and return a line that names it."""
    leader = run_with_client(
        connection_settings_of(cluster), lambda client: _wait_leader(cluster, client)
    ).leader
    assert leader is not None, "wait_leader returns when there is one"
    assert leader.status is not None
    names = {member.server: member.name for member in cluster.file.of(METASERVER)}
    name = names.get(leader.server) or server_name(ServerId(leader.server))
    return f"{name} leads (term {leader.status.term})"


async def _wait_leader(cluster: Cluster, client: RpcClient) -> GroupView:
    """Wait for a leader, and report the cause of a delay. Raises TideError if none is elected in
    time."""
    observer = observer_of(cluster, client)
    with suppress(TideError):
        return await observer.wait_leader(QUIET_WAIT_MS)
    _check_not_fenced(cluster)
    view = await observer.observe()
    if view.leader is None:
        echo(f"{waiting_for(view)} ...")
    try:
        return await observer.wait_leader()
    except TideError as error:
        _check_not_fenced(cluster)
        if view.refuses():
            raise
        raise TideError(
            error.code,
            f"{error.detail}. The servers of this machine keep running, and the cluster works as"
            " soon as a majority of its metaservers runs: use `tidefs up` on the other machines",
        ) from None


def _check_not_fenced(cluster: Cluster) -> None:
    """Fail if a local metaserver is fenced. A member of a replaced group detects this only after it
    starts."""
    for member in cluster.file.of(METASERVER):
        if is_fenced(cluster.member_directory(member)):
            raise TideError(Code.FOREIGN_FOLDER, cluster.fenced_message(member))
