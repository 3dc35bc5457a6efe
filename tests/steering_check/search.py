"""Visits every state of a setting, and checks each step and each state in which nothing is due."""

from graphlib import CycleError, TopologicalSorter

from tidefs.metaserver.steering import planner, steps

from .world import STORAGE, Model, Setting, World, subsets


class WrongStepError(Exception):
    pass


def explore(setting: Setting) -> int:
    """Return the number of states. Raises WrongStepError with the shortest history."""
    model = Model(setting)
    came_from = {model.first: None}
    successors = {}
    queue = [model.first]
    for world in queue:
        progress = [(event, model.plain(after)) for event, after in model.progress(world)]
        successors[world] = [after for _, after in progress]
        for event, after in progress:
            if wrong := _wrong_step(model, world, event, after):
                raise WrongStepError(f"{wrong}: {[*_history(came_from, world), event]}")
        if wrong := _wrong_state(world) or (not progress and _unreached(model, world)):
            raise WrongStepError(f"{wrong}: {_history(came_from, world)}")
        others = [*model.faults(world), *model.commands(world)]
        for event, after in [*progress, *((event, model.plain(after)) for event, after in others)]:
            if after not in came_from:
                came_from[after] = world, event
                queue.append(after)
    try:
        TopologicalSorter(successors).prepare()
    except CycleError as error:
        raise WrongStepError(
            f"steps without end: {_history(came_from, error.args[1][0])}"
        ) from None
    return len(queue)


def _history(came_from, world):
    events = []
    while came_from[world] is not None:
        world, event = came_from[world]
        events.insert(0, event)
    return events


def _wrong_step(model: Model, world: World, event: object, after: World) -> str:
    if isinstance(event, str) and event != "C_new":
        return ""
    if (after.voters, after.before) != (world.voters, world.before) and _may_split(world, after):
        return "two clusters"
    (names, chunk), (names_after, chunk_after) = model.survived(world), model.survived(after)
    if world.change is not None:  # an administrator may ask for less, but not for an outage
        names = min(names, 0)
    if names_after < names or chunk_after < chunk or not after.holders:
        return "survives less"
    if after.replicas < world.replicas:
        return "fewer replicas"
    return _wrong_vote(model, world, event, after)


def _wrong_vote(model: Model, world: World, event: object, after: World) -> str:
    if (after.voters - world.voters) & world.behind:
        return "a vote without the log"
    if model.setting.stays_single and not world.change and len(after.voters) > len(world.voters):
        return "more voters than were asked for"
    is_unasked = isinstance(event, steps.Regroup) and not (world.change or world.retirements)
    is_spread = len({model.site(voter) for voter in world.voters}) == len(world.voters)
    is_early = any(voter // 10 not in world.dead for voter in world.voters - after.voters)
    return "a voter is replaced too soon" if is_unasked and is_spread and is_early else ""


def _may_split(world: World, after: World) -> bool:
    """Whether a partition could give each of two successive configurations a majority."""

    def decides(group: World, part: frozenset[int]) -> bool:
        sets = (group.voters, group.before or group.voters)
        return all(2 * len(part & voters) > len(voters) for voters in sets)

    members = world.voters | world.before | after.voters | after.before
    return any(decides(world, part) and decides(after, members - part) for part in subsets(members))


def _wrong_state(world: World) -> str:
    servers = world.voters | world.before | world.learners | world.chunkservers
    if world.retired & (world.accesses | world.with_key | {server // 10 for server in servers}):
        return "a retired machine has a server, access or the key"
    return ""


def _unreached(model: Model, world: World) -> str:
    """What is missing from the goal, although the machines that are up would suffice."""
    if not model.has_majority(world):
        return ""
    if world.change is not None:
        needed = (world.voters | world.change[0]) - world.change[1]
        is_possible = all(model.is_up(world, server) for server in needed)
        return "a change of the members is stuck" if is_possible else ""
    leaving = planner.retiring_servers(model.goal(world))
    usable = {
        server
        for server in world.voters | world.learners | world.chunkservers
        if model.is_up(world, server) and server not in leaving
    }
    with_vote = {model.site(server) for server in usable if server % 10 != STORAGE}
    storing = {model.site(server) for server in usable if server % 10 == STORAGE}
    has_data = any(model.is_up(world, holder) for holder in world.holders)
    if world.replicas < min(3, len(storing)):
        return "too few replicas"
    if len(with_vote) < max(3, len(world.voters)) or len(storing) < 3 or not has_data:
        return ""
    if world.retirements:
        return "a retirement is stuck"
    names, chunk = model.survived(world)
    is_single = model.setting.stays_single and len(world.voters) == 1
    return "the redundancy is not full" if chunk < 2 or (names < 1 and not is_single) else ""
