"""The metrics of the cluster and its metaservers in the text format of Prometheus, version 0.0.4.

Their meaning is described in docs/reference/metrics.md.
"""

import json
from typing import NamedTuple

import trio

from ....fs.codec import decode
from ....fs.errors import TideError
from ....fs.ids import ServerId, server_name
from ....fs.messages.monitoring import GetSamples, Sample
from ....fs.messages.raft import GetMetrics
from ....fs.metrics.catalog import PREFIX, help_of, labelled, type_of
from ..leader.group_view import ACCESS_REFUSALS, GroupObserver
from ..leader.rpc_client import RpcClient
from ..leader.target import Target


class MemberMetrics(NamedTuple):
    """The replies of one member. ``values`` is None when it did not answer. ``warning``: why it has
    values but no ``samples``."""

    server: int
    name: str
    values: list[tuple[str, float]] | None
    samples: list[Sample]
    warning: str = ""


async def collect(target: Target, observer: GroupObserver) -> list[MemberMetrics]:
    """Query all known members in parallel. Raises the refusal if the access or the release of
    this machine does not allow the query: a member that refuses is not down."""
    view = await observer.observe()
    if (refusal := view.denial() or view.other_release()) is not None:
        raise refusal
    members = [member for member in view.members if member.server]
    found: dict[int, MemberMetrics] = {}
    refusals: list[TideError] = []

    async def query(server: int, addresses: list[str]) -> None:
        try:
            found[server] = await _query(target, observer.client, server, addresses)
        except TideError as error:
            found[server] = MemberMetrics(server, target.names().get(server, ""), None, [])
            if error.code in ACCESS_REFUSALS:
                refusals.append(error)

    async with trio.open_nursery() as nursery:
        for member in members:
            nursery.start_soon(query, member.server, member.addresses)
    if refusals and all(member.values is None for member in found.values()):
        raise refusals[0]
    return [found[member.server] for member in members]


async def _query(
    target: Target, client: RpcClient, server: int, addresses: list[str]
) -> MemberMetrics:
    name = target.names().get(server, "")
    values = (await client.call(addresses, GetMetrics())).values
    try:
        _, payload = await client.exchange(addresses, GetSamples())
        return MemberMetrics(server, name, values, decode(list[Sample], payload))
    except TideError as error:
        warning = f"{target.name_of(server)} reports no storage or latency metrics: {error}"
        return MemberMetrics(server, name, values, [], warning)


def prometheus_text(members: list[MemberMetrics]) -> str:
    """Format all metrics, grouped by name."""
    from ....fs.metrics.exposition import exposition  # noqa: PLC0415 (see that module)

    samples: list[Sample] = []
    of_cluster: list[Sample] = []
    # If the leader changes meanwhile, two members report the cluster: the later term counts.
    for member in sorted(members, key=lambda member: dict(member.values or []).get("raft_term", 0)):
        own = [sample for sample in member.samples if "server" in sample.labels]
        samples += labelled(own, name=member.name) if member.name else own
        of_cluster = [
            sample for sample in member.samples if "server" not in sample.labels
        ] or of_cluster
    return _text_of_values(members) + b"".join(exposition(of_cluster + samples)).decode()


def _text_of_values(members: list[MemberMetrics]) -> str:
    """Format the plain values in their released form, on which scripts may rely.
    ``prometheus_client`` would reorder the labels, and write integers as ``1.0`` or ``1e+06``."""
    samples: dict[str, list[str]] = {"up": []}
    for member in members:
        labels = f'server="{server_name(ServerId(member.server))}"'
        if member.name:
            labels += f",name={json.dumps(member.name, ensure_ascii=False)}"
        samples["up"].append(f"{{{labels}}} {int(member.values is not None)}")
        for name, value in member.values or []:
            samples.setdefault(name.removeprefix(PREFIX), []).append(
                f"{{{labels}}} {_number(value)}"
            )
    lines: list[str] = []
    for name, values in samples.items():
        lines.append(f"# HELP {PREFIX}{name} {help_of(name)}")
        lines.append(f"# TYPE {PREFIX}{name} {type_of(name)}")
        lines += [PREFIX + name + value for value in values]
    return "\n".join(lines) + "\n"


def _number(value: float) -> str:
    return str(int(value)) if value == int(value) else repr(value)
