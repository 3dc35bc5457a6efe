"""A Raft snapshot arrives intact although the receiver crashes repeatedly."""

import contextlib
import random

import pytest
import trio
from tidefs.fs.codec import checksum
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.hello import METASERVER, Hello
from tidefs.fs.messages.raft import OfferSnapshot, SnapshotPiece
from tidefs.fs.ports.disk import DiskSpace
from tidefs.metaserver.replication.peers import snapshot_receiver
from tidefs.metaserver.replication.peers.snapshot_file import unfinished
from tidefs.metaserver.replication.peers.snapshot_receiver import SnapshotReceiver
from tidefs.metaserver.storage.checkpoint import Checkpoints
from tidefs.tests.sim.harness.crash_disk import CrashDisk, Died
from tidefs.tests.sim.harness.ports import SimulatedRandomness

CLUSTER = "sea"
LEADER = 1
PIECE = 3000
STATE = random.Random(5).randbytes(40_007)
OFFER = OfferSnapshot(index=120, term=7, length=len(STATE), checksum=checksum(STATE))


class Leader:
    """A fake leader connection that also acts as its request and records the reply."""

    name = "the leader"
    remote = Hello(1, 1, CLUSTER, METASERVER, LEADER)

    async def ask(self, receiver, request, payload=b""):
        self.request, self.payload, self.peer = request, memoryview(payload), self
        later = receiver.handle(self)
        if later is not None:
            await later
        return self.offset

    def reply(self, wanted):
        self.offset = wanted.offset


class FakeDriver:
    """A follower with an empty state."""

    def __init__(self):
        self.core = self
        self.leader = LEADER
        self.commit_index = 0
        self.installed = None

    async def install(self, checkpoint):
        self.installed = checkpoint
        self.commit_index = checkpoint.manifest.index


async def one_life(disk, sent):
    """Start a receiver and send it pieces until the snapshot is installed."""
    driver, checkpoints = FakeDriver(), Checkpoints(disk, CLUSTER)
    receiver = SnapshotReceiver(disk, checkpoints, driver)
    for checkpoint in await checkpoints.found():
        await checkpoints.verify(checkpoint)  # as recovery does, which would install it
        return checkpoint
    await receiver.discard_obsolete()
    leader = Leader()
    offset = await leader.ask(receiver, OFFER)
    while offset < len(STATE):
        data = STATE[offset : offset + PIECE]
        sent.append(offset)
        piece = SnapshotPiece(index=120, offset=offset, checksum=checksum(data))
        wanted = await leader.ask(receiver, piece, data)
        assert wanted == offset + len(data), "no piece is taken for a bad one"
        offset = wanted
    assert driver.installed is not None
    return driver.installed


async def die_somewhere(disk, sent, dice, randomness):
    """Run a receiver until it finishes or dies in a write or a wait, perhaps by power failure."""
    fate = dice.choice(["write", "wait", "wait", "power", "power"])
    if fate == "write":
        disk.die_after_writes(dice.randrange(1, 40), randomness)
    with trio.CancelScope() as scope:
        async with trio.open_nursery() as nursery:

            async def live():
                with contextlib.suppress(Died):
                    await one_life(disk, sent)
                nursery.cancel_scope.cancel()

            nursery.start_soon(live)
            if fate != "write":
                for _ in range(dice.randrange(1, 60)):
                    await trio.lowlevel.checkpoint()
                scope.cancel()
    if fate == "power":
        disk.crash(randomness)
    else:
        disk.kill()


@pytest.mark.parametrize("seed", range(60))
async def test_snapshot_survives_random_crashes(seed, monkeypatch):
    monkeypatch.setattr(snapshot_receiver, "SNAPSHOT_SYNC_BYTES", 3 * PIECE)
    dice, randomness = random.Random(seed), SimulatedRandomness(f"{seed}")
    disk, sent = CrashDisk(randomness), []
    for _ in range(dice.randrange(1, 12)):
        before = len(sent)
        await die_somewhere(disk, sent, dice, randomness)
        found = await unfinished(disk)
        if found is not None and len(sent) > before:
            assert found.offset <= sent[-1] + PIECE
    checkpoint = await one_life(disk, sent)
    file = disk.open(checkpoint.state_path)
    assert await file.read(0, file.size()) == STATE
    assert (checkpoint.manifest.index, checkpoint.manifest.term) == (120, 7)
    assert sorted({*sent}) == list(range(0, len(STATE), PIECE)), "all of it came from the leader"


async def test_killed_receiver_requests_no_piece_twice():
    """The page cache outlives the process."""
    disk, sent = CrashDisk(SimulatedRandomness("kills")), []
    for _ in range(10):
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(one_life, disk, sent)
                for _ in range(9):
                    await trio.lowlevel.checkpoint()
                scope.cancel()
        disk.kill()
    await one_life(disk, sent)
    assert sent == list(range(0, len(STATE), PIECE))


async def test_disk_fills_up_during_the_transfer():
    """Wherever space runs out, the error is reported and no stored piece is sent again."""
    for free_bytes in range(0, 60 * 1024, 1024):
        disk, sent = CrashDisk(SimulatedRandomness("full")), []
        disk.space = lambda: DiskSpace(1 << 30, 1 << 30)  # other programs take the space first
        disk.capacity_bytes = free_bytes
        refused = 0
        for _ in range(3):
            try:
                await one_life(disk, sent)
            except TideError as error:
                refused += error.code is Code.NO_SPACE
            disk.kill()
        disk.capacity_bytes = 80 * 1024
        checkpoint = await one_life(disk, sent)
        await Checkpoints(disk, CLUSTER).verify(checkpoint)
        assert refused in (0, 3)
        again = len(sent) - len({*sent})
        assert again <= 3, "only the piece that found no room"


async def test_transfer_does_not_start_without_enough_space():
    disk, sent = CrashDisk(SimulatedRandomness("small"), capacity_bytes=79_000), []
    with pytest.raises(TideError, match="free space on it"):
        await one_life(disk, sent)
    assert not disk.exists("incoming")


@pytest.mark.parametrize("sync_bytes", [3 * PIECE, 2 * len(STATE)])
async def test_transfer_does_not_resume_after_a_failed_sync(sync_bytes, monkeypatch):
    """The data is readable but not on disk, so a power failure would destroy the checkpoint."""
    monkeypatch.setattr(snapshot_receiver, "SNAPSHOT_SYNC_BYTES", sync_bytes)
    disk, sent = CrashDisk(SimulatedRandomness("fails")), []
    disk.failing.add("incoming/state")
    with pytest.raises(TideError) as caught:
        await one_life(disk, sent)
    assert caught.value.code is Code.DEVICE_ERROR
    disk.failing.clear()
    disk.kill()
    checkpoint = await one_life(disk, sent)
    disk.crash(SimulatedRandomness("power"))
    await Checkpoints(disk, CLUSTER).verify(checkpoint)
