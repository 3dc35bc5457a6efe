"""Health of the chunkservers: availability, duplicate ids, clocks and drains."""

from collections.abc import Iterator

from ....fs.messages.health import NOTICE, WARNING, Alert
from ....fs.messages.hello import CHUNKSERVER
from ...chunks.duplicates import format_address
from ...replication.clocks import SKEW_MAX_NS, ahead_or_behind
from .. import draining
from ..group_status import SET_CLOCK
from ..leader import Leader
from ..server_list import group_of, server_title

_SECOND_NS = 10**9
_START = (
    "start it; if it is lost permanently, run `tidefs disk adopt` for its intact disks, and then"
    " `tidefs chunkserver remove`"
)


def check_chunkservers(leader: Leader) -> Iterator[Alert]:
    """The findings about the chunkservers."""
    yield from _availability(leader)
    yield from _duplicates(leader)
    yield from _clocks(leader)
    if why := draining.obstacle(leader, []):
        yield Alert(
            "DRAIN_BLOCKED",
            WARNING,
            f"chunkservers cannot be drained: {why}",
            "remove that obstacle, or run `tidefs chunkserver drain --undo`",
        )


def down_chunkservers(leader: Leader) -> dict[int, str]:
    """By id, a sentence about each chunkserver that is down."""
    servers, now_ns = leader.chunks.servers, leader.clock.now_ns()
    found = {
        one.server: f"{server_title(CHUNKSERVER, one.server, one.address.host)} is down for"
        f" {(now_ns - one.down_since_ns) // _SECOND_NS} s"
        for one in servers.all()
        if not one.connected
    }
    for record in leader.state.chunkservers().values():
        if servers.get(record.server) is None:
            found[record.server] = (
                f"{server_title(CHUNKSERVER, record.server, record.host)} has not registered"
                " since this metaserver began to lead"
                f" {(now_ns - leader.began_ns) // _SECOND_NS} s ago"
            )
    return found


def _availability(leader: Leader) -> Iterator[Alert]:
    down, planned = down_chunkservers(leader), leader.windows.remaining_ms()
    for server, cause in down.items():
        severity, remedy = (NOTICE, "") if server in planned else (WARNING, _START)
        yield Alert("CHUNKSERVER_DOWN", severity, cause, remedy)
    wanted = max(leader.state.replica_count_of(one.root) for one in leader.state.volumes())
    up = len(leader.chunks.servers.up())
    can_write = up >= min(wanted, leader.config.replicas_min)
    if not can_write or up + len(down.keys() & planned) < wanted:
        yield Alert(
            "TOO_FEW_CHUNKSERVERS",
            WARNING,
            f"{up} chunkservers are up, {wanted} replicas are wanted",
            "start or add chunkservers, or lower the replica count",
        )


def _duplicates(leader: Leader) -> Iterator[Alert]:
    for address in leader.chunks.duplicates.found(leader.clock.now_ns()):
        known = leader.chunks.servers.get(address.server)
        assert known is not None, "a duplicate is refused in favour of a known server"
        yield Alert(
            "DUPLICATE_ID",
            WARNING,
            f"two processes have the id of {server_title(CHUNKSERVER, address.server, '')}; the one"
            f" {format_address(known.address)} is accepted, the one {format_address(address)} is"
            " refused",
            "stop the copy, and give it a new id and an empty data directory",
        )


def _clocks(leader: Leader) -> Iterator[Alert]:
    if group_of(leader).clocks_disagree:
        return  # there is no reference time
    for server in leader.chunks.servers.up():
        if abs(server.clock_error_ns) > SKEW_MAX_NS:
            name = server_title(CHUNKSERVER, server.server, server.address.host)
            skew = ahead_or_behind(server.clock_error_ns)
            cause = f"the clock of {name} is {skew} the metaservers'"
            yield Alert("CLOCK_SKEW", WARNING, cause, SET_CLOCK)
