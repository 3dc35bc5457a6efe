"""A group of metaservers in this process, over real sockets, and clients that follow its leader."""

import itertools
import time

import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta, raft
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.process.config import Duration
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import Mutation
from tidefs.metaserver.config import MemberConfig
from tidefs.metaserver.storage.data_directory import format_directory
from tidefs.tests.patient_clock import PatientClock

from .live import CLUSTER, TIMEOUT_S, Metaserver, until

SENT_AGAIN = (Code.NOT_LEADER, Code.UNAVAILABLE, Code.DISCONNECTED, Code.BUSY, Code.TIMED_OUT)


EPOCH_NS = time.time_ns() - PatientClock().monotonic_ns()


class SetClock(PatientClock):
    """The clocks of a machine that may have been suspended and whose wall clock may be wrong.

    The wall clock also stops while this process is stalled.
    """

    ahead_ns = 0
    slept_ns = 0

    def asleep_ns(self):
        return self.slept_ns

    def wall_ns(self):
        return EPOCH_NS + self.monotonic_ns() + self.ahead_ns


class Member(Metaserver):
    """A member of the group. Its disk survives restarts."""

    def __init__(self, directory, place, founders, nursery, **options):
        super().__init__(
            directory,
            nursery,
            server=place.server,
            listen=place.addresses,
            host=place.host,
            members=[
                MemberConfig(server=one.server, host=one.host, addresses=one.addresses)
                for one in founders
            ],
            raft_heartbeat=Duration(20),
            election_timeout=Duration(300),  # each step can be slow on a busy machine
            session_lease=Duration(5_000),
            **options,
        )
        self.server = place.server
        (self.address,) = place.addresses
        self.place = place
        self.running = False
        self.clock = SetClock()

    def ports(self):
        return super().ports()._replace(clock=self.clock)

    async def format(self, *, join=False):
        founders = None if join else self.config.founders("test")
        identity = Identity(CLUSTER, "metaserver", self.server)
        await format_directory(self.disk, identity, "data", founders)
        return self

    async def start(self):
        await super().start()
        self.running = True
        return self

    async def _run(self, *, task_status):
        await super()._run(task_status=task_status)
        self.running = False

    async def stop(self, *, crash=False):
        self.running = False
        await super().stop(crash=crash)

    async def ask(self, request, timeout_ms=20_000):
        """Send a request to this member on a new connection."""
        peer = await self.connect()
        try:
            return await peer.call(request, timeout_ms=timeout_ms)
        finally:
            peer.close("asked")

    async def status(self):
        return await self.tell(raft.GetMember())

    async def tell(self, request):
        """Send a request about the member itself, which it answers in any role."""
        while True:
            try:
                return await self.ask(request)
            except TideError as error:
                if error.code is not Code.DISCONNECTED:
                    # DISCONNECTED: the member has just stepped down and closed its connections
                    raise


def address_of(directory, server):
    return f"unix:{directory}/meta-{server}.sock"


class LiveGroup:
    """A group with its members by number. The first ``count`` members are the founders."""

    def __init__(self, directory, nursery, count, **options):
        self.directory = directory
        self.nursery = nursery
        self.options = options
        self.founders = list(range(1, count + 1))
        self.members = {n: self._member(n) for n in self.founders}

    def _member(self, server, **options):
        founders = [*map(self._place_of, self.founders)]
        options = self.options | options
        return Member(self.directory, self._place_of(server), founders, self.nursery, **options)

    def _place_of(self, server):
        return ServerAddress(server, "here", [address_of(self.directory, server)])

    async def start(self):
        for member in self.members.values():
            await member.format()
            await member.start()
        return self

    async def newcomer(self, server, **options):
        """Start another member, which waits to be added to the group."""
        self.members[server] = member = self._member(server, **options)
        await member.format(join=True)
        return await member.start()

    async def spare(self, server):
        """Start another member, which offers itself to the group."""
        return await self.newcomer(server, join=[member.address for member in self.up()])

    def up(self):
        return [member for member in self.members.values() if member.running]

    def others(self, member):
        return [other for other in self.up() if other is not member]

    async def leader(self):
        """Wait until a leader serves requests, and return it."""
        with trio.fail_after(TIMEOUT_S):
            for pause_ms in itertools.chain([0, 1, 5], itertools.repeat(10)):
                await trio.sleep(pause_ms / 1000)
                for member in self.up():
                    if (await member.status()).role != "leader":
                        continue
                    try:
                        await member.ask(meta.GetStatus())
                    except TideError as error:
                        if error.code not in SENT_AGAIN:
                            raise
                    else:
                        return member
        raise AssertionError

    async def agree(self):
        """Wait until all running members have the same applied index, and compare their digests."""
        with trio.fail_after(TIMEOUT_S):
            while True:
                found = [await member.tell(raft.GetDigest()) for member in self.up()]
                if len({one.applied_index for one in found}) == 1:
                    assert len({one.digest for one in found}) == 1, found
                    return
                await trio.sleep(0.01)

    async def ask_leader(self, request, timeout_ms=15_000):
        """Send a request to the current leader and retry as needed, as a command does."""
        with trio.fail_after(TIMEOUT_S):
            while True:
                leader = await self.leader()
                try:
                    return await leader.ask(request, timeout_ms)
                except TideError as error:
                    if error.code not in SENT_AGAIN:
                        raise
                await trio.sleep(0.01)

    async def hand_over(self, to=None):
        """Transfer the leadership, retrying after a timeout, and return the new leader."""
        leader = before = await self.leader()
        with trio.fail_after(TIMEOUT_S):
            while leader is not to if to else leader is before:
                try:
                    await leader.ask(raft.TransferLeadership(to.server if to else 0))
                except TideError as error:
                    if error.code not in SENT_AGAIN:
                        raise
                leader = await self.leader()
        return leader

    async def client(self):
        client = GroupClient(self)
        await client.open_session()
        return client


class GroupClient:
    """A session that resumes at the next leader and resends unanswered requests."""

    def __init__(self, group):
        self.group = group
        self.peer = None
        self.session = 0
        self.sequence = 0
        self.nonce = RealRandomness().bytes(16)

    async def open_session(self):
        opened = await self.call(meta.OpenSession(self.nonce, "here", 1))
        self.session = opened.session

    async def call(self, request, mutation=None):
        """Return the current leader's reply, retrying until there is one."""
        with trio.fail_after(TIMEOUT_S):
            while True:
                try:
                    if self.peer is None:
                        await self._connect()
                    return await self.peer.call(request, mutation=mutation, timeout_ms=3_000)
                except TideError as error:
                    if error.code not in SENT_AGAIN:
                        raise
                    if self.peer is not None:
                        self.peer.close("looking for the leader")
                        self.peer = None
                await trio.sleep(0.01)

    async def _connect(self):
        leader = await self.group.leader()
        peer = await leader.connect()
        if self.session:
            await peer.call(meta.ResumeSession(self.session, [], []))
        self.peer = peer

    async def change(self, request):
        self.sequence += 1
        return await self.call(request, Mutation(self.session, 0, self.sequence))

    async def create(self, name):
        request = meta.Create(1, name.encode(), Kind.FILE, 0o644, 0, 0, 0, True, False)
        return (await self.change(request)).attributes.inode

    async def names(self):
        found, cookie = set(), 0
        while True:
            listing = await self.call(meta.ReadDirectory(1, cookie, 1_000))
            found |= {entry.name.decode() for entry in listing.entries}
            if listing.end:
                return found
            cookie = listing.entries[-1].cookie


__all__ = ["GroupClient", "LiveGroup", "Member", "until"]
