"""Lists the servers of the cluster as the leader knows them, and names them for messages."""

from collections.abc import Sequence

from ...fs.ids import ServerId, server_name
from ...fs.messages.hello import CHUNKSERVER, METASERVER
from ...fs.messages.locations import ServerAddress
from ...fs.messages.meta import ServerStatus
from ...fs.ports.clock import elapsed_ns
from ..state.paths import shown_file
from .group_status import GroupView
from .leader import Leader

INODES_SHOWN = 10
FILES_SHOWN = 5
MORE_IN_FSCK = "and more, which `tidefs fsck SOURCE` lists"


def server_title(role: str, server: int, host: str) -> str:
    """Name a server for a message: ``chunkserver 00000000000000a1 on alpha``."""
    return f"{role} {server_name(ServerId(server))}" + (f" on {host}" if host else "")


def inode_list(inodes: Sequence[int]) -> str:
    """Format the first few inode numbers for a message."""
    return ", ".join(map(str, inodes[:INODES_SHOWN])) + ", ..." * (len(inodes) > INODES_SHOWN)


def file_list(
    leader: Leader, inodes: Sequence[int], more: str = MORE_IN_FSCK, *, is_partial: bool = False
) -> str:
    """Format the paths of the first few files, for a machine with unlimited access. ``more`` ends
    the list if it omits files, or if ``inodes`` itself ``is_partial``."""
    shown = [shown_file(leader.state.tables, inode) for inode in inodes[:FILES_SHOWN]]
    return ", ".join([*shown, more] if is_partial or len(inodes) > len(shown) else shown)


def group_of(leader: Leader) -> GroupView:
    """The leader's current view of its group."""
    core = leader.driver.core
    clock = leader.ports.clock
    return GroupView(
        server=leader.config.server,
        configuration=core.configuration,
        progress=core.progress(),
        last_index=core.next_index - 1,
        led_since_ns=leader.began_ns + clock.asleep_ns(),
        now_ns=elapsed_ns(clock),
        clocks=leader.driver.group_clock.clocks(core.configuration, leader.config.server),
        in_maintenance=leader.windows.remaining_ms(),
    )


def all_servers(leader: Leader) -> list[ServerStatus]:
    """The metaservers, then the chunkservers, up or down."""
    return _members(leader) + _servers(leader)


def live_addresses(leader: Leader) -> list[ServerAddress]:
    """The recorded addresses of the metaservers and chunkservers that are up."""
    group = group_of(leader)
    up = {server for server in group.members() if not group.is_down(server)}
    members = [member for member in leader.view.configuration().places if member.server in up]
    return members + [server.address for server in leader.chunkservers.up()]


def _members(leader: Leader) -> list[ServerStatus]:
    """The status of the metaservers. Only the leader's has process and disk figures; the other
    members report their own."""
    disk = leader.ports.disk.space()
    group = group_of(leader)
    places = {member.server: member for member in leader.view.configuration().places}
    found = []
    for server in group.members():
        member = places.get(server)
        own = server == group.server
        found.append(
            ServerStatus(
                role=METASERVER,
                server=server,
                host=member.host if member else "",
                addresses=list(member.addresses) if member else [],
                pid=leader.view.pid if own else 0,
                state=group.state_of(server),
                total_bytes=disk.total_bytes if own else 0,
                free_bytes=disk.free_bytes if own else 0,
                chunks=0,
                votes=server in group.configuration.voters,
            )
        )
    return found


def _servers(leader: Leader) -> list[ServerStatus]:
    return [
        ServerStatus(
            role=CHUNKSERVER,
            server=server.server,
            host=server.address.host,
            addresses=server.address.addresses,
            pid=server.pid if server.connected else 0,
            state="up" if server.connected else "down",
            total_bytes=server.total_bytes,
            free_bytes=server.free_bytes,
            scrubs=tuple(server.scrubs) if server.connected else (),
            chunks=len(server.replicas),
            release=server.release if server.connected else "",
        )
        for server in leader.chunks.all_servers()
    ]
