"""Servers that are up, but that clients cannot reach."""

from collections.abc import Iterator

from ....fs.messages.health import NOTICE, WARNING, Alert
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ..leader import Leader
from ..server_list import group_of, live_addresses, server_title

_REMEDY = (
    "if the address of its machine has changed, run `tidefs cluster readdress DIR NEW_ADDRESS` on"
    " that machine; otherwise check the firewall and the routes"
)


def check_addresses(leader: Leader) -> Iterator[Alert]:
    """One finding for each server that fails the leader's probes."""
    members, planned = group_of(leader).members(), leader.windows.remaining_ms()
    for target in live_addresses(leader):
        if why := leader.reachability.failure_of(target):
            role = METASERVER if target.server in members else CHUNKSERVER
            name = server_title(role, target.server, target.host)
            cause = f"{name} runs, but cannot be reached at its recorded address ({why})"
            severity = NOTICE if target.server in planned else WARNING
            yield Alert("ADDRESS_UNREACHABLE", severity, cause, _REMEDY)
