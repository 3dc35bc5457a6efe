"""Derives the next steps from the goal and an observation.

Each concern has at most one next step, so that one which waits delays no other. The leader takes
the first step that succeeds, and observes again.

A retirement passes through these stages. The observation shows which is next:

1. The machine's chunkservers are drained, and a spare takes over its vote.
2. Its empty chunkservers are dismissed, and those that are down are forgotten.
3. Its metaservers, now spares, are dismissed and removed.
4. Its access is revoked, and the authority is replaced if the machine knows its key.
"""

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from ...fs.errors import TideError
from ...fs.limits import MEMBERS_MAX, REPLICAS_DEFAULT
from ...fs.messages.raft import ChangeMembers
from ..replication.reconfiguration_plan import plan_change
from ..state.tables.goal import Goal, Retirement
from .observation import Health, Observation
from .steps import (
    Action,
    AwaitAuthority,
    AwaitDrain,
    AwaitMembers,
    AwaitSpare,
    BeginDrain,
    DismissServers,
    ForgetStorage,
    RaiseReplicas,
    RecordGoal,
    Regroup,
    RenewAuthority,
    RevokeMachine,
    Waiting,
)
from .voters import best_voters, losses_survived


class NextStep(NamedTuple):
    """``machine``: the machine whose retirement needs the step; empty for any other step."""

    step: Action | Waiting
    machine: str = ""


def next_steps(goal: Goal, seen: Observation) -> Iterator[NextStep]:
    """The steps that are due, the most urgent first. None: the goal is reached."""
    if goal.change is not None:
        yield NextStep(_requested_change(goal, goal.change, seen))
    yield from map(NextStep, _new_spares(seen))
    yield from map(NextStep, _better_voters(goal, seen))
    for retirement in goal.retirements:
        yield NextStep(_retirement(goal, retirement, seen), retirement.machine)
    yield from map(NextStep, _more_replicas(goal, seen))


def retiring_servers(goal: Goal) -> set[int]:
    """The servers of all machines that are to leave."""
    return {server for retirement in goal.retirements for server in retirement.servers}


def storage_sites(goal: Goal, seen: Observation) -> set[str]:
    """The sites with a chunkserver that accepts new replicas."""
    retiring = retiring_servers(goal)
    return {
        seen.sites[server]
        for server, storage in seen.chunkservers.items()
        if storage.is_up and not storage.is_draining and server not in retiring
    }


def wanted_voters(goal: Goal, seen: Observation) -> list[int]:
    """The best voters among the present members."""
    return best_voters(seen, retiring_servers(goal), may_grow=not goal.stays_single)


def _requested_change(goal: Goal, change: ChangeMembers, seen: Observation) -> Action | Waiting:
    """New members receive the log first, and then one step of joint consensus applies the change.
    A change that other steps have made impossible is deleted."""
    try:
        plan = plan_change(seen.group, change.add, change.remove)
    except TideError:
        plan = None
    if plan is None or sorted(plan.voters) == sorted(seen.group.voters):
        return RecordGoal(replace(goal, change=None))
    if any(server not in seen.group.learners for server in plan.new):
        first = plan.as_learners(seen.group)
        return Regroup(first.voters, first.learners, first.places)
    if behind := [server for server in plan.new if seen.health[server] < Health.CURRENT]:
        return AwaitMembers(behind)
    up = seen.members_up()
    if losses_survived(plan.voters, up, seen.sites) < 0:
        return AwaitMembers([voter for voter in plan.voters if voter not in up])
    return Regroup(plan.voters, plan.learners, plan.places)


def _new_spares(seen: Observation) -> Iterator[Regroup]:
    group = seen.group
    known = {*group.voters, *group.learners, *group.removed}
    new = [offer for offer in seen.offers if offer.server not in known]
    if new := new[: MEMBERS_MAX - len(group.places)]:
        learners = [*group.learners, *(offer.server for offer in new)]
        yield Regroup(group.voters, learners, [*group.places, *new])


def _better_voters(goal: Goal, seen: Observation) -> Iterator[Regroup]:
    """A member that loses its vote stays a spare, so that a dead machine can return."""
    group = seen.group
    voters = wanted_voters(goal, seen)
    if voters != group.voters:
        spares = [server for server in [*group.learners, *group.voters] if server not in voters]
        yield Regroup(voters, spares, group.places)


def _more_replicas(goal: Goal, seen: Observation) -> Iterator[RaiseReplicas]:
    wanted = min(REPLICAS_DEFAULT, len(storage_sites(goal, seen)), seen.replicas_fitting)
    if wanted > seen.replicas:
        yield RaiseReplicas(wanted)


def _retirement(goal: Goal, retirement: Retirement, seen: Observation) -> Action | Waiting:
    own = retirement.servers
    storages = {server: seen.chunkservers[server] for server in own if server in seen.chunkservers}
    if undrained := [server for server, storage in storages.items() if not storage.is_draining]:
        return BeginDrain(undrained)
    if any(server in seen.group.voters for server in own):
        return AwaitSpare()
    running = [server for server, storage in storages.items() if storage.is_up]
    if not all(storages[server].is_empty for server in running):
        return AwaitDrain(running)
    if storages:
        return DismissServers(running) if running else ForgetStorage(list(storages))
    return _removal_of_spares(own, seen) or _revocation(goal, retirement, seen)


def _removal_of_spares(own: tuple[int, ...], seen: Observation) -> Action | None:
    group = seen.group
    spares = [server for server in group.learners if server in own]
    if running := [server for server in spares if server in seen.members_up()]:
        return DismissServers(running)
    if not spares:
        return None
    others = [server for server in group.learners if server not in own]
    return Regroup(
        group.voters, others, [place for place in group.places if place.server not in own]
    )


def _revocation(goal: Goal, retirement: Retirement, seen: Observation) -> Action | Waiting:
    """A replacement that began while the machine was a member has given it the new key too."""
    if retirement.access in seen.accesses:
        return RevokeMachine(retirement.access)
    others = tuple(other for other in goal.retirements if other != retirement)
    if not retirement.has_key or 0 < retirement.generation <= seen.generation:
        return RecordGoal(replace(goal, retirements=others))
    if seen.is_replacing_authority:
        return AwaitAuthority()
    if retirement.generation:
        return RenewAuthority()
    revoked = replace(retirement, generation=seen.generation + 1)
    return RecordGoal(replace(goal, retirements=(*others, revoked)))
