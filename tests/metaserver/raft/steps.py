"""Steps of scripted Raft tests: groups in a given state, and control of their messages."""

from tidefs.fs.codec import decode
from tidefs.fs.messages.raft import Append, Configuration
from tidefs.metaserver.raft.contract import Envelope, HardState, Kind, Record, Role

from .harness import TIMING, World


def said(world, sender, receiver, kind):
    """The messages of one type in flight between two members."""
    return [
        packet.envelope.message
        for packet in world.network.flying(sender, receiver)
        if isinstance(packet.envelope.message, kind)
    ]


def timeout_over(world):
    """Advance time without ticks, until every member would grant a vote."""
    world.now_ns += 2 * TIMING.election_min_ns


def impatient(world, server):
    """Advance time until this member starts a pre-vote; no other member ticks."""
    timeout_over(world)
    for _ in range(3):
        if world[server].running.role is Role.PRE_CANDIDATE:
            return
        world.now_ns = max(world.now_ns, world.due_ns(world[server]))
        world[server].tick()
    raise AssertionError(f"{server} does not stand")


def with_logs(*terms, voters=(1, 2, 3), monitor=None):
    """A group with these logs, one list of terms each, on the disks."""
    world = World(voters, monitor=monitor)
    for server, log in zip(voters, terms, strict=True):
        disk = world[server].disk
        disk.hard_state = HardState(max(map(max, terms)), 0)
        disk.write([Record(term, index, b"%d" % term) for index, term in enumerate(log, 1)])
        world.monitor.persisted(world[server], disk.records)
    return world.start()


def led(voters=(1, 2, 3)):
    """An up-to-date group with leader 1; messages must be delivered explicitly."""
    world = World(voters).start()
    world.elect(1)
    world.run(2 * TIMING.heartbeat_ns)
    assert world[1].leads
    world.settle()
    return world


def bodies(server):
    """The records that a member has applied, excluding Raft's own."""
    return [record.body for record in server.applied if record.kind is Kind.ENTRY]


def terms(server):
    return [record.term for record in server.disk.records]


def append(world, to, term, previous, records, commit=0, sender=1):
    """Inject an Append as if ``sender`` had sent it."""
    message = Append(term, *previous, commit, len(records), [])
    found = [Record(one, index, b"%d" % one) for index, one in enumerate(records, previous[0] + 1)]
    return world[to].step(Envelope(sender, to, message, tuple(found)))


def grown(*spares, voters=(1, 2, 3)):
    """A group with leader 1, and spare servers that can join."""
    world = World(voters)
    for spare in spares:
        world.add(spare)
    world.start()
    world.elect(1)
    world.run(2 * TIMING.heartbeat_ns)
    world.settle()
    return world


def catch_up(world, *learners):
    """Add the servers as learners, and replicate the log to them."""
    world[1].change(world[1].running.configuration.voters, learners)
    world.run(3 * TIMING.heartbeat_ns)
    world.settle()


def logged(server):
    """The configurations in its log: (voters, voters before) of each."""
    found = [record for record in server.disk.records if record.kind is Kind.MEMBERS]
    return [
        (one.voters, one.voters_before)
        for one in (decode(Configuration, record.body) for record in found)
    ]


def exchange(world, leader, follower):
    """Deliver the leader's messages to a member, and the replies."""
    world.deliver_all(leader, follower)
    world.deliver_all(follower, leader)
