"""The leader's tasks around the product's `tail_phases.py`, after
`metaserver/service/tail_recovery.py` and `metaserver/chunks/settling.py`; and the other client.
"""

from tidefs.metaserver.chunks import tail_phases
from tidefs.metaserver.chunks.tail_phases import Phase
from tidefs.metaserver.state.entries import CutTail, DropWriter, EndSession, GrantChunk
from tidefs.metaserver.state.tables.chunks import NO_CUT

from .parts import FIRST, HANDLE, OTHER, commit
from .replicas import copied, with_version, written
from .world import Fence, Role, Stage, Task
from .writer import OTHER_LETTERS, wants_grant


def leader_steps(world):
    yield from _session_steps(world)
    if world.other_calls and not world.other_waits:
        after = world._replace(other_calls=world.other_calls - 1, other_waits=True)
        yield None, "the other client opens the file", after
    if world.task is None:
        yield from _starting_steps(world)
    else:
        yield from _task_steps(world, world.task)
    if "failover" in world.faults:
        yield "failover", "the leader fails", _ended(world)._replace(lapsed=0)


def _session_steps(world):
    """A new leader resumes a session whose end is not logged."""
    metadata, writer, lapsed = world.metadata, world.writer, world.lapsed
    for session in metadata.writers:
        if session == lapsed or session not in metadata.sessions:
            after, _ = world.after(DropWriter(session, [HANDLE], failed=True))
            yield None, "the leader doubts the chunk", after
    if lapsed and lapsed not in metadata.writers:
        after, _ = world.after(EndSession(lapsed, expired=True))
        lease = 0 if world.lease == lapsed else world.lease
        yield None, f"session {lapsed} ends", after._replace(lapsed=0, lease=lease)
    elif lapsed:
        return
    elif writer is None:
        session = world.lease or (metadata.tail and metadata.tail.session)
        if session in metadata.sessions:
            yield None, f"session {session} expires", world._replace(lapsed=session)
    elif "pause" in world.faults and FIRST in metadata.sessions:
        yield "pause", f"session {FIRST} expires", world._replace(lapsed=FIRST)


# --- the start of a task


def _starting_steps(world):
    metadata, tail = world.metadata, world.metadata.tail
    is_next = world.other_waits and not world.lease
    if is_next and OTHER not in metadata.hidden_from:
        yield None, "the other client only reads", world._replace(other_waits=False)
        yield None, "a grant for the other client begins", _granting(world, OTHER)
    if wants_grant(world):
        yield None, "a grant for the writer begins", _granting(world, world.writer.session)
    if tail is not None:
        may_hold_lease = tail.session in metadata.sessions and tail.session != world.lapsed
        recovery = tail_phases.begin(tail.token, may_hold_lease=may_hold_lease)
        if recovery.phase is Phase.RECALLING and is_next:
            recovery = tail_phases.recalled(recovery)
        if recovery.phase is not Phase.RECALLING and (is_next or not may_hold_lease):
            recovery = recovery if metadata.is_growing else tail_phases.obsolete(recovery)
            yield None, "a recovery begins", _in_phase(world._replace(task=Task()), recovery)
    if "repair" in world.faults and any(_is_spare(world, one) for one in world.replicas):
        yield "repair", "a repair begins", _fencing(world, Task())


def _is_spare(world, replica):
    return replica.is_up and replica.version < world.metadata.chunk.version


def _granting(world, session):
    if world.metadata.chunk.cut == NO_CUT:
        world, _ = world.after(CutTail(HANDLE))
    return _fencing(world, Task(session, cut=world.metadata.chunk.cut))


def _fencing(world, task):
    logged = world.metadata.chunk.version
    used = [max(one.version, one.fence.version if one.fence else 0) for one in world.replicas]
    fence = Fence(logged, max(used) + 1, task.cut)

    def ask(one):
        is_good = one.is_up and one.version >= logged
        return one._replace(fence=fence, role=Role.ASKED) if is_good else one

    task = task._replace(stage=Stage.FENCING, version=fence.version)
    return world.with_each(ask)._replace(task=task)


def _ended(world):
    world = world.with_each(lambda one: one._replace(role=None, answer=None) if one.role else one)
    return world._replace(task=None)


# --- settling


def _task_steps(world, task):
    awaited = Role.ASKED if task.stage is Stage.FENCING else Role.NEEDS_COPY
    if task.stage is Stage.SETTLED and task.recovery.phase is Phase.READING:
        awaited = Role.FENCED
    pending = [(at, one) for at, one in enumerate(world.replicas) if one.role is awaited]
    for at, replica in pending:
        if "timeout" in world.faults:
            after = world.with_replica(at, replica._replace(role=None))
            yield "timeout", f"a request to replica {at} times out", after
        if awaited is Role.NEEDS_COPY:
            yield from _copy_steps(world, at, replica)
        elif awaited is Role.FENCED:
            after = replica._replace(disk=replica.data, role=Role.ANSWERED, answer=replica.end)
            yield None, f"replica {at} syncs and states its end", world.with_replica(at, after)
    if pending:
        return
    if task.stage is Stage.FENCING:
        yield from _comparing_steps(world, task)
    elif task.stage is Stage.COPYING:
        yield None, "the copies are done", _settled(world, task)
    else:
        yield _recovery_step(world, task)


def _comparing_steps(world, task):
    """Any set of identical replicas may win. It always gets another version, which the product
    skips if all replicas have answered and are identical."""
    fenced = dict.fromkeys(one.data for one in world.replicas if one.role is Role.FENCED)
    if not fenced:
        yield None, "no replica has answered", _settled(world, task)
    elif not (task.session or task.recovery):
        after = world.with_each(
            lambda one: one._replace(role=Role.NEEDS_COPY) if _is_spare(world, one) else one
        )
        yield None, "a copy begins", after._replace(task=task._replace(stage=Stage.COPYING))
    else:
        newer = task._replace(stage=Stage.COPYING, version=task.version + 1)
        for data in fenced:
            replicas = tuple(_compared(one, data, newer.version) for one in world.replicas)
            yield None, f"the leader chooses {data}", world._replace(replicas=replicas, task=newer)


def _compared(replica, data, version):
    if replica.role is not Role.FENCED:
        return replica
    if replica.data == data:
        return with_version(replica, version)
    return replica._replace(role=Role.NEEDS_COPY)


def _copy_steps(world, at, target):
    sources = [one for one in world.replicas if one.role is Role.FENCED]
    for source in sources:
        after = copied(target, source)._replace(role=Role.FENCED)
        yield None, f"replica {at} gets a copy with {source.data}", world.with_replica(at, after)
    if not sources:
        yield None, "a copy has no source", world.with_replica(at, target._replace(role=None))


def _holders(world, task):
    return [at for at, one in enumerate(world.replicas) if one.version == task.version]


def _settled(world, task):
    servers = _holders(world, task) if task.stage is Stage.COPYING else []
    if servers and (task.session or task.recovery):
        world, _ = world.after(GrantChunk(HANDLE, task.version, task.cut, task.session))
    if task.recovery is not None:
        return _in_phase(world, tail_phases.settled(task.recovery, servers))
    world, chunk = _ended(world), world.metadata.chunk
    if not (servers and task.session) or chunk.cut_version >= task.version:
        return world
    if task.session == OTHER:
        return _other_appended(world, task.version)
    if not wants_grant(world) or world.writer.session != task.session:
        return world
    world = world.with_each(lambda one: one._replace(is_granted=one.version == task.version))
    return world.with_writer(grant=task.version)


def _other_appended(world, version):
    """Its write, its sync and its Commit are one step."""
    size, history = world.metadata.file.size, world.history
    if not all(one.is_up for one in world.current):
        return world
    letter = bytes([OTHER_LETTERS[world.other_calls]])

    def write(one):
        after = written(one, size, letter)
        return after._replace(disk=after.data) if one.version == version else one

    world, reply = world.with_each(write).after(commit(size + 1, version), OTHER)
    assert reply is not None
    world = world.with_history(
        written=history.written | set(letter), synced=history.synced | set(letter)
    )
    return world._replace(other_waits=False)


# --- the recovery


def _in_phase(world, recovery):
    """The roles of the replicas stand for ``recovery.servers``, which would break the symmetry."""
    task = world.task._replace(recovery=recovery._replace(servers=()), stage=Stage.SETTLED)
    if recovery.phase is Phase.STUCK:
        return _ended(world)
    if recovery.phase is Phase.SETTLING:
        return _fencing(world, task)
    asked = [at for at in recovery.servers if world.replicas[at].is_up]
    replicas = tuple(
        one._replace(role=Role.FENCED if at in asked else None, answer=None)
        for at, one in enumerate(world.replicas)
    )
    return world._replace(replicas=replicas, task=task)


def _recovery_step(world, task):
    recovery, replicas, tail = task.recovery, list(enumerate(world.replicas)), world.metadata.tail
    if recovery.phase is Phase.READING:
        answers = {at: one.answer for at, one in replicas if one.role is Role.ANSWERED}
        recovery = recovery._replace(servers=tuple(_holders(world, task)))
        recovery = tail_phases.read(recovery, answers)
        return None, f"the leader chooses {recovery.end}", _in_phase(world, recovery)
    if recovery.phase is Phase.EXCLUDING:
        servers, version = [at for at, one in replicas if one.role], task.version + 1
        if servers:
            world = world.with_each(lambda one: with_version(one, version) if one.role else one)
            world, _ = world.after(GrantChunk(HANDLE, version, NO_CUT))
        after = _in_phase(world, tail_phases.excluded(recovery, servers))
        return None, f"only the replicas {servers} stay current", after
    if tail is not None:  # it may have been replaced, so the entry has the token of the recovery
        world, _ = world.after(tail_phases.entry(recovery, tail._replace(token=recovery.token)))
    return None, "the leader logs KeepTail", _ended(world)
