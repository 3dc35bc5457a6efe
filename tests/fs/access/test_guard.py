"""Which principals may send which requests to a server, for every message of the protocol."""

import pkgutil
from importlib import import_module
from types import SimpleNamespace

import pytest
from tidefs.fs import messages
from tidefs.fs.access.guard import AccessGuard
from tidefs.fs.access.rights import (
    CHUNKSERVER_REQUESTS,
    CLIENT_REQUESTS,
    OWNER_ONLY_REQUESTS,
    UNAUTHENTICATED_REQUESTS,
    UNLIMITED_ONLY_REQUESTS,
)
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import (
    access,
    chunk,
    disks,
    feed,
    leases,
    locks,
    meta,
    monitoring,
    parity,
    raft,
    recovery,
    referrals,
    steering,
)
from tidefs.fs.messages.base import METHODS
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from tidefs.fs.ports.network import UNAUTHENTICATED, Principal
from tidefs.metaserver.state import entries

BETWEEN_SERVERS = {
    chunk.SetVersion,
    chunk.DeleteChunks,
    chunk.CopyChunk,
    chunk.DigestChunk,
    chunk.SetKeys,
    chunk.SetWriteFloor,
    chunk.NoteMoves,
    chunk.ReadAll,
    chunk.FetchAhead,
    chunk.GetBlockSums,
    chunk.DescribeReplica,
    chunk.Together,
    chunk.GetReceipts,
    chunk.SyncAllChunks,
    chunk.GetSyncedEnd,
    chunk.Register,
    chunk.ReportChunks,
    chunk.Heartbeat,
    chunk.ReportBad,
    chunk.VerifyReplicas,
    chunk.EndVerification,
    chunk.ReportLaterTerm,
    chunk.NoteOrigin,
    chunk.GetOrigin,
    chunk.Echo,
    parity.BuildParity,
    parity.RebuildPart,
    parity.VerifyStripe,
    parity.ServeDecoded,
    parity.KeepRoom,
    disks.GetDisks,
    disks.ApplyToDisk,
    disks.ReportDisks,
    raft.RequestVote,
    raft.VoteReply,
    raft.Append,
    raft.AppendReply,
    raft.Heartbeat,
    raft.HeartbeatReply,
    raft.TimeoutNow,
    raft.AskReadIndex,
    raft.ReadIndex,
    raft.Greet,
    raft.OfferSnapshot,
    raft.SnapshotPiece,
    recovery.FenceMember,
    steering.OfferSpare,
    steering.Dismiss,
}
IN_THE_LOG = {one for one in METHODS.values() if one.__module__ == entries.__name__}
TO_CLIENTS = {locks.LocksGranted, leases.Recall, leases.Downgrade, raft.MembersAre}
TO_CLIENTS |= {monitoring.GetTransfers, feed.AnnounceFeeds, feed.FeedGrew, feed.FileIsIn}
TO_CLIENTS |= {referrals.VolumeSwitching, referrals.ListWriters, leases.RivalsChanged}
for _module in pkgutil.iter_modules(messages.__path__):
    import_module(f"{messages.__name__}.{_module.name}")


def all_messages():
    """The messages sent to servers, excluding those of a mount's own socket."""
    return [one for one in METHODS.values() if one.__module__.rpartition(".")[2] != "mount"]


def test_every_message_is_classified():
    reserved = BETWEEN_SERVERS | IN_THE_LOG | TO_CLIENTS | OWNER_ONLY_REQUESTS
    assert {*all_messages()} == CLIENT_REQUESTS | UNAUTHENTICATED_REQUESTS | reserved


class Clock:
    now_s = 1_000

    def wall_ns(self):
        return self.now_s * 10**9

    monotonic_ns = wall_ns


LAPTOP = access.Access(3, "laptop", until_s=2_000)
READER = access.Access(4, "reader", read_only=True)
OFFICE = access.Access(5, "office", servers=[(CHUNKSERVER, 7)])


def admission(principal):
    """Look up a principal's access as a metaserver does."""
    found = {one.number: one for one in (LAPTOP, READER, OFFICE)}
    if principal.role == CLIENT:
        return found.get(principal.number)
    machine = found.get(principal.machine)
    return machine if machine and (principal.role, principal.number) in machine.servers else None


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def guard(clock):
    return AccessGuard("test", clock, admission)


class Peer:
    """The part of a connection that the guard uses."""

    closed = False
    name = "client at tcp:10.0.0.7:5"

    def __init__(self, principal, role, server=0):
        self.principal = principal
        self.remote = SimpleNamespace(role=role, server=server)


def asked(guard, principal, request):
    """Submit a request; return "served" or the error code."""
    served = []
    peer = Peer(principal, principal.role or CLIENT if principal else CLIENT)
    if principal is not None:
        peer.remote.server = principal.number
    guard.wrap_on_open()(peer)
    incoming = SimpleNamespace(request=request, peer=peer)
    try:
        guard.wrap_handler(served.append)(incoming)
    except TideError as error:
        return error.code
    assert served == [incoming]
    return "served"


@pytest.mark.parametrize("kind", all_messages(), ids=lambda kind: kind.__name__)
def test_each_principal_may_send_only_its_requests(guard, kind):
    request = kind(*[()] * len(kind.__struct_fields__))
    assert asked(guard, None, request) == "served", "a local process"
    assert asked(guard, Principal("test", METASERVER, 1), request) == "served"
    of_chunkserver = "served" if kind in CHUNKSERVER_REQUESTS else Code.WRONG_ROLE
    assert asked(guard, Principal("test", CHUNKSERVER, 2), request) == of_chunkserver
    of_stranger = "served" if kind in UNAUTHENTICATED_REQUESTS else Code.ACCESS_DENIED
    assert asked(guard, UNAUTHENTICATED, request) == of_stranger
    of_client = "served" if kind in CLIENT_REQUESTS else Code.WRONG_ROLE
    assert asked(guard, Principal("test", CLIENT, 3), request) == of_client
    in_compound = meta.Compound([meta.Step(meta.GetStatus.METHOD, []), meta.Step(kind.METHOD, [])])
    assert asked(guard, Principal("test", CLIENT, 3), in_compound) == of_client
    of_owner = "served" if kind in CLIENT_REQUESTS | OWNER_ONLY_REQUESTS else Code.WRONG_ROLE
    assert asked(guard, Principal("test", CLIENT, access.OWNER), request) == of_owner
    of_limited = "served" if kind in CLIENT_REQUESTS - UNLIMITED_ONLY_REQUESTS else Code.WRONG_ROLE
    assert asked(guard, Principal("test", CLIENT, 4), request) == of_limited


def test_an_unknown_step_is_for_the_server_to_refuse(guard):
    unknown = meta.Compound([meta.Step(0xFFFF, [])])
    assert asked(guard, Principal("test", CLIENT, 3), unknown) == "served"


@pytest.mark.parametrize(
    ("principal", "role", "server", "code"),
    [
        (None, METASERVER, 1, None),
        (Principal("test", CHUNKSERVER, 7), CHUNKSERVER, 7, None),
        (Principal("test", CHUNKSERVER, 7), CHUNKSERVER, 8, Code.WRONG_ROLE),
        (Principal("test", CHUNKSERVER, 7), METASERVER, 7, Code.WRONG_ROLE),
        (Principal("test", CLIENT, 7), METASERVER, 7, Code.WRONG_ROLE),
        (Principal("other", CHUNKSERVER, 7), CHUNKSERVER, 7, Code.WRONG_ROLE),
        (Principal("test", CLIENT, 7), CLIENT, 0, Code.ACCESS_DENIED),
        (Principal("test", CHUNKSERVER, 7, machine=5), CHUNKSERVER, 7, None),
        (Principal("test", METASERVER, 7, machine=6), METASERVER, 7, None),
        (Principal("test", CHUNKSERVER, 8, machine=5), CHUNKSERVER, 8, Code.ACCESS_DENIED),
        (Principal("test", CHUNKSERVER, 7, machine=6), CHUNKSERVER, 7, Code.ACCESS_DENIED),
        (UNAUTHENTICATED, CLIENT, 0, None),
        (UNAUTHENTICATED, CHUNKSERVER, 7, Code.ACCESS_DENIED),
    ],
)
def test_connections_are_admitted_by_principal_and_role(guard, principal, role, server, code):
    opened = []
    peer = Peer(principal, role, server)
    if code is None:
        guard.wrap_on_open(opened.append)(peer)
        assert opened == ([] if principal is UNAUTHENTICATED else [peer])
        return
    with pytest.raises(TideError) as caught:
        guard.wrap_on_open(opened.append)(peer)
    assert caught.value.code is code
    assert not opened


def test_a_client_may_connect_until_its_access_expires(guard, clock):
    opened = []
    peer = Peer(Principal("test", CLIENT, LAPTOP.number), CLIENT)
    guard.wrap_on_open(opened.append)(peer)
    assert opened == [peer]
    clock.now_s = LAPTOP.until_s
    with pytest.raises(TideError, match="no access any more"):
        guard.wrap_on_open(opened.append)(peer)
