"""The health check for a machine that the cluster cannot lose, although it has enough others."""

from collections import Counter
from collections.abc import Iterator, Mapping

from ....fs.messages.health import WARNING, Alert
from ....fs.messages.hello import CHUNKSERVER
from ....fs.messages.raft import Configuration
from ..leader import Leader
from ..machines import Seat, seats
from ..survival import metadata_losses

MACHINES_MIN = 3
"""With fewer machines, no majority survives the loss of each."""
_INVITE = "`tidefs invite SOURCE` prints the line that joins a machine"


def check_redundancy(leader: Leader) -> Iterator[Alert]:
    """Report where the servers are placed badly. Whether they are up is for other checks."""
    group = leader.driver.core.configuration
    return single_points(group, seats(leader.state, group))


def single_points(group: Configuration, seat: Mapping[int, Seat]) -> Iterator[Alert]:
    """The findings for these servers. Does no I/O."""
    site = {server: found.site for server, found in seat.items()}
    machines = len({*site.values()})
    if machines < MACHINES_MIN:
        return
    although = f"although the cluster has {machines} machines"
    voters = [voter for voter in group.voters if voter in site]
    if not group.voters_before and not metadata_losses(group, voters, site):
        ((crowded, number),) = Counter(site[voter] for voter in voters).most_common(1)
        name = next(seat[voter].machine for voter in voters if site[voter] == crowded)
        share = "the only voting metaserver"
        if len(voters) > 1:
            share = f"{number} of the {len(voters)} voting metaservers"
        remedy = (
            "let one metaserver vote on each of three machines: `tidefs cluster add` and `tidefs"
            " cluster replace` give a spare the vote"
        )
        if len({site[member] for member in (*voters, *group.learners)}) < MACHINES_MIN:
            remedy += f", and {_INVITE}"
        cause = f"{name} has {share}, so no file can be used without it, {although}"
        yield Alert("SINGLE_POINT_OF_FAILURE", WARNING, cause, remedy)
    storing = {found.site: found.machine for found in seat.values() if found.role == CHUNKSERVER}
    if len(storing) == 1:
        (name,) = storing.values()
        cause = f"{name} has all chunkservers, so all chunks are lost with it, {although}"
        remedy = f"run `tidefs chunkserver add DIR` on the other machines; {_INVITE}"
        yield Alert("SINGLE_POINT_OF_FAILURE", WARNING, cause, remedy)
