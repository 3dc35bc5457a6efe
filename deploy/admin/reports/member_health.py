"""Asks the member clusters for their health, and compares each referral with its volume."""

from collections.abc import Iterator
from dataclasses import replace

import trio

from ....fs.codec import pack
from ....fs.coverage import FoundReferral, has_files, location_of, referrals_in
from ....fs.errors import Code, TideError
from ....fs.escapes import on_one_line
from ....fs.ids import ROOT
from ....fs.messages.health import NOTICE, WARNING, Alert, from_sentence
from ....fs.messages.locks import ListLocks
from ....fs.messages.referrals import Location
from ....fs.messages.volumes import ListVolumes, VolumeState
from ...terminal.console import shell_word
from ...terminal.exits import Failure, failure_of
from ..leader.batching import RequestSender
from ..leader.group_view import ACCESS_REFUSALS, GroupObserver, GroupView, leader_status
from ..leader.leader_client import LeaderClient
from ..leader.member_clusters import applicant_with, lacks_access, member_target
from ..leader.paths import shown
from ..leader.rpc_client import RpcClient
from ..leader.target import Target
from ..results import MemberCluster, ReferralStatus
from ..tasks import background

TIMEOUT_S = 4
"""For each member cluster. It outlasts the wait for one metaserver that does not answer."""
HOME_TIMEOUT_MS = 2_000

Survey = tuple[list[MemberCluster], list[Alert]]


async def survey(home: Target, observer: GroupObserver, view: GroupView) -> Survey:
    """All member clusters that this machine can see, and their findings."""
    leader = LeaderClient(observer, HOME_TIMEOUT_MS, view.leader)
    try:
        found = await referrals_in(leader, (await leader.call(ListVolumes())).volumes)
        clusters = await examine(home, leader, found)
    except TideError as error:
        cause = f"the referrals cannot be read ({failure_of(error).message})"
        return [], [Alert("MEMBER_CLUSTER_UNREACHABLE", WARNING, cause, "repeat the command")]
    return clusters, [alert for cluster in clusters for alert in alerts_of(home, cluster)]


async def examine(
    home: Target, leader: RequestSender, referrals: list[FoundReferral]
) -> list[MemberCluster]:
    """Ask all member clusters at once. One that is linked at different addresses appears for each,
    because some may be out of date. Raises TideError if the home cluster fails."""
    groups: dict[bytes, list[FoundReferral]] = {}
    for referral in referrals:
        groups.setdefault(pack(referral.location.contact), []).append(referral)
    answers: dict[bytes, tuple[MemberCluster, dict[int, str]]] = {}

    async def ask(key: bytes) -> None:
        answers[key] = await _ask(home, [referral.location for referral in groups[key]])

    async with trio.open_nursery() as nursery:
        for key in groups:
            nursery.start_soon(ask, key)
    clusters = []
    for key, group in groups.items():
        (cluster, states) = answers[key]
        described = []
        for referral in group:
            state = states.get(referral.location.root, "unknown")
            if (
                state == "dangling"
                and await location_of(leader, referral.root) != referral.location
            ):
                state = "moving"
            described.append(
                ReferralStatus(referral.name, shown(referral.path), referral.location.volume, state)
            )
        clusters.append(replace(cluster, referrals=tuple(described)))
    return clusters


async def _ask(home: Target, locations: list[Location]) -> tuple[MemberCluster, dict[int, str]]:
    contact = locations[0].contact
    roots = [location.root for location in locations]
    identity = home.connection_settings.identity

    def result(state: str, *problems: str) -> MemberCluster:
        return MemberCluster(contact.name, contact.cluster, state, problems)

    def locate() -> Target:
        return member_target(contact, applicant_with(identity), locations[0].volume)

    def remedy(location: Location) -> str:
        return lacks_access(contact, applicant_with(identity), location.volume)

    target = None
    try:
        with trio.move_on_after(TIMEOUT_S):
            target = await trio.to_thread.run_sync(locate, abandon_on_cancel=True)
            async with background() as nursery:
                observer = target.observer(RpcClient(nursery, target.connection_settings))
                status, view = await leader_status(observer)
                if isinstance(status, TideError):
                    raise status
                states = await _states(LeaderClient(observer, known=view.leader), roots)
            if denied := [
                location for location in locations if states[location.root] == "no-access"
            ]:
                return result("no-access", remedy(denied[0]), *status.problems), states
            return result("unhealthy" if status.problems else "healthy", *status.problems), states
        return result("unreachable", f"no answer within {TIMEOUT_S} s"), {}
    except (TideError, Failure) as error:
        reason = failure_of(error).message
        if error.code is Code.ACCESS_DENIED:
            remedies = [] if target is None else [remedy(locations[0])]
            return result("no-access", *remedies, reason), {}
        is_other = error.code is Code.WRONG_CLUSTER
        return result("wrong-cluster" if is_other else "unreachable", reason), {}
    except OSError as error:
        return result("unreachable", str(error)), {}


async def _states(leader: RequestSender, roots: list[int]) -> dict[int, str]:
    volumes = {volume.root: volume for volume in (await leader.call(ListVolumes())).volumes}
    missing = "dangling"
    if len(volumes) <= 1 and not volumes.keys() >= {*roots}:
        try:  # a machine that is limited to one volume sees no other, and may not list locks
            await leader.call(ListLocks(ROOT, 0, 1))
        except TideError as error:
            if error.code not in ACCESS_REFUSALS:
                raise
            missing = "no-access"
    states = {}
    for root in roots:
        if (volume := volumes.get(root)) is None:
            states[root] = missing
        elif volume.removed or not has_files(volume):
            states[root] = "dangling"
        else:
            states[root] = "active" if volume.state is VolumeState.ACTIVE else "moving"
    return states


def alerts_of(home: Target, cluster: MemberCluster) -> Iterator[Alert]:
    """The findings about a member cluster. Only those that break a path for all users are problems
    of the home cluster."""
    name = on_one_line(cluster.source)
    reason = on_one_line("".join(cluster.problems[:1]))
    see = f"see `tidefs status {name}`"
    relink = "if its addresses have changed, repeat `tidefs volume link` with them"
    if cluster.state == "unreachable":
        cause = f"the member cluster {name} is unreachable ({reason})"
        yield Alert("MEMBER_CLUSTER_UNREACHABLE", WARNING, cause, f"{see}; {relink}")
    elif cluster.state == "wrong-cluster":
        cause = f"another cluster answers at {name}, instead of member cluster {cluster.cluster}"
        remedy = f"{relink}; if it was replaced, run `tidefs volume unlink` first"
        yield Alert("MEMBER_CLUSTER_WRONG", WARNING, cause, remedy)
    elif cluster.state == "no-access":
        yield from_sentence("MEMBER_CLUSTER_NO_ACCESS", NOTICE, reason)
    elif cluster.state == "unhealthy":
        cause = f"the member cluster {name} is not healthy"
        yield Alert("MEMBER_CLUSTER_UNHEALTHY", NOTICE, cause, see)
    for referral in cluster.referrals:
        if referral.state == "dangling":
            yield Alert(
                "REFERRAL_DANGLING",
                WARNING,
                f"the referral {on_one_line(referral.path) or referral.volume} leads to volume"
                f" {referral.member_volume} of {name}, which was removed or has moved",
                f"run `tidefs volume unlink {shell_word(home.source)} {referral.volume}`, and"
                " link the volume where it is now",
            )
