"""``tidefs cluster set``: change the cluster's replica count."""

import click

from ...fs.limits import REPLICAS_MAX
from ...fs.messages.replica_count import ReplicaCountSet, SetReplicaCount
from ..admin.leader.target import Target
from ..admin.servers.chunkserver_view import call_leader
from ..console import confirm, count, echo


@click.command("set", short_help="Set the cluster's replica count: set SOURCE --replicas 3")
@click.argument("source", metavar="SOURCE")
@click.option(
    "--replicas",
    "--copies",
    "replicas",
    type=click.IntRange(1, REPLICAS_MAX),
    required=True,
    metavar="N",
    help="The number of replicas of each chunk.",
)
@click.option(
    "--yes", is_flag=True, help="Do not ask for confirmation when the replica count is lowered."
)
def set_(source: str, replicas: int, yes: bool) -> None:
    """Set the default replica count of the cluster.

    SOURCE is the cluster directory, or metaserver addresses (host:port, comma-separated).

    The count applies to all new and existing volumes that have no count of their own. Replicas of
    existing data are added or deleted in the background.
    """
    target = Target(source)
    plan = call_leader(target, SetReplicaCount(replicas, check_only=True))
    for warning in plan.warnings:
        echo(f"warning: {warning}")
    if replicas < plan.before:
        _confirm_lowering(plan, replicas, yes=yes)
    call_leader(target, SetReplicaCount(replicas))
    if replicas == plan.before:
        click.echo(f"the replica count stays {replicas}")
        return
    click.echo(
        f"the replica count is {replicas} (it was {plan.before}), for new volumes and"
        f" {count(plan.volumes, 'existing volume')}"
    )
    work = "created" if replicas > plan.before else "deleted"
    click.echo(f"replicas are {work} in the background: see `tidefs status {target.name}`")


def _confirm_lowering(plan: ReplicaCountSet, replicas: int, *, yes: bool) -> None:
    loss = (
        f"warning: lowering the count from {plan.before} to {replicas} deletes replicas in"
        f" {count(plan.volumes, 'volume')}; the failure of {count(replicas, 'disk')} can then lose"
        " data"
    )
    confirm([loss], yes=yes, question="Lower the replica count?")
