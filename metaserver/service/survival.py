"""Computes how many machines the cluster can lose now, whichever they are."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import accumulate
from typing import NamedTuple

from ...fs.messages.health import Survival
from ...fs.messages.raft import Configuration
from ..chunks.placement import Candidate
from ..steering.voters import losses_leaving
from .leader import Leader
from .machines import sites
from .replica_count import counts_in_use
from .server_list import group_of


class Situation(NamedTuple):
    """What a leader knows of its servers and chunks at one moment."""

    sites: Mapping[int, str]
    """Of all servers, up or down."""
    group: Configuration
    members_up: Collection[int]
    members_current: Collection[int]
    """The members that are up, and keep up with the log."""
    chunkservers: Sequence[Candidate]
    """Those that are up."""
    replica_counts: Collection[int]
    """Of the volumes."""
    replicas_min: int
    """A write needs no more replicas than this."""
    fewest_sites: int | None
    """The fewest sites that have a good replica of one chunk; None if there is no chunk."""
    is_complete: bool
    """False while a new leader has yet to hear from a member, or to count the chunks."""


def survival(leader: Leader) -> Survival:
    """What the cluster survives now."""
    group = group_of(leader)
    census = leader.maintenance.census
    up = [server for server in group.members() if not group.is_down(server)]
    return survival_of(
        Situation(
            sites(leader.state, group.configuration),
            group.configuration,
            up,
            [server for server in up if not group.lag_of(server)],
            [server.candidate for server in leader.chunkservers.up()],
            counts_in_use(leader.state),
            leader.config.replicas_min,
            census.fewest_sites(),
            census.is_complete and all(map(group.has_answered, up)),
        )
    )


def survival_of(seen: Situation) -> Survival:
    """Never more than is true. An incomplete observation gives no numbers, except for one machine.
    Does no I/O."""
    servers = [server for server in seen.chunkservers if server.server in seen.sites]
    machines = len({*seen.sites.values()})
    up = [*seen.members_up, *(server.server for server in servers)]
    machines_up = len({seen.sites[server] for server in up if server in seen.sites})
    if machines <= 1:
        return Survival(1, 1, 0, 0, 0, 0)
    if not seen.is_complete:
        return Survival(machines, machines_up, None, None, None, None)
    metadata = metadata_losses(seen.group, seen.members_current, seen.sites)
    needed = min(max(seen.replica_counts), seen.replicas_min)
    with_space = [server for server in servers if server.has_space]
    # If no write finds space anyway, that is not the effect of a loss.
    targets = with_space if len(with_space) >= needed else servers
    writes = losses_leaving(needed, (seen.sites[server.server] for server in targets))
    # A chunk that was written after the last count has at least the spread of a new one.
    fewest = _sites_of_new_chunk(min(seen.replica_counts), targets, seen.sites)
    if seen.fewest_sites is not None:
        fewest = min(fewest, seen.fewest_sites)
    chunks = max(0, fewest - 1)
    return Survival(machines, machines_up, min(metadata, chunks, writes), metadata, chunks, writes)


def metadata_losses(group: Configuration, working: Collection[int], site: Mapping[int, str]) -> int:
    """The losses after which the ``working`` voters are still a majority. During a change of the
    members, both the old and the new voters need one."""
    return min(
        losses_leaving(
            len(voters) // 2 + 1, (site.get(voter, "") for voter in voters if voter in working)
        )
        for voters in (group.voters, group.voters_before or group.voters)
    )


def _sites_of_new_chunk(
    replicas: int, targets: Sequence[Candidate], site: Mapping[int, str]
) -> int:
    """Placement separates host names. Machines that share one may be chosen in any way."""
    replicas = min(replicas, len(targets))
    sizes = sorted(Counter(site[server.server] for server in targets).values(), reverse=True)
    packed = sum(placed < replicas for placed in accumulate(sizes, initial=0))
    return max(packed, min(replicas, len({server.host for server in targets})))
