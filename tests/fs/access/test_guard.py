"""Who may send what to a server. Each message of the protocol is looked at."""

import pkgutil
from importlib import import_module
from types import SimpleNamespace

import pytest
from tidefs.fs import messages
from tidefs.fs.access.guard import Guard
from tidefs.fs.access.rights import (
    OF_CHUNKSERVERS,
    OF_CLIENTS,
    OF_OWNERS,
    OF_STRANGERS,
    OF_THE_UNLIMITED,
)
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import (
    access,
    chunk,
    disks,
    leases,
    locks,
    meta,
    monitoring,
    raft,
    recovery,
)
from tidefs.fs.messages.base import METHODS
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from tidefs.fs.ports.network import STRANGER, Speaker
from tidefs.metaserver.state import entries

BETWEEN_SERVERS = {
    *(chunk.SetVersion, chunk.DeleteChunks, chunk.CopyChunk, chunk.DigestChunk),
    *(chunk.SetKeys, chunk.SetWriteFloor, chunk.ReadAll, chunk.FetchAhead, chunk.GetBlockSums),
    *(chunk.Register, chunk.ReportChunks, chunk.Heartbeat, chunk.ReportBad),
    *(disks.GetDisks, disks.ApplyToDisk, disks.ReportDisks),
    *(raft.RequestVote, raft.VoteReply, raft.Append, raft.AppendReply, raft.Heartbeat),
    *(raft.HeartbeatReply, raft.TimeoutNow, raft.AskReadIndex, raft.ReadIndex, raft.Greet),
    *(raft.GetClusterVersion, raft.OfferSnapshot, raft.SnapshotPiece),
    recovery.FenceMember,
}
IN_THE_LOG = {one for one in METHODS.values() if one.__module__ == entries.__name__}
TO_CLIENTS = {locks.LocksGranted, leases.Recall, leases.Downgrade, raft.MembersAre}
TO_CLIENTS |= {monitoring.GetTransfers}
for _module in pkgutil.iter_modules(messages.__path__):
    import_module(f"{messages.__name__}.{_module.name}")


def all_messages():
    """Those that go to servers; a mount has others on a socket of its own."""
    return [one for one in METHODS.values() if one.__module__.rpartition(".")[2] != "mount"]


def test_each_message_was_thought_of():
    reserved = BETWEEN_SERVERS | IN_THE_LOG | TO_CLIENTS | OF_OWNERS
    assert {*all_messages()} == OF_CLIENTS | OF_STRANGERS | reserved


class Clock:
    now_s = 1_000

    def wall_ns(self):
        return self.now_s * 10**9

    monotonic_ns = wall_ns


LAPTOP = access.Access(3, "laptop", until_s=2_000)
READER = access.Access(4, "reader", read_only=True)
OFFICE = access.Access(5, "office", servers=[(CHUNKSERVER, 7)])


def admission(speaker):
    """As a metaserver has it."""
    found = {one.number: one for one in (LAPTOP, READER, OFFICE)}
    if speaker.role == CLIENT:
        return found.get(speaker.number)
    machine = found.get(speaker.machine)
    return machine if machine and (speaker.role, speaker.number) in machine.servers else None


@pytest.fixture
def clock():
    return Clock()


@pytest.fixture
def guard(clock):
    return Guard("test", clock, admission)


class Peer:
    """One connection, as far as the guard sees it."""

    closed = False
    name = "client at tcp:10.0.0.7:5"

    def __init__(self, speaker, role, server=0):
        self.speaker = speaker
        self.remote = SimpleNamespace(role=role, server=server)


def asked(guard, speaker, request):
    """What becomes of a request: it is served, or the code of the error."""
    served = []
    peer = Peer(speaker, speaker.role or CLIENT if speaker else CLIENT)
    if speaker is not None:
        peer.remote.server = speaker.number
    guard.opening()(peer)
    incoming = SimpleNamespace(request=request, peer=peer)
    try:
        guard.handling(served.append)(incoming)
    except TideError as error:
        return error.code
    assert served == [incoming]
    return "served"


@pytest.mark.parametrize("kind", all_messages(), ids=lambda kind: kind.__name__)
def test_who_may_send_it(guard, kind):
    request = kind(*[()] * len(kind.__struct_fields__))
    assert asked(guard, None, request) == "served", "a local process"
    assert asked(guard, Speaker("test", METASERVER, 1), request) == "served"
    of_chunkserver = "served" if kind in OF_CHUNKSERVERS else Code.WRONG_ROLE
    assert asked(guard, Speaker("test", CHUNKSERVER, 2), request) == of_chunkserver
    of_stranger = "served" if kind in OF_STRANGERS else Code.ACCESS_DENIED
    assert asked(guard, STRANGER, request) == of_stranger
    of_client = "served" if kind in OF_CLIENTS else Code.WRONG_ROLE
    assert asked(guard, Speaker("test", CLIENT, 3), request) == of_client
    in_compound = meta.Compound([meta.Step(meta.GetStatus.METHOD, []), meta.Step(kind.METHOD, [])])
    assert asked(guard, Speaker("test", CLIENT, 3), in_compound) == of_client
    of_owner = "served" if kind in OF_CLIENTS | OF_OWNERS else Code.WRONG_ROLE
    assert asked(guard, Speaker("test", CLIENT, access.OWNER), request) == of_owner
    of_limited = "served" if kind in OF_CLIENTS - OF_THE_UNLIMITED else Code.WRONG_ROLE
    assert asked(guard, Speaker("test", CLIENT, 4), request) == of_limited


def test_an_unknown_step_is_for_the_server_to_refuse(guard):
    unknown = meta.Compound([meta.Step(0xFFFF, [])])
    assert asked(guard, Speaker("test", CLIENT, 3), unknown) == "served"


@pytest.mark.parametrize(
    ("speaker", "role", "server", "code"),
    [
        (None, METASERVER, 1, None),
        (Speaker("test", CHUNKSERVER, 7), CHUNKSERVER, 7, None),
        (Speaker("test", CHUNKSERVER, 7), CHUNKSERVER, 8, Code.WRONG_ROLE),
        (Speaker("test", CHUNKSERVER, 7), METASERVER, 7, Code.WRONG_ROLE),
        (Speaker("test", CLIENT, 7), METASERVER, 7, Code.WRONG_ROLE),
        (Speaker("other", CHUNKSERVER, 7), CHUNKSERVER, 7, Code.WRONG_ROLE),
        (Speaker("test", CLIENT, 7), CLIENT, 0, Code.ACCESS_DENIED),
        (Speaker("test", CHUNKSERVER, 7, machine=5), CHUNKSERVER, 7, None),
        (Speaker("test", METASERVER, 7, machine=6), METASERVER, 7, None),
        (Speaker("test", CHUNKSERVER, 8, machine=5), CHUNKSERVER, 8, Code.ACCESS_DENIED),
        (Speaker("test", CHUNKSERVER, 7, machine=6), CHUNKSERVER, 7, Code.ACCESS_DENIED),
        (STRANGER, CLIENT, 0, None),
        (STRANGER, CHUNKSERVER, 7, Code.ACCESS_DENIED),
    ],
)
def test_who_may_connect(guard, speaker, role, server, code):
    opened = []
    peer = Peer(speaker, role, server)
    if code is None:
        guard.opening(opened.append)(peer)
        assert opened == ([] if speaker is STRANGER else [peer])
        return
    with pytest.raises(TideError) as caught:
        guard.opening(opened.append)(peer)
    assert caught.value.code is code
    assert not opened


def test_a_client_may_connect_until_its_access_is_over(guard, clock):
    opened = []
    peer = Peer(Speaker("test", CLIENT, LAPTOP.number), CLIENT)
    guard.opening(opened.append)(peer)
    assert opened == [peer]
    clock.now_s = LAPTOP.until_s
    with pytest.raises(TideError, match="no access any more"):
        guard.opening(opened.append)(peer)
