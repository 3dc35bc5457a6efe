"""A metaserver and two chunkservers with access control, in one process and in virtual time.

Only the ports are simulated, so no address in a request leads out of the process. TLS is omitted:
the host of a connection determines the principal.
"""

import logging
from contextlib import asynccontextmanager, closing
from functools import partial
from unittest.mock import patch

import trio
from msgspec.structs import replace
from tidefs.chunkserver.config import ChunkserverConfig
from tidefs.chunkserver.node import run_node as run_chunkserver
from tidefs.fs.access.identity_files import AUTHORITY, AUTHORITY_KEY, AuthorityFiles
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import TideError
from tidefs.fs.limits import MIB
from tidefs.fs.messages import chunk, meta
from tidefs.fs.messages.access import OWNER, AddAccess
from tidefs.fs.messages.base import Done
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from tidefs.fs.messages.leases import Downgrade, Downgraded, Recall, Returned
from tidefs.fs.ports import Ports
from tidefs.fs.ports.network import Principal
from tidefs.fs.ports.replace_file import replace_file
from tidefs.fs.process.config import Size
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import Mutation, connect
from tidefs.fs.tls.certificates import new_authority
from tidefs.metaserver.config import MetaserverConfig
from tidefs.metaserver.node import run_node as run_metaserver
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.storage.data_directory import format_directory
from tidefs.metaserver.storage.store_memory import MemoryStore, MemoryStores
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.network import SimulatedNetwork
from tidefs.tests.sim.harness.ports import SimulatedClock, SimulatedRandomness
from tidefs.tests.sim.harness.postman import Postman
from tidefs.tests.sim.harness.trace import Trace

CLUSTER = "fuzzed"
LEADER = "tcp:leader:1"
CHUNKSERVERS = {number: f"tcp:chunks-{number}:1" for number in (0x101, 0x102)}
LMDB_KEY_MAX_BYTES = 511


class LimitedKeys(MemoryKeyValue):
    """Refuses the keys that LMDB cannot store."""

    def put(self, key, value):
        assert 0 < len(key) <= LMDB_KEY_MAX_BYTES, f"a key of {len(key)} bytes"
        super().put(key, value)


class _Stores(MemoryStores):
    async def open_empty(self):
        return MemoryStore(self._disk, LimitedKeys())


class _Errors(logging.Handler):
    """Collects the exceptions that the servers catch and log."""

    def __init__(self):
        super().__init__(logging.ERROR)
        self.found = []
        logging.getLogger("tidefs").addHandler(self)

    def emit(self, record):
        if record.exc_info:
            self.found.append(self.format(record))

    def close(self):
        logging.getLogger("tidefs").removeHandler(self)
        super().close()


class Cluster:
    """``log``: the applied entries. ``errors``: the exceptions in handlers of requests."""

    def __init__(self, nursery, seed, errors):
        self.nursery = nursery
        self.errors = errors
        self.log = []
        self.state = None
        self._seed = seed
        self._speakers = {}
        postman = Postman()
        nursery.start_soon(postman.run_forever)
        self._network = SimulatedNetwork(postman, str(seed), Trace(), lambda packet: ["frames"])

    def ports(self, host, principal):
        """The ports of a new machine."""
        self._speakers[host] = principal
        network = self._network.attach(host)
        adopt = network.adopt

        def vouch(stream):
            stream.principal = self._speakers.get(stream.peer.host)
            adopt(stream)

        network.adopt = vouch
        randomness = SimulatedRandomness(f"{self._seed} {host}")
        return Ports(SimulatedClock(), randomness, CrashDisk(randomness), network)

    async def start(self):
        ports = self.ports("leader", Principal(CLUSTER, METASERVER, 1))
        config = MetaserverConfig(
            cluster=CLUSTER,
            server=1,
            data="data",
            listen=[LEADER],
            replicas=len(CHUNKSERVERS),
            log_segment=Size(MIB),
        )
        identity = Identity(CLUSTER, METASERVER, 1)
        await format_directory(ports.disk, identity, "data", config.founders("leader"))
        secrets, authority = CrashDisk(ports.randomness), new_authority(CLUSTER)
        await replace_file(secrets, AUTHORITY, [authority.certificate])
        await replace_file(secrets, AUTHORITY_KEY, [authority.key])
        stores, files = _Stores(ports.disk), AuthorityFiles(secrets)
        await self.nursery.start(run_metaserver, config, ports, stores, files)
        for number, address in CHUNKSERVERS.items():
            host = address.split(":")[1]
            settings = ChunkserverConfig(
                cluster=CLUSTER,
                server=number,
                data="data",
                listen=[address],
                metaservers=[LEADER],
                host=host,
                identity="vouched for",
                journal_segment=Size(5 * MIB),
                scrub=Size(0),
            )
            its = self.ports(host, Principal(CLUSTER, CHUNKSERVER, number))
            await self.nursery.start(partial(run_chunkserver, settings, its))
        await trio.sleep(2)
        assert self.state.authority() is not None

    async def client(self, access=None):
        """A client on a new machine, with this access or as the owner of the cluster."""
        if access is not None and self.state.access(access.number) is None:
            await (await self.client()).call(AddAccess(access))
            await trio.sleep(0.1)  # the chunkservers get new keys
        principal = Principal(CLUSTER, CLIENT, OWNER if access is None else access.number)
        client = Client(self.ports(f"client-{len(self._speakers)}", principal), self.nursery)
        await client.open_session()
        return client


@asynccontextmanager
async def running(seed=0):
    """A started cluster. No handler of a request may raise an exception."""
    apply = State.apply

    def recording(state, entry):
        if cluster.state is None or cluster.state.tables.kv is state.tables.kv:
            cluster.state = state
            cluster.log.append(entry)
        return apply(state, entry)

    with closing(_Errors()) as errors, patch.object(State, "apply", recording):
        async with trio.open_nursery() as nursery:
            cluster = Cluster(nursery, seed, errors.found)
            await cluster.start()
            yield cluster
            nursery.cancel_scope.cancel()
    assert not errors.found, "\n".join(errors.found)


class Client:
    """A session that sends arbitrary requests and releases each recalled lease at once."""

    def __init__(self, ports, nursery):
        self.session = 0
        self._ports = ports
        self._nursery = nursery
        self._peers = {}
        self._sequence = 0
        nursery.start_soon(self._keep_alive)

    async def open_session(self):
        nonce = self._ports.randomness.bytes(16)
        self.session = (await self.call(meta.OpenSession(nonce, "host", 1, True))).session

    async def _keep_alive(self):
        while True:
            await trio.sleep(4)
            await self.outcome(meta.KeepAlive(self.session))

    async def exchange(self, request, payload=b"", address=LEADER):
        """The reply and its payload."""
        peer = self._peers.get(address)
        if peer is None or peer.closed:
            hello = Identity(CLUSTER, CLIENT, 0).hello()
            peer = await connect(self._ports, address, hello, _give_up, self._nursery)
            self._peers[address] = peer
        self._sequence += 1
        is_mutation = isinstance(request, meta.Change | meta.Compound | chunk.WriteChunk)
        mutation = Mutation(self.session, self._sequence % 8, self._sequence)
        return await peer.exchange(
            request,
            payload=[payload] if payload else (),
            mutation=mutation if is_mutation else None,
        )

    async def call(self, request, payload=b"", address=LEADER):
        return (await self.exchange(request, payload, address))[0]

    async def outcome(self, request, payload=b"", address=LEADER):
        """The reply, or the code of the error."""
        try:
            return await self.call(request, payload, address)
        except TideError as error:
            return error.code

    async def directory(self, parent, name, mode=0o777, uid=0):
        return (await self.call(meta.MakeDirectory(parent, name, mode, uid, uid))).attributes.inode

    async def file(self, parent, name, mode=0o666, uid=0):
        request = meta.Create(parent, name, Kind.FILE, mode, uid, uid, 0, True, False)
        return (await self.call(request)).attributes.inode

    async def patch(self, inode, data):
        """Write the start of an inline file."""
        await self.call(meta.Commit(inode, 0, None, [meta.Patch(0, len(data))], [], 0, False), data)

    async def write(self, inode, data, offset=0):
        """Write to the first chunk of a file, commit, and return the layout."""
        layout = await self.call(meta.GetLayout(inode, 0, 1, True))
        (place,), (capability,) = layout.chunks, layout.capabilities
        first, *chain = place.replicas
        request = chunk.WriteChunk(place.handle, place.version, offset, place.fresh, 0, chain)
        request = replace(request, sync=True, capability=capability)
        await self.call(request, data, first.addresses[0])
        written, base = (
            meta.NewChunk(0, place.handle, place.version),
            layout.attributes.data_version,
        )
        await self.call(meta.Commit(inode, offset + len(data), None, [], [written], base, True))
        return layout

    async def read(self, inode):
        """The set of distinct contents that the replicas of a small file hold."""
        content, inline = await self.exchange(meta.GetContent(inode, 0))
        if content.inline:
            return {bytes(inline)}
        layout, found = await self.call(meta.GetLayout(inode, 0, 1, False)), set()
        (place,), (capability,) = layout.chunks, layout.capabilities
        request = chunk.ReadChunk(
            place.handle, place.version, 0, content.attributes.size, capability
        )
        for replica in place.replicas:
            found.add(bytes((await self.exchange(request, address=replica.addresses[0]))[1]))
        return found


def _give_up(incoming):
    request = incoming.request
    if isinstance(request, Recall):
        incoming.reply(Returned(request.generation))
    elif not incoming.is_notice:
        incoming.reply(Downgraded([]) if isinstance(request, Downgrade) else Done())
