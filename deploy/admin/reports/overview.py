"""Summarises and names the servers of all machines, for ``tidefs up`` and ``tidefs status``."""

from collections.abc import Iterable
from dataclasses import replace

from ....fs.errors import TideError
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ....fs.messages.meta import Status
from ...console import count
from ...local_cluster.cluster import Cluster
from ..leader.group_view import leader_status
from ..leader.target import Target
from .cluster_report import Report


def summary(cluster: Cluster) -> str:
    """Summarise the servers of a cluster whose local servers have just been started."""
    status, _ = Target(str(cluster.directory)).run(leader_status)
    replicas = ""  # the cluster file has only the initial replica count
    if not isinstance(status, TideError):
        replicas = f", {count(status.replicas_wanted, 'replica')} of all data"
    if whole := _several_machines(cluster, status):
        own = _counted(member.role for member in cluster.file.members)
        return f"{whole}{replicas}; this machine has {own}"
    roles = (METASERVER, CHUNKSERVER)
    return ", ".join(count(len(cluster.file.of(role)), role) for role in roles) + replicas


def _several_machines(cluster: Cluster, status: Status | TideError) -> str:
    """Summarise the servers of the whole cluster; empty if all are local."""
    if not cluster.file.address:
        return ""
    if isinstance(status, TideError):
        return "part of a cluster on several machines" if cluster.has_remote() else ""
    local = {member.server for member in cluster.file.members}
    if local.issuperset(one.server for one in status.servers):
        return ""
    # A server that has just started may not have registered yet.
    roles = {one.server: one.role for one in cluster.file.of(CHUNKSERVER)}
    roles |= {one.server: one.role for one in status.servers}
    hosts = {one.host for one in status.servers if one.host}
    hosts |= {cluster.address_of(member).host for member in cluster.file.members}
    return f"{_counted(roles.values())} on {', '.join(sorted(hosts))}"


def name_servers(report: Report, target: Target) -> None:
    """Fill in the names of remote servers and the hosts of all servers in a report."""
    names = {role: target.servers(role) for role in (METASERVER, CHUNKSERVER)}
    for at, server in enumerate(report.servers):
        if server.role in names:
            number = int(server.id, 16)
            name = server.name or names[server.role].label(number)
            host = server.host or names[server.role].host_of(number)
            report.servers[at] = replace(server, name=name, host=host)
    if len({server.host for server in report.servers if server.host}) > 1:
        report.servers.sort(key=lambda one: (one.role != METASERVER, one.host))
    report.rename(target.with_names)


def _counted(roles: Iterable[str]) -> str:
    listed = list(roles)
    return " and ".join(count(listed.count(role), role) for role in (METASERVER, CHUNKSERVER))
