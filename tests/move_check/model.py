"""Three clusters, a command and clients around the product's `move_protocol.py`.

A request that was sent once can arrive at any later time, any number of times, or never. That
includes every partition. A crash of a leader loses what is not in its log, which is the answer that
it was about to log. A killed command takes no further step. The command of the second attempt holds
the mirror's lock, so that the first can no longer copy.
"""

from collections import defaultdict, deque
from enum import IntEnum
from typing import NamedTuple

from tidefs.fs.messages.referrals import MoveProgress, Phase
from tidefs.fs.messages.volumes import VolumeState
from tidefs.metaserver.state import move_protocol as protocol

VOTES = {"source": VolumeState.FROZEN, "target": VolumeState.PREPARED}


class Command(IntEnum):
    FREEZING = 1
    COPYING = 2
    PREPARING = 3


class Party(NamedTuple):
    state: VolumeState = VolumeState.ACTIVE
    move: int | None = None
    answer: Phase | None = None


class World(NamedTuple):
    """``moves`` and ``commands`` have an item for each attempt. ``current``: the parties that have
    every acknowledged write."""

    moves: tuple[MoveProgress, ...] = ()
    commands: tuple[Command, ...] = ()
    path: str = "source"
    source: Party = Party()
    target: Party = Party()
    reports: frozenset = frozenset()
    current: frozenset = frozenset({"source"})
    has_lease: bool = False

    @property
    def writable(self):
        """A client may still know the source when the path no longer leads there."""
        known = sorted({"source", self.path})
        return [one for one in known if getattr(self, one).state is VolumeState.ACTIVE]

    @property
    def is_settled(self):
        is_idle = self.source.move is self.target.move is None
        return is_idle and self.writable == [self.path] and not self.has_open_move

    @property
    def has_open_move(self):
        return any(one.phase is Phase.OPEN for one in self.moves)

    def with_party(self, name, party):
        return self._replace(**{name: party})

    def with_progress(self, move, progress):
        decides = self.moves[move].phase is Phase.OPEN and progress.phase is Phase.COMMITTED
        moves = (*self.moves[:move], progress, *self.moves[move + 1 :])
        return self._replace(moves=moves, path="target" if decides else self.path)

    def after_report(self, name, move, state):
        after = getattr(protocol, f"after_{name}_report")
        return self.with_progress(move, after(self.moves[move], state))


def server_steps(world):
    """The steps that running, connected servers take by themselves."""
    for move, progress in enumerate(world.moves):
        yield f"move {move} times out", world.with_progress(move, protocol.after_abort(progress))
    if world.source.state is VolumeState.MOVED:
        yield "the lease is recalled", world._replace(has_lease=False)
    for name in VOTES:
        state, move, answer = party = getattr(world, name)
        report = name, move, state
        if answer is not None:
            state, reports = protocol.after_answer(state, answer)
            logged = Party(state, move if reports else None)
            yield f"{name} logs {state.name}", world.with_party(name, logged)
        elif move is not None and protocol.may_report(state, has_leases=world.has_lease):
            yield f"{name} reports {state.name}", world._replace(reports=world.reports | {report})
            if report in world.reports:
                yield f"home logs the report of {name}", world.after_report(*report)
                answered = party._replace(answer=world.moves[move].phase)
                yield f"{name} hears {answered.answer.name}", world.with_party(name, answered)


def command_steps(world, attempts):
    last = len(world.moves) - 1
    if len(world.moves) < attempts and world.path == "source" and not world.has_open_move:
        moves, commands = (*world.moves, MoveProgress()), (*world.commands, Command.FREEZING)
        yield "a move begins", world._replace(moves=moves, commands=commands)
    if world.commands[-1:] == (Command.FREEZING,) and world.source.move == last:
        commands = (*world.commands[:-1], Command.COPYING)
        yield "the command sees the freeze", world._replace(commands=commands)
    if world.commands[-1:] == (Command.COPYING,) and world.target.state is VolumeState.ACTIVE:
        commands = (*world.commands[:-1], Command.PREPARING)
        current = frozenset(VOTES if "source" in world.current else ())
        yield "the command copies", world._replace(commands=commands, current=current)
    for move, command in enumerate(world.commands):
        for name, vote in VOTES.items():
            is_sent = name == "source" or command is Command.PREPARING
            if is_sent and protocol.may_join(getattr(world, name).state):
                yield f"{name} joins move {move}", world.with_party(name, Party(vote, move))


def other_steps(world):
    for name in world.writable:
        has_lease = world.has_lease and name != "source"  # only the source can recall it
        yield f"a write to {name}", world._replace(current=frozenset({name}), has_lease=has_lease)
    if world.source.state is not VolumeState.MOVED:
        yield "source grants a lease", world._replace(has_lease=True)
    for name in VOTES:
        yield f"{name} crashes", world.with_party(name, getattr(world, name)._replace(answer=None))
    for report in sorted(world.reports):
        yield f"the report {report} arrives late", world.after_report(*report)
    for move, progress in enumerate(world.moves):
        if protocol.may_forget(progress.phase):
            yield f"home forgets move {move}", world.with_progress(move, protocol.UNKNOWN)


def violation_in(world):
    if len(world.writable) > 1:
        return "two clusters accept writes"
    if not world.current >= {world.path, *world.writable}:
        return "an acknowledged write is lost"
    is_readable = world.has_lease or world.source.state is not VolumeState.MOVED
    return "a read is stale" if is_readable and "source" not in world.current else None


class ViolationError(Exception):
    """Has a shortest sequence of steps."""

    def __init__(self, text, world, parents):
        steps = []
        while parents[world]:
            step, world = parents[world]
            steps.append(step)
        super().__init__("\n".join([text, *reversed(steps)]))


def explore(attempts):
    """Return all reachable states. Raises ViolationError."""
    parents, queue, before = {World(): None}, deque([World()]), defaultdict(list)
    while queue:
        world = queue.popleft()
        if text := violation_in(world):
            raise ViolationError(text, world, parents)
        own = list(server_steps(world))
        for _, after in own:
            before[after].append(world)
        for step, after in (*own, *command_steps(world, attempts), *other_steps(world)):
            if after not in parents:
                parents[after] = step, world
                queue.append(after)
    queue.extend(settling := {one for one in parents if one.is_settled})
    while queue:
        found = set(before[queue.pop()]) - settling
        settling |= found
        queue.extend(found)
    for world in parents:
        if world not in settling:
            raise ViolationError("the servers never finish", world, parents)
    return list(parents)
