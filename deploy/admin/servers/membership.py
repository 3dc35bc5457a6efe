"""Validates and requests membership changes of the metaserver group."""

from collections.abc import Iterable, Sequence

from ....fs.errors import Code, TideError
from ....fs.messages.locations import ServerAddress
from ....fs.messages.raft import (
    ChangeMembers,
    Configuration,
    GetMember,
    MemberStatus,
    TransferLeadership,
)
from ...exits import Exit, Failure
from ...local_cluster.cluster_file import check_odd
from ..leader.group_view import JOINING, GroupObserver, GroupView
from ..leader.leader_client import call_leader
from ..leader.rpc_client import RpcClient, run_with_client
from ..leader.sources import parse_addresses
from ..leader.target import Target
from ..progress import ProgressLines

PROGRESS_EVERY_MS = 2_000


def wait_leader(target: Target) -> GroupView:
    """Wait for a leader and return the group view. TideError if none is elected in time."""
    return target.run(GroupObserver.wait_leader)


def configuration_of(view: GroupView) -> Configuration:
    """Return the configuration from a view that has a leader."""
    assert view.configuration is not None
    return view.configuration


def change_members(
    target: Target, add: Sequence[ServerAddress], leave: Sequence[int], timeout_ms: int
) -> None:
    """Change the members, and print the progress. TideError has the reason of a refusal."""
    new = [server_address.server for server_address in add]
    _call_leader(target, ChangeMembers(list(add), list(leave)), timeout_ms, new)


def transfer_leadership(target: Target, server: int, timeout_ms: int) -> None:
    """Make a voter the leader."""
    _call_leader(target, TransferLeadership(server), timeout_ms, [])


def _call_leader(
    target: Target, request: ChangeMembers | TransferLeadership, timeout_ms: int, new: Sequence[int]
) -> None:
    lines = ProgressLines(PROGRESS_EVERY_MS / 1000)
    remedy = (
        "the change may still be completed; check with `tidefs cluster status"
        f" {target.name}`, and repeat the command"
    )
    try:
        call_leader(target, request, timeout_ms, lambda view: lines.show(_lag(target, new, view)))
    except KeyboardInterrupt:
        raise Failure(Exit.INTERRUPTED, f"interrupted: {remedy}") from None
    except TideError as error:
        if error.code is Code.TIMED_OUT:
            raise Failure(Exit.UNREACHABLE, f"{error.detail}: {remedy}") from None
        if error.code is Code.INVALID:
            raise Failure(Exit.USAGE, error.detail) from None
        raise


def _lag(target: Target, new: Sequence[int], view: GroupView) -> str:
    """Describe how much of the log new members have received."""
    if view.leader is None or (leader := view.leader.status) is None:
        return ""
    parts = []
    for server, match_index, _ in leader.lag:
        if server in new:
            far = f"has {match_index:,} of {leader.last_index:,} log entries"
            if match_index + 1 < leader.first_index:
                far = f"is being sent a checkpoint of {leader.checkpoint_index:,} log entries"
            parts.append(f"{target.name_of(server)} {far}")
    return "; ".join(parts)


def identify_servers(target: Target, view: GroupView, texts: Sequence[str]) -> list[ServerAddress]:
    """Identify the metaservers at the given addresses. Each text lists the addresses of one server,
    separated by commas.

    Failure(USAGE) for a server that is neither waiting to join nor a member of this group.
    """
    wanted = [parse_addresses(text) for text in texts]

    async def work(client: RpcClient) -> list[MemberStatus]:
        return [await client.call(addresses, GetMember()) for addresses in wanted]

    assert view.leader is not None
    assert view.leader.status is not None
    now = configuration_of(view)
    found = []
    for status, addresses in zip(
        run_with_client(
            target.connection_settings._replace(cluster=view.leader.status.cluster), work
        ),
        wanted,
        strict=True,
    ):
        if status.role != JOINING and status.server not in [*now.voters, *now.learners]:
            raise Failure(
                Exit.USAGE,
                f"{addresses[0]} is not waiting to join a group: format its data directory with"
                " `tidefs metaserver --format --join`",
            )
        found.append(ServerAddress(status.server, status.host, addresses))
    return found


def current_members(now: Configuration, servers: Iterable[int]) -> list[int]:
    """Those of ``servers`` that are still members."""
    return [one for one in servers if one in now.voters or one in now.learners]


def check_growth(now: Configuration, more: int, what: str) -> None:
    """Failure(USAGE) if the group cannot grow by ``more`` members. ``what`` names the option."""
    if more < 1:
        raise Failure(Exit.USAGE, f"{what}: there is nothing to add")
    check_odd(len(now.voters) + more, f"adding {more} to a group of {len(now.voters)}")


def check_removal(
    target: Target, view: GroupView, leaving: Sequence[int], *, replaced: bool
) -> None:
    """Failure when the remaining members have no majority, or their number is not allowed.

    ``replaced``: the same number of new members replaces them.
    """
    now = configuration_of(view)
    names = ", ".join(target.name_of(one) for one in leaving)
    rest = [one for one in now.voters if one not in leaving]
    if not rest:
        raise Failure(
            Exit.USAGE,
            f"{names}: the last metaserver cannot be removed, because it has the metadata of all"
            " files; `tidefs down` stops a cluster",
        )
    if not replaced and len(rest) < len(now.voters):
        check_odd(len(rest), f"removing {names} from a group of {len(now.voters)}")
    size = len(now.voters) if replaced else len(rest)
    down = [one for one in rest if one not in view.up()]
    if len(rest) - len(down) < size // 2 + 1:
        silent = ", ".join(target.name_of(one) for one in down)
        whose = (
            f"{silent} does not answer: start it, or remove that one instead"
            if down
            else (f"{len(rest)} of {size} is not a majority: add two first (`tidefs cluster add`)")
        )
        raise Failure(
            Exit.UNREACHABLE,
            f"without {names} there is no majority of metaservers that are up; {whose}",
        )
