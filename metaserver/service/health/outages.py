"""Reports the servers of one machine that are down as one problem, with one remedy.

The metrics have the findings as the checks make them, because alert rules select them by name.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from ....fs.messages.health import NOTICE, WARNING, Alert
from ....fs.messages.hello import CHUNKSERVER
from ..leader import Leader
from ..machines import Seat, seats
from ..replica_count import highest_count
from ..server_list import server_title

_DOWN = ("METASERVER_DOWN", "CHUNKSERVER_DOWN")


def by_machine(leader: Leader, alerts: Sequence[Alert]) -> list[Alert]:
    """The findings of ``alerts`` as a status shows them."""
    if not any(map(_is_outage, alerts)):
        return list(alerts)
    group = leader.driver.core.configuration
    seat = seats(leader.state, group)
    return merged(alerts, seat, highest_count(leader.state), group.learners)


def _is_outage(alert: Alert) -> bool:
    return alert.name in _DOWN and alert.severity == WARNING


def merged(
    alerts: Sequence[Alert], seat: Mapping[int, Seat], replicas: int, spares: Collection[int]
) -> list[Alert]:
    """One problem for each machine with servers that are down, and their effects as notices.
    ``replicas``: the highest replica count. Does no I/O."""
    outages: dict[str, list[Alert]] = {}
    others = []
    for alert in alerts:
        if _is_outage(alert) and alert.servers[0] in seat:
            outages.setdefault(seat[alert.servers[0]].site, []).append(alert)
        else:
            others.append(alert)
    down = {alert.name for group in outages.values() for alert in group}
    effects = {"MAJORITY_AT_RISK"} if "METASERVER_DOWN" in down else set()
    chunkservers = sum(found.role == CHUNKSERVER for found in seat.values())
    # With too few chunkservers, the return of these would not be enough.
    if "CHUNKSERVER_DOWN" in down and chunkservers >= replicas:
        effects |= {"TOO_FEW_CHUNKSERVERS", "REPLICAS_MISSING"}
    sizes = Counter(found.site for found in seat.values())
    has_spare = any(seat[server].site not in outages for server in spares if server in seat)
    return [
        *(_of_machine(group, seat, sizes[site], has_spare) for site, group in outages.items()),
        *(
            replace(alert, severity=NOTICE, remedy="") if alert.name in effects else alert
            for alert in others
        ),
    ]


def _of_machine(
    outages: Sequence[Alert], seat: Mapping[int, Seat], size: int, has_spare: bool
) -> Alert:
    """``size``: the number of the machine's servers."""
    servers = tuple(alert.servers[0] for alert in outages)
    machines = list(dict.fromkeys(seat[server].machine for server in servers))
    is_whole = len(servers) == size
    if len(outages) == 1:
        return replace(outages[0], remedy=_revive(machines, has_spare)) if is_whole else outages[0]
    names = ", ".join(server_title(seat[server].role, server, "") for server in servers)
    machine = " and ".join(machines)
    if is_whole:
        cause = f"machine {machine} is down ({names})"
        return Alert("MACHINE_DOWN", WARNING, cause, _revive(machines, has_spare), servers)
    cause = f"{len(servers)} servers of machine {machine} are down ({names})"
    remedy = "run `tidefs up DIR` there, which starts them or says why they fail"
    return Alert("SERVERS_DOWN", WARNING, cause, remedy, servers)


def _revive(machines: Collection[str], has_spare: bool) -> str:
    retire = " and ".join(f"`tidefs retire SOURCE {machine}`" for machine in machines)
    join = "`tidefs join` a new machine (`tidefs invite SOURCE` prints the line), and "
    first = "" if has_spare else join
    return f"start it, with `tidefs up DIR` there. If it is lost, {first}run {retire}"
