"""The notices about servers in maintenance."""

from collections.abc import Iterator

from ....fs.messages.health import NOTICE, Alert
from ...replication.clocks import format_time_span
from ..leader import Leader
from ..server_list import all_servers, server_title


def check_maintenance(leader: Leader) -> Iterator[Alert]:
    """One notice for each server in maintenance."""
    remaining_ms = leader.windows.remaining_ms()
    for one in all_servers(leader) if remaining_ms else ():
        if left_ms := remaining_ms.get(one.server):
            name = server_title(one.role, one.server, one.host)
            cause = f"{name} is in maintenance for another {format_time_span(left_ms * 10**6)}"
            yield Alert("MAINTENANCE", NOTICE, cause, "`tidefs maintenance stop` ends it earlier")
