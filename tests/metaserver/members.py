"""Test members that record the messages they receive over local sockets."""

from contextlib import asynccontextmanager

import trio
from tidefs.fs.messages.hello import METASERVER
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.raft import Greet
from tidefs.fs.ports import Ports
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import serve
from tidefs.metaserver.replication.peers.addresses import MemberAddresses
from tidefs.metaserver.replication.peers.transport import Transport
from tidefs.tests.patient_clock import PatientClock

CLUSTER = "sea"
HOST = "here"


def place(server, *addresses):
    return ServerAddress(server, HOST, list(addresses))


class TestMember:
    """A member that consists only of a listener and a transport."""

    __test__ = False

    def __init__(self, server, address, configured=(), *, cluster=CLUSTER, ports=None):
        self.server = server
        self.address = address
        self.identity = Identity(cluster, METASERVER, server)
        self.ports = ports or Ports(PatientClock(), RealRandomness(), None, RealNetwork())
        self.directory = MemberAddresses(server, HOST, configured)
        self.heard = []
        self.peers = []
        self.others = {}
        """Handlers for other requests, by request type."""

    @property
    def place(self):
        return place(self.server, self.address)

    def handle(self, incoming):
        if incoming.is_notice:
            self.heard.append(self.group.received(incoming))
            return None
        if isinstance(incoming.request, Greet):
            return self.group.greeted(incoming)
        return self.others[type(incoming.request)](incoming)

    def deliver(self, envelope):
        """Record a message received on an outgoing connection."""
        self.heard.append(envelope)

    def messages(self):
        return [envelope.message for envelope in self.heard]

    @asynccontextmanager
    async def living(self):
        """Run the member until the block ends, then stop it as if its process were killed."""
        async with trio.open_nursery() as nursery:
            listener = await self.ports.network.listen(self.address)
            self.group = Transport(
                self.ports,
                self.identity,
                self.directory,
                self.deliver,
                lambda server: None,
                nursery,
            )
            nursery.start_soon(
                serve,
                self.ports,
                listener,
                self.identity,
                self.handle,
                nursery,
                self.peers.append,
            )
            self.nursery = nursery
            try:
                yield self
            finally:
                listener.close()
                nursery.cancel_scope.cancel()


def members_of(directory, count):
    """Return ``count`` members with sockets in ``directory``, each configured with all
    addresses."""
    places = [place(n, f"unix:{directory}/{n}.sock") for n in range(1, count + 1)]
    return [TestMember(one.server, one.addresses[0], places) for one in places]


async def until(condition):
    with trio.fail_after(60):
        while not condition():  # noqa: ASYNC110
            # also works with virtual time, which advances only while all tasks wait
            await trio.sleep(0.001)
