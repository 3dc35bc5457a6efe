"""A client can access only the chunks for which a metaserver has issued it a capability."""

from types import SimpleNamespace

import pytest
import trio
from tidefs.chunkserver.capabilities import CapabilityCheck
from tidefs.fs.access.capabilities import KEY_BYTES, Right, capability
from tidefs.fs.errors import Code, TideError
from tidefs.fs.fingerprints import new_digest
from tidefs.fs.limits import SESSION_LEASE_MS
from tidefs.fs.messages import chunk, parity
from tidefs.fs.messages.hello import CLIENT
from tidefs.fs.messages.storage_classes import StripeShape
from tidefs.fs.ports.network import Principal
from tidefs.fs.rpc.handshake import Identity
from tidefs.fs.rpc.peer import Mutation, connect, no_requests
from tidefs.tests.rights_table import AT_CHUNKSERVERS, COLUMNS, Vouching, rows, speakers
from trio.testing import MockClock

CHUNK, OTHER, CLONE = 7, 8, 9
KEY, OLD_KEY, NEW_KEY = (bytes([one]) * KEY_BYTES for one in range(3))
NOT_FOR_IT = (Code.ACCESS_DENIED, Code.WRONG_ROLE)
LAPTOP = Principal("test", CLIENT, 5)


class Guarded:
    """A chunkserver of a secured cluster."""

    def __init__(self, house, server):
        self.house = house
        self.server = server

    async def ask(self, principal, request):
        """Send a request; return ``done`` or the error code."""
        self.server.network.principal = principal
        role = principal.role or CLIENT
        hello = Identity("test", role, 0 if role == CLIENT else principal.number).hello()
        house, mutation = self.house, None
        payload = [b"bytes"] if isinstance(request, chunk.WriteChunk) else []
        if payload:
            mutation = Mutation(principal.number + 1, 0, 1)
        peer = await connect(house.ports, self.server.address, hello, no_requests, house.nursery)
        try:
            await peer.call(request, payload=payload, mutation=mutation)
        except TideError as error:
            return error.code
        finally:
            peer.close("asked")
        return "done"

    def requests(self, key=None, handle=CHUNK, right=Right.READ_WRITE):
        """All client requests for the chunk, with capabilities for ``handle`` signed by ``key``."""
        places = [self.server.place]
        shown = capability(key, handle, right) if key else b""
        clone = capability(key, handle + CLONE - CHUNK, right) if key else b""
        source = chunk.ChunkSource(CHUNK, 1, places, shown)
        return [
            chunk.WriteChunk(CHUNK, 1, 0, True, 0, [], capability=shown),
            chunk.SyncChunk(CHUNK, 1, capability=shown),
            chunk.ReadChunk(CHUNK, 1, 0, 5, shown),
            chunk.CloneChunk(CLONE, 1, CHUNK, 1, 5, places, clone, shown),
            chunk.LocateChunk(CHUNK, 1, shown),
            chunk.GetFingerprints(CHUNK, 1, 0, 5, 0, shown),
            chunk.GetChunkRanges(CHUNK, 1, shown),
            chunk.AssembleChunk(CLONE, 1, [source], [], 0, new_digest(0).digest(), clone),
            chunk.GetReceipts(CHUNK, 1, shown),
        ]


@pytest.fixture
async def guarded(open_house):
    async with open_house(0) as house:
        metaserver = house.metaserver
        metaserver.keys = chunk.Keys([KEY, OLD_KEY], [])
        server = await house.add(network=Vouching(), identity="vouched for")
        await metaserver.until(lambda: server.server in metaserver.complete)
        yield Guarded(house, server)


@pytest.mark.parametrize("column", COLUMNS)
async def test_the_documented_access_table_matches_the_server(guarded, column):
    principal, shown = speakers("test")[column], rows()
    for with_one, without in zip(guarded.requests(KEY), guarded.requests(), strict=True):
        cell = shown[type(without).__name__][column]
        found = await guarded.ask(principal, without), await guarded.ask(principal, with_one)
        if cell == "capability":
            assert found == (Code.NO_CAPABILITY, "done"), without
        elif cell == "yes":
            assert found == ("done", "done"), without
        else:
            assert cell == "no"
            assert {*found} <= {*NOT_FOR_IT}, without
    of_leader = [chunk.SetVersion(CHUNK, 1, 2, -1), chunk.DeleteChunks([(CHUNK, 9)])]
    of_leader += [chunk.CopyChunk(CHUNK, 1, []), chunk.DigestChunk(CHUNK, 1)]
    of_leader += [chunk.GetSyncedEnd(CHUNK, 1)]
    of_leader += [chunk.SetWriteFloor(5), chunk.FetchAhead(CHUNK, [], 1), chunk.ReadAll(0)]
    of_leader += [chunk.SetKeys(chunk.Keys([], [])), chunk.Echo(), chunk.SyncAllChunks()]
    of_leader += [chunk.NoteMoves(())]
    of_leader += [chunk.NoteOrigin(CHUNK, chunk.Origin(1, 1)), chunk.GetOrigin(CHUNK)]
    stripe = parity.StripeSources(StripeShape(2, 1), [])
    of_leader += [parity.BuildParity(stripe, 2, 1, 1), parity.RebuildPart(stripe, 0, 1)]
    of_leader += [parity.VerifyStripe(stripe), parity.ServeDecoded(stripe, 0, 1), parity.KeepRoom()]
    for request in of_leader:
        assert shown[type(request).__name__][column] == "no"
        assert await guarded.ask(principal, request) in NOT_FOR_IT, request
    of_copies = chunk.GetBlockSums(CHUNK, 1), chunk.DescribeReplica(CHUNK, 1), chunk.Together([], 1)
    for request in of_copies:
        is_refused = await guarded.ask(principal, request) in NOT_FOR_IT
        assert shown[type(request).__name__][column] == ("no" if is_refused else "yes")
    assert {type(one) for one in (*guarded.requests(), *of_leader, *of_copies)} == AT_CHUNKSERVERS


async def test_a_capability_is_for_one_chunk_and_one_right(guarded):
    assert [await guarded.ask(LAPTOP, one) for one in guarded.requests(KEY)] == ["done"] * 9
    for request in guarded.requests(KEY, OTHER):
        assert await guarded.ask(LAPTOP, request) is Code.NO_CAPABILITY
    to_read = [await guarded.ask(LAPTOP, one) for one in guarded.requests(KEY, right=Right.READ)]
    assert to_read == [
        *[Code.NO_CAPABILITY, "done", "done"] * 2,
        "done",
        Code.NO_CAPABILITY,
        "done",
    ]


async def test_a_capability_is_valid_until_the_keys_are_changed_twice(guarded):
    (leader,) = guarded.house.metaserver.peers.values()
    by_old, by_new = guarded.requests(OLD_KEY)[0], guarded.requests(NEW_KEY)[0]
    assert await guarded.ask(LAPTOP, by_old) == "done"
    assert await guarded.ask(LAPTOP, by_new) is Code.NO_CAPABILITY
    await leader.call(chunk.SetKeys(chunk.Keys([NEW_KEY, KEY], [])))
    assert await guarded.ask(LAPTOP, by_old) is Code.NO_CAPABILITY
    assert await guarded.ask(LAPTOP, by_new) == "done"


async def test_a_capability_of_a_retired_key_allows_no_write(guarded):
    (leader,) = guarded.house.metaserver.peers.values()
    assert await guarded.ask(LAPTOP, guarded.requests(KEY)[0]) == "done"
    await leader.call(chunk.SetKeys(chunk.Keys([NEW_KEY], []), (KEY,)))
    found = [await guarded.ask(LAPTOP, one) for one in guarded.requests(KEY)]
    assert found == [*[Code.STALE_VERSION, "done", "done"] * 2, "done", Code.STALE_VERSION, "done"]


async def test_a_write_only_capability_allows_no_read(guarded):
    requests = guarded.requests(KEY, right=Right.WRITE_ONLY)
    found = [await guarded.ask(LAPTOP, one) for one in requests]
    assert found == ["done", "done", *[Code.NO_CAPABILITY] * 6, "done"]


def test_requests_are_refused_after_a_session_lease_without_the_leader():
    """The machine's access may have been revoked in the meantime."""
    request = chunk.ReadChunk(CHUNK, 1, 0, 5, capability(KEY, CHUNK, Right.READ))
    incoming = SimpleNamespace(peer=SimpleNamespace(principal=LAPTOP), request=request)

    async def wait():
        check = CapabilityCheck()
        served = []
        handle = check.wrap_handler(served.append)
        check.set_keys(chunk.Keys([KEY], []))
        await trio.sleep(SESSION_LEASE_MS / 1000 - 1)
        handle(incoming)
        await trio.sleep(2)
        with pytest.raises(TideError, match="has lost contact with the leader"):
            handle(incoming)
        check.still_valid()
        handle(incoming)
        assert served == [incoming, incoming]

    trio.run(wait, clock=MockClock(autojump_threshold=0))


async def test_requests_are_refused_before_the_first_contact_with_the_leader():
    """The client gets a retryable error instead of a denial of access."""
    incoming = SimpleNamespace(
        peer=SimpleNamespace(principal=LAPTOP), request=chunk.SyncChunk(1, 1)
    )
    check = CapabilityCheck()
    served = []
    handle = check.wrap_handler(served.append)
    with pytest.raises(TideError, match="has lost contact with the leader"):
        handle(incoming)
    assert check.access(LAPTOP) is not None
    check.set_keys(None)
    with pytest.raises(TideError, match="has not received the leader's keys"):
        handle(incoming)
    assert served == []
