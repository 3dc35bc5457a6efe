"""Combines what the leader and a cluster directory know about servers that do not work, so that
no outage is reported twice."""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from ....fs.messages.health import NOTICE, WARNING, Alert
from ...local_cluster.cluster import Cluster
from ...terminal.console import shell_word


def not_running(cluster: Cluster, servers: Collection[int], severity: str) -> Alert:
    """The finding for local servers that only need to be started."""
    names = ", ".join(member.name for member in cluster.file.members if member.server in servers)
    command = f"`tidefs up {shell_word(cluster.directory)}`"
    if len(servers) == 1:
        cause, remedy = f"{names} does not run", f"{command} starts it, or says why it fails"
    else:
        cause, remedy = f"{names} do not run", f"{command} starts them, or says why they fail"
    return Alert("SERVER_NOT_RUNNING", severity, cause, remedy, tuple(servers))


def with_local_outages(
    of_leader: Sequence[Alert], local: Sequence[Alert], cluster: Cluster
) -> list[Alert]:
    """All findings. Each of ``local`` is about one server. The leader's finding about servers that
    are merely stopped gets the local text; one that ``local`` explains otherwise is dropped."""
    stopped = [
        alert for alert in local if alert == not_running(cluster, alert.servers, alert.severity)
    ]
    unreported = {alert.servers[0] for alert in stopped if alert.severity == WARNING}
    explained = {alert.servers[0] for alert in local}
    found = []
    for alert in of_leader:
        if alert.severity != WARNING or not alert.servers or {*alert.servers} - explained:
            found.append(alert)
        elif unreported.issuperset(alert.servers):
            # The leader notices some servers later than others. One command starts them all.
            found.append(replace(not_running(cluster, unreported, WARNING), name=alert.name))
            unreported.clear()
    if unreported:
        found.append(not_running(cluster, unreported, WARNING))
    if planned := [alert.servers[0] for alert in stopped if alert.severity == NOTICE]:
        found.append(not_running(cluster, planned, NOTICE))
    return found + [alert for alert in local if alert not in stopped]
