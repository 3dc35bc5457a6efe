"""A group of three metaserver processes, and a session that follows its leader."""

import itertools

import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import TideError
from tidefs.fs.messages import meta, raft
from tidefs.fs.ports import Ports
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import Mutation, connect, no_requests
from tidefs.tests.live_cluster import LiveServer
from tidefs.tests.patient_clock import PatientClock

from .live import TIMEOUT_S, until

CONFIG = """
cluster = "cluster"
server = {server}
host = "here"
data = "{directory}/{server}/data"
listen = ["unix:{directory}/meta-{server}.sock"]
ready_file = "{directory}/{server}/ready"
replicas = 1
checkpoint_entries = 300
session_lease = "10m"
election_timeout = "{election_timeout}"
"""
MEMBER = """
[[members]]
server = {server}
host = "here"
addresses = ["unix:{directory}/meta-{server}.sock"]
"""
SERVERS = (1, 2, 3)


class Processes:
    """The configuration of the members, and requests to those that run.

    ``members`` has every member by its id. ``running`` has the ids of the members that were
    started, and have not been killed or terminated since.
    """

    nursery: trio.Nursery

    def __init__(self, directory):
        self.directory = directory
        self.ports = Ports(
            PatientClock(), RealRandomness(), RealDisk(str(directory)), RealNetwork()
        )
        self.members = {}
        self.running = set()
        for server in SERVERS:
            (directory / str(server)).mkdir()
            self.members[server] = LiveServer("metaserver", directory / str(server))
            self.configure(server)

    def configure(self, server, members=SERVERS, election_timeout="250ms"):
        text = CONFIG.format(
            directory=self.directory, server=server, election_timeout=election_timeout
        )
        for member in members:
            text += MEMBER.format(directory=self.directory, server=member)
        self.members[server].config.write_text(text)

    def run(self, server, *options):
        return self.members[server].run(*options)

    async def start(self, server):
        self.members[server].start()
        self.running.add(server)
        await until(self.members[server].is_ready)

    def kill(self, server):
        self.running.remove(server)
        self.members[server].kill()

    def terminate(self, server):
        """Returns the member, whose process may still run."""
        self.running.remove(server)
        self.members[server].terminate()
        return self.members[server]

    def close(self):
        for member in self.members.values():
            member.kill()

    async def connect(self, server):
        address = f"unix:{self.directory}/meta-{server}.sock"
        hello = Identity("", "client", 0).hello()
        return await connect(self.ports, address, hello, no_requests, self.nursery)

    async def ask(self, server, request):
        peer = await self.connect(server)
        try:
            return await peer.call(request)
        finally:
            peer.close("asked")

    async def tell(self, server, request):
        """Query a member about itself, retrying if the end of its term closes the connection."""
        with trio.fail_after(TIMEOUT_S):
            while True:
                try:
                    return await self.ask(server, request)
                except TideError as error:
                    if not error.retryable:
                        raise

    async def leader(self):
        """Return the id of the leader, once it serves requests."""
        with trio.fail_after(TIMEOUT_S):
            for server in itertools.cycle(sorted(self.running)):
                try:
                    await self.ask(server, meta.GetStatus())
                except TideError:
                    await trio.sleep(0.01)
                else:
                    return server
        raise AssertionError

    async def digests(self):
        return [await self.tell(server, raft.GetDigest()) for server in sorted(self.running)]


class Caller:
    """A session that resumes at the current leader."""

    def __init__(self, group):
        self.group = group
        self.peer = None
        self.session = 0
        self.sequence = 0

    async def call(self, request, sequence=0):
        with trio.fail_after(TIMEOUT_S):
            while True:
                try:
                    if self.peer is None:
                        await self.connect()
                    mutation = Mutation(self.session, 0, sequence) if sequence else None
                    return await self.peer.call(request, mutation=mutation, timeout_ms=2_000)
                except TideError as error:
                    if not error.retryable:
                        raise
                    if self.peer is not None:
                        self.peer.close("looking for the leader")
                    self.peer = None
                await trio.sleep(0.01)

    async def connect(self):
        peer = await self.group.connect(await self.group.leader())
        if self.session:
            await peer.call(meta.ResumeSession(self.session, [], []))
        else:
            self.session = (await peer.call(meta.OpenSession(b"n" * 16, "here", 1))).session
        self.peer = peer

    async def change(self, request):
        self.sequence += 1
        return await self.call(request, self.sequence)

    async def create(self, name):
        request = meta.Create(1, name.encode(), Kind.FILE, 0o644, 0, 0, 0, True, False)
        return (await self.change(request)).attributes.inode

    async def names(self):
        listing = await self.call(meta.ReadDirectory(1, 0, 1_000))
        return {entry.name.decode() for entry in listing.entries}
