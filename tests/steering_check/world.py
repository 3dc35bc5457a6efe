"""A model of up to five machines around the real planner and Raft's real configuration changes.

One chunk stands for all. A leader has only timers and its planner, so a failover resets the timers;
a step that was not committed has not happened.
"""

from collections.abc import Iterator
from itertools import combinations
from typing import NamedTuple

from tidefs.fs.messages.access import OWNER
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.raft import ChangeMembers, Configuration
from tidefs.metaserver.raft import reconfiguration
from tidefs.metaserver.state.tables.goal import Goal, Retirement
from tidefs.metaserver.steering import planner, steps
from tidefs.metaserver.steering.observation import Health, Observation, Storage

Ids = frozenset[int]
NONE: Ids = frozenset()
STORAGE = 9
"""Machine m has the chunkserver 10 m + 9, and metaservers from 10 m + 1. Its access is m."""


class Setting(NamedTuple):
    """``sites``: of each machine. ``founders``: the metaservers of machine 0. ``settled``: how many
    machines have joined, undisturbed, before the search begins."""

    sites: str
    crashes: int
    retirements: int
    founders: int = 1
    stays_single: bool = False
    requests: int = 0
    settled: int = 1


class World(NamedTuple):
    voters: Ids
    before: Ids = NONE
    learners: Ids = NONE
    removed: Ids = NONE
    joined: int = 1
    down: Ids = NONE
    """Machines."""
    dead: Ids = NONE
    """Machines that have been down for long."""
    unsteady: Ids = NONE
    """Spares that have not kept up for long."""
    behind: Ids = NONE
    exited: Ids = NONE
    chunkservers: Ids = frozenset({STORAGE})
    draining: Ids = NONE
    holders: Ids = frozenset({STORAGE})
    replicas: int = 1
    accesses: Ids = NONE
    generation: int = 0
    is_replacing: bool = False
    with_key: Ids = frozenset({0})
    """The machines that know the key of the newest authority."""
    retirements: tuple[Retirement, ...] = ()
    retired: Ids = NONE
    change: tuple[Ids, Ids] | None = None
    crashes: int = 0
    requests: int = 0


def place(server):
    return ServerAddress(server, "", [f"tcp:m:{server}"])


def subsets(ids):
    return (frozenset(some) for size in range(len(ids) + 1) for some in combinations(ids, size))


class Model:
    def __init__(self, setting: Setting):
        self.setting = setting
        self.first = World(frozenset(range(1, setting.founders + 1)))
        while self.first.joined < setting.settled:
            _, self.first = next(self.commands(self.first))
            while step := next(self.progress(self.first), None):
                _, self.first = step

    def plain(self, world):
        """The world without the facts that no later event depends on."""
        servers = world.voters | world.before | world.learners | world.chunkservers
        up = frozenset(server for server in servers if self.is_up(world, server))
        return world._replace(
            down=world.down - world.retired,
            dead=world.dead & {server // 10 for server in world.voters | world.learners},
            unsteady=world.unsteady & up,
            behind=world.behind & (up | world.voters),
            exited=world.exited & (servers | world.removed),
        )

    def site(self, server):
        return self.setting.sites[server // 10]

    def is_up(self, world, server):
        return server // 10 not in world.down and server not in world.exited

    def has_majority(self, world, lost_sites=()):
        return all(
            2 * sum(self.is_up(world, one) and self.site(one) not in lost_sites for one in voters)
            > len(voters)
            for voters in (world.voters, world.before or world.voters)
        )

    def survived(self, world):
        """The losses of sites that the names survive, and those that the chunk survives. By trial,
        so that it shares nothing with the planner."""
        fatal = (
            lost for lost in subsets({*self.setting.sites}) if not self.has_majority(world, lost)
        )
        stored = {self.site(holder) for holder in world.holders if self.is_up(world, holder)}
        return len(next(fatal)) - 1, len(stored) - 1

    # --- what the leader sees ----------------------------------------------------------------

    def group(self, world):
        places = map(place, sorted(world.voters | world.before | world.learners))
        lists = (world.voters, world.before, world.learners)
        return Configuration(*map(sorted, lists), list(places), sorted(world.removed))

    def goal(self, world):
        change = world.change and ChangeMembers(
            [*map(place, sorted(world.change[0]))], sorted(world.change[1])
        )
        return Goal(self.setting.stays_single, change, world.retirements)

    def health(self, world, server):
        if not self.is_up(world, server):
            return Health.DEAD if server // 10 in world.dead else Health.DOWN
        if server in world.behind:
            return Health.BEHIND
        return Health.CURRENT if server in world.unsteady else Health.STEADY

    def observe(self, world):
        members = world.voters | world.learners
        leaving = planner.retiring_servers(self.goal(world))
        offers = [10 * machine + 1 for machine in sorted(world.accesses)]
        storages = {}
        for server in sorted(world.chunkservers):
            is_up = self.is_up(world, server)
            is_empty = is_up and server not in world.holders
            storages[server] = Storage(is_up, server in world.draining, is_empty)
        return Observation(
            self.group(world),
            {server: self.health(world, server) for server in sorted(members)},
            {server: self.site(server) for server in members | world.chunkservers},
            storages,
            [place(one) for one in offers if self.is_up(world, one) and one not in leaving],
            world.replicas,
            3,
            world.accesses,
            world.generation,
            world.is_replacing,
        )

    # --- what the cluster does by itself -----------------------------------------------------

    def progress(self, world) -> Iterator[tuple[object, World]]:
        if not self.has_majority(world):
            return
        if world.before:
            yield "C_new", self._regrouped(world, reconfiguration.after_joint(self.group(world)))
        else:
            for step, _ in planner.next_steps(self.goal(world), self.observe(world)):
                if isinstance(step, steps.Action) and (after := self._perform(world, step)):
                    yield step, after
                    break
        yield from self._time_passes(world)
        yield from self._replication(world)

    def _time_passes(self, world):
        for server in sorted(world.behind):
            if self.is_up(world, server):
                yield f"{server} catches up", world._replace(behind=world.behind - {server})
        if ready := {one for one in world.unsteady - world.behind if self.is_up(world, one)}:
            yield "spares become steady", world._replace(unsteady=world.unsteady - ready)
        silent = world.down & {server // 10 for server in world.voters | world.learners}
        if silent - world.dead:
            yield "an hour passes", world._replace(dead=silent)
        if world.is_replacing:
            after = world._replace(is_replacing=False, generation=world.generation + 1)
            yield "the authority is replaced", after

    def _replication(self, world):
        """Copy to another site while replicas are missing; then delete from a draining server."""
        up = {server for server in world.chunkservers if self.is_up(world, server)}
        good = (world.holders & up) - world.draining
        if len(good) >= world.replicas:
            if drained := world.holders & up & world.draining:
                yield "drained", world._replace(holders=world.holders - drained)
        elif world.holders & up:
            used = {self.site(server) for server in good}
            for target in sorted(up - world.holders - world.draining):
                if self.site(target) not in used:
                    yield f"copy to {target}", world._replace(holders=world.holders | {target})
                    break

    def _perform(self, world, step):
        """The world after a step; None if the leader's executor refuses it."""
        match step:
            case steps.Regroup(voters, learners, places):
                group = reconfiguration.plan_change(self.group(world), voters, learners, places)
                after = self._regrouped(world, group)
            case steps.RecordGoal(goal):
                names = {one.machine for one in world.retirements}
                done = {int(name) for name in names - {one.machine for one in goal.retirements}}
                after = world._replace(
                    retirements=goal.retirements,
                    retired=world.retired | done,
                    change=goal.change and world.change,
                )
            case steps.RaiseReplicas(replicas):
                after = world._replace(replicas=replicas)
            case steps.BeginDrain(servers):
                after = world._replace(draining=world.draining.union(servers))
            case steps.DismissServers(servers):
                after = world._replace(exited=world.exited.union(servers))
            case steps.ForgetStorage(servers):
                after = self._forgotten(world, frozenset(servers))
            case steps.RevokeMachine(access):
                after = world._replace(accesses=world.accesses - {access})
            case steps.RenewAuthority():
                after = self._renewing(world)
        return after

    def _renewing(self, world):
        members = frozenset(server // 10 for server in world.voters | world.learners)
        return world._replace(is_replacing=True, with_key=members)

    def _forgotten(self, world, servers):
        if world.holders & servers and not any(
            self.is_up(world, holder) for holder in world.holders - servers
        ):
            return None
        return world._replace(
            chunkservers=world.chunkservers - servers,
            holders=world.holders - servers,
            draining=world.draining - servers,
        )

    def _regrouped(self, world, group):
        voters, learners = frozenset(group.voters), frozenset(group.learners)
        new = learners - world.learners - world.voters - world.before
        return world._replace(
            voters=voters,
            before=frozenset(group.voters_before),
            learners=learners,
            removed=frozenset(group.removed),
            behind=(world.behind | new) & (voters | learners),
            unsteady=(world.unsteady | new) & learners,
            with_key=world.with_key | {server // 10 for server in new},
        )

    # --- faults and commands -----------------------------------------------------------------

    def faults(self, world) -> Iterator[tuple[str, World]]:
        for machine in sorted({*range(world.joined)} - world.retired):
            if machine in world.down:
                own = frozenset(one for one in world.learners if one // 10 == machine)
                after = world._replace(
                    down=world.down - {machine},
                    dead=world.dead - {machine},
                    behind=world.behind | own,
                    unsteady=world.unsteady | own,
                )
                yield f"{machine} returns", after
            elif world.crashes < self.setting.crashes:
                after = world._replace(down=world.down | {machine}, crashes=world.crashes + 1)
                yield f"{machine} crashes", after
        yield "failover", world._replace(dead=NONE, unsteady=world.learners)

    def commands(self, world) -> Iterator[tuple[str, World]]:
        """Any retirement is accepted, also one that the leader would refuse at once: faults could
        lead to the same state later."""
        if not self.has_majority(world):
            return
        new = world.joined
        if new < len(self.setting.sites) and not world.is_replacing:
            after = world._replace(
                joined=new + 1,
                accesses=world.accesses | {new},
                chunkservers=world.chunkservers | {10 * new + STORAGE},
            )
            yield f"{new} joins", after
        leaving = world.retired | {int(one.machine) for one in world.retirements}
        if len(leaving) < self.setting.retirements and not world.before:
            for machine in sorted({*range(world.joined)} - leaving):
                own = range(1, (1 if machine else self.setting.founders) + 1)
                servers = tuple(10 * machine + number for number in (*own, STORAGE))
                added = Retirement(str(machine), servers, machine or OWNER, has_key=True)
                yield f"retire {machine}", world._replace(retirements=(*world.retirements, added))
        if world.requests < self.setting.requests and not world.before:
            yield from self._requests(world._replace(requests=world.requests + 1))

    def _requests(self, world):
        if not world.is_replacing:
            yield "replace-authority", self._renewing(world)
        spares = sorted(world.learners - planner.retiring_servers(self.goal(world)))
        for new in combinations(spares, 2):
            yield f"add {new}", world._replace(change=(frozenset(new), NONE))
        for new in spares:
            for old in sorted(world.voters):
                change = frozenset({new}), frozenset({old})
                yield f"replace {old} by {new}", world._replace(change=change)
