"""Referrals and moves between three running leaders, with a test in the place of the command."""

import itertools
from contextlib import suppress

import pytest
import trio
from tidefs.fs.attributes import referral_epoch
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages import meta, own_snapshots, referrals, snapshots, volumes
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.clients import EvictClient, ListClients
from tidefs.fs.messages.leases import Claim, ClaimFree, Confirm, GetContents, Recall
from tidefs.fs.messages.locks import LockKind, SetLock
from tidefs.fs.messages.modlog import BatchedChange, BeginLog, Reintegrate
from tidefs.fs.messages.referrals import CheckOpen, Contact, Phase, Use
from tidefs.fs.messages.roles import FindWriters
from tidefs.fs.messages.volumes import VolumeState
from tidefs.fs.replicated_limits import LOCK_END, MOVES_MAX
from tidefs.metaserver.service.moves import coordinator, participant, writers
from tidefs.metaserver.state.machine import State

from .lease_holder import LeaseHolder
from .live import eventually, until
from .move_sites import Moving, move, sites
from .placing import refused

__all__ = ["move", "sites"]


class Mount(LeaseHolder):
    writers = referrals.Writers([], [], 0)
    asked = 0

    async def open_session(self):
        self.peer = await self.server.connect(self.handle)
        request = meta.OpenSession(self.nonce, "here", 1, leases=True, reclaims=True)
        self.session = (await self.peer.call(request)).session

    def handle(self, incoming):
        if isinstance(incoming.request, Recall):
            super().handle(incoming)
        elif isinstance(incoming.request, referrals.ListWriters):
            self.asked += 1
            incoming.reply(self.writers)


def mkdir(parent):
    return meta.MakeDirectory(parent, b"new", 0o755, 0, 0)


async def test_a_referral_is_never_an_empty_directory(move):
    home, root = move.home, (await move.home.at_path()).inode
    for read in (meta.ReadDirectory(root, 0, 10), meta.Lookup(root, b"file")):
        await refused(Code.NOT_SUPPORTED, home.call(read))
    for change in (mkdir(root), volumes.SetVolume(root, volumes.Settings(mode="nfs"))):
        await refused(Code.NOT_SUPPORTED, home.change(change))
    await refused(Code.NOT_SUPPORTED, (await Mount.begin(home.server)).claim(root))
    await refused(Code.IN_USE, home.change(meta.RemoveDirectory(1, b"v")))
    await refused(Code.IN_USE, home.change(referrals.LinkVolume("w", 1, b"w", 0, 0, 0, move.old)))


async def test_new_addresses_recall_the_lease_on_a_referral(move):
    home, before = move.home, await move.home.at_path()
    mount = await Mount.begin(home.server)
    await mount.leased(before.inode)
    await refused(Code.INVALID, home.change(referrals.SetContact(before.inode, move.new.contact)))
    await home.change(referrals.SetContact(before.inode, Contact("one", ["unix:/new"], False)))
    assert mount.recalled == [[before.inode]]
    assert referral_epoch(await home.at_path()) > referral_epoch(before)


async def test_a_volume_moves_away_on_and_back(sites):
    home, one, two = sites
    await home.client.create("file", parent=(first := await home.volume("v")).root)
    for source, target in itertools.pairwise([home, one, two, home]):
        move = await Moving(home, source, target).begin()
        await move.finish()
        assert await home.location() == move.new
        await target.change(mkdir(move.new.root))
        error = await refused(Code.STALE_HANDLE, source.call(meta.Lookup(move.old.root, b"new")))
        assert error.data.is_moved
    assert await one.states() == await two.states() == {"v.moved-1": VolumeState.MOVED}
    assert await home.states() == {"v.moved-1": VolumeState.MOVED, "v": VolumeState.ACTIVE}
    await home.change(referrals.ReopenVolume(first.root, force=False))
    assert await home.call(meta.Lookup(first.root, b"file"))
    await refused(Code.READ_ONLY, home.change(mkdir(first.root)))


async def test_a_repeated_change_learns_of_the_move_too(move, monkeypatch):
    """The change is logged, as when its check precedes the move."""
    await move.finish()
    monkeypatch.setattr(State, "precheck", lambda *arguments, **named: None)
    for _ in range(2):
        change = move.source.change(mkdir(move.old.root), sequence=99)
        assert (await refused(Code.STALE_HANDLE, change)).data.is_moved


async def test_a_retained_copy_can_be_removed(move):
    await move.finish()
    await move.source.change(volumes.RemoveVolume(move.old.root, force=True))

    async def is_deleted():
        return len((await move.source.call(volumes.ListVolumes())).volumes) == 1

    await eventually(is_deleted)


async def test_changes_wait_in_a_frozen_volume_until_the_abort(move):
    source, root = move.source, move.old.root
    mount = await Mount.begin(source.server)
    assert await mount.claim(move.file)
    log = await mount.change(BeginLog(0))
    await move.freeze()
    assert mount.recalled == [[move.file]]
    removal = meta.Unlink(root, b"file")
    batch = Reintegrate(log.log, 1, [BatchedChange(removal.METHOD, list(to_wire(removal)), 0)])
    await refused(Code.BUSY, mount.change(batch, sequence=9))
    await refused(Code.BUSY, source.change(mkdir(root), sequence=9))
    for request in (Claim(move.file), meta.GetLayout(move.file, 0, 1, True)):
        await refused(Code.BUSY, mount.call(request))
    assert not (await mount.call(ClaimFree([move.file], scoped=True))).attributes
    assert await mount.leased(move.file)
    assert (await mount.call(CheckOpen(move.file, writes=False, waits=False))).may_open
    assert not (await mount.call(CheckOpen(move.file, writes=True, waits=False))).may_open
    await move.home.change(referrals.AbortMove(move.id))
    await source.reach({"v": VolumeState.ACTIVE})
    await source.change(mkdir(root), sequence=9)
    assert not (await mount.change(batch, sequence=9)).refused


async def test_the_target_waits_until_no_lease_is_left_in_the_source(move):
    mount = await Mount.begin(move.source.server)
    await mount.leased(move.file)
    mount.holds_back = True
    await move.freeze()
    await move.prepare()
    await until(lambda: mount.held_back)
    assert not (await mount.call(Confirm([move.file]))).attributes
    assert not (await mount.call(GetContents([move.file]))).attributes
    await refused(Code.BUSY, move.target.change(mkdir(move.new.root)))
    assert await move.phase() is Phase.COMMITTED
    mount.answer_all()
    await move.reach(Phase.DONE)


async def test_writers_locks_and_mounts_refuse_the_freeze(move):
    source, root = move.source, move.old.root
    mount, elsewhere = await Mount.begin(source.server), await source.client.create("elsewhere")
    mount.writers = referrals.Writers([move.file, elsewhere], [], root)
    await mount.change(SetLock(move.file, LockKind.RANGE, 1, True, 0, LOCK_END, False, 1))
    await source.call(meta.Open(move.file, 0))
    uses = [(use, move.file) for use in (Use.WRITING, Use.LOCKED, Use.OPEN)]
    assert await move.freeze() == [(Use.MOUNTED, root), *uses]
    await source.change(mkdir(root))
    assert not await move.freeze(force=True)
    assert await source.states() == {"v": VolumeState.FROZEN}


async def test_readers_hoards_and_offline_changes_refuse_only_a_move_that_asks(move):
    source, root = move.source, move.old.root
    mount, elsewhere = await Mount.begin(source.server), await source.client.create("elsewhere")
    mount.writers = referrals.Writers([], [], 0, (move.file, elsewhere), move.file, 1 << 40)
    uses = [(Use.LOGGED, root), (Use.READING, move.file), (Use.HOARDED, move.file)]
    assert await move.freeze() == uses
    assert not (await source.call(FindWriters(root))).count
    assert not await move.freeze(counts_all_uses=False)


async def test_the_freeze_waits_until_no_file_is_opened(move, monkeypatch):
    monkeypatch.setattr(participant, "MOVE_DRAIN_MS", 60_000)
    monkeypatch.setattr(participant, "MOVE_QUIET_MS", 0)
    monkeypatch.setattr(writers, "MOVE_QUIET_MS", 60_000)
    mount = await Mount.begin(move.source.server)
    mount.writers = referrals.Writers([], [], 0, (move.file,))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(move.finish)
        await until(lambda: mount.asked)
        assert (await mount.call(CheckOpen(move.file, writes=False, waits=False))).may_open
        del mount.writers
        asked = mount.asked
        await until(lambda: mount.asked > asked + 3)
        assert await move.source.states() == {"v": VolumeState.ACTIVE}
        monkeypatch.setattr(writers, "MOVE_QUIET_MS", 0)


async def test_a_silent_session_refuses_where_it_had_write_leases(move):
    source = move.source
    here, elsewhere = await Mount.begin(source.server), await Mount.begin(source.server)
    assert await here.claim(move.file)
    assert await elsewhere.claim(await source.client.create("elsewhere"))
    for mount in (here, elsewhere):
        peer = await source.server.connect()
        with suppress(TideError):  # BUSY until the session is silent
            await peer.call(meta.GetReply(mount.session, 0, 1))  # ends its session lease

    async def are_silent():
        return sum(one.silent for one in (await source.call(ListClients(0, 10))).sessions) == 2

    await eventually(are_silent)
    assert await move.freeze() == [(Use.LEASED, move.old.root)]
    await source.server.stop(crash=True)
    await source.restart()
    assert await move.freeze() == [(Use.LEASED, move.old.root)]
    await source.call(EvictClient(here.session))
    assert not await move.freeze()


async def test_the_freeze_waits_for_a_writer_and_admits_no_new_one(move, monkeypatch):
    monkeypatch.setattr(participant, "MOVE_DRAIN_MS", 60_000)
    mount = await Mount.begin(move.source.server)
    mount.writers = referrals.Writers([move.file], [], 0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(move.finish)
        await until(lambda: mount.asked)
        assert not (await mount.call(CheckOpen(move.old.root, writes=True, waits=False))).may_open
        await mount.change(meta.SetAttributes(move.file, size=1))
        del mount.writers
    await refused(Code.STALE_HANDLE, mount.call(CheckOpen(move.file, writes=False, waits=False)))


async def test_the_move_of_a_silent_command_is_aborted(move, monkeypatch):
    await move.freeze()
    monkeypatch.setattr(coordinator, "MOVE_SILENCE_MS", 10)
    await move.home.server.stop(crash=True)
    await move.home.restart()
    await move.source.reach({"v": VolumeState.ACTIVE})
    await refused(Code.INVALID, move.prepare())
    assert await move.home.location() == move.old


@pytest.mark.parametrize("party", ["home", "source", "target"])
async def test_a_move_with_both_votes_ends_after_a_crash(move, party):
    await move.freeze()
    await move.prepare()
    await getattr(move, party).server.stop(crash=True)
    await getattr(move, party).restart()
    await move.reach(Phase.DONE)
    assert await move.target.states() == {"v": VolumeState.ACTIVE}
    assert await move.source.states() == {"v.moved-1": VolumeState.MOVED}


async def test_without_the_home_only_force_ends_a_freeze(move):
    await move.freeze()
    await move.home.server.stop()
    for request in (referrals.ReopenVolume, volumes.RemoveVolume):
        await refused(Code.IN_USE, move.source.change(request(move.old.root, force=False)))
    await move.source.change(referrals.ReopenVolume(move.old.root, force=True))
    await move.source.change(mkdir(move.old.root))
    await move.home.restart()
    await move.reach(Phase.ABORTED)


async def test_no_volume_is_frozen_that_could_not_learn_the_outcome(move, monkeypatch):
    monkeypatch.setattr(participant, "MOVE_REPORT_TIMEOUT_MS", 0)
    await move.home.server.stop()
    with pytest.raises(TideError, match="cannot reach the home"):
        await move.freeze()
    assert await move.source.states() == {"v": VolumeState.ACTIVE}


async def test_a_nested_volume_refuses_the_freeze(move):
    await move.source.volume("nested", move.old.root)
    assert "nested" in (await refused(Code.INVALID, move.freeze())).detail


async def test_a_retained_copy_has_no_schedule(move):
    await move.source.change(snapshots.SetSchedule(move.old.root, 1, 1))
    await move.finish()
    assert not (await move.source.call(own_snapshots.ListSchedules())).schedules


async def test_one_move_is_open_at_a_time_and_finished_ones_are_forgotten(move, sites):
    await refused(Code.IN_USE, Moving(*sites).begin(move.new))
    for _ in range(MOVES_MAX + 1):
        await move.home.change(referrals.AbortMove(move.id))
        move = await Moving(*sites).begin(move.new)
    assert len((await move.home.call(referrals.ListMoves())).moves) == MOVES_MAX


async def test_unlinking_ends_the_wait_for_a_lost_target(move):
    await move.prepare()

    async def has_voted():
        return (await move.home.call(referrals.KeepMove(move.id))).has_target_voted

    await eventually(has_voted)
    await move.target.server.stop()
    await move.freeze()
    await move.reach(Phase.RELEASED)
    await move.home.change(volumes.RemoveVolume((await move.home.at_path()).inode))
    assert await move.phase() is Phase.DONE
