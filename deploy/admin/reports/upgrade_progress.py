"""Finds what remains of an upgrade. Does no I/O.

The command decides this, and not the leader, because the leader may be the one that lags.
"""

from collections.abc import Iterator, Sequence

from ....fs.messages.health import NOTICE, Alert
from ....fs.messages.hello import CHUNKSERVER, METASERVER
from ....fs.messages.meta import Status
from ....fs.releases import release_order
from ...terminal.console import count
from ..results import Server

NAMES_SHOWN = 5


def upgrade_alerts(servers: Sequence[Server], status: Status) -> Iterator[Alert]:
    """Name the servers that run an older release than another, or hold back the cluster version."""
    known = [server for server in servers if server.release]
    newest = max((server.release for server in known), key=release_order, default="")
    lagging = [server for server in known if server.release != newest]
    if lagging:
        lists = [
            f"{_names([server for server in lagging if server.release == release])} ({release})"
            for release in sorted({server.release for server in lagging}, key=release_order)
        ]
        role = METASERVER if any(server.role == METASERVER for server in lagging) else CHUNKSERVER
        yield Alert(
            "UPGRADE_UNFINISHED",
            NOTICE,
            f"some servers run release {newest}, but not {', '.join(lists)}",
            f"install {newest} for the next {role} and restart it, while the cluster is healthy;"
            " or roll back the others",
        )
    # While all members answer, the leader raises the version by itself as far as they support.
    down = {server.server for server in status.servers if server.state == "down"}
    absent = [
        server for server in servers if server.role == METASERVER and int(server.id, 16) in down
    ]
    if absent and status.cluster_version < status.cluster_version_max:
        yield Alert(
            "UPGRADE_UNFINISHED",
            NOTICE,
            f"the cluster version is {status.cluster_version}, and cannot rise to"
            f" {status.cluster_version_max} without {_names(absent)}",
            f"start each metaserver that is down with release {newest}, or replace it",
        )


def upgrade_notes(status: Status) -> Iterator[str]:
    """A note on older clients. They need no action before the next upgrade of the servers."""
    if status.older_sessions:
        yield (
            f"an older release than the leader's is in use in"
            f" {count(status.older_sessions, 'session')}: see `tidefs clients list SOURCE`;"
            " `tidefs mount --takeover` upgrades a mount"
        )


def _names(servers: Sequence[Server]) -> str:
    names = ", ".join(server.name or server.id for server in servers[:NAMES_SHOWN])
    return f"{names} and {len(servers) - NAMES_SHOWN} more" if servers[NAMES_SHOWN:] else names
