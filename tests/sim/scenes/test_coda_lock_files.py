"""Lock files exclude on a `coda` mount that logs its changes, while the servers are reachable."""

import os
from random import Random

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import AGEING_MS, Order
from tidefs.client.coda.disconnected.phases import ConnectionPhase
from tidefs.client.coda.disconnected.revalidation import INTERVAL_S
from tidefs.client.coda.reintegration.sender import Sender
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB, NEW_DIRECTORY_MS
from tidefs.fs.messages.meta import RenameFlags
from tidefs.fs.messages.volumes import CreateVolume, Settings, SetVolume

from ..harness.slow_link import SlowLink
from ..harness.stage import play
from ..harness.user import CALLER, settled
from .lock_files import JOBS, LOCK, TAKING, create
from .moving import with_volume
from .outage_scenes import stay_alone

OURS, THEIRS = (*JOBS, b"ours"), (*JOBS, b"theirs")
SMALL = (b"small",)
each_phase = pytest.mark.parametrize(
    "phase", [ConnectionPhase.BACKGROUND, ConnectionPhase.WEAK], ids=lambda one: one.name
)


class Site:
    """An office that has changed JOBS, and a laptop that has cached it."""

    async def start(self, stage, phase, *, jobs_are_full=False):
        network = stage.cluster.network
        network.slow_links["laptop"] = SlowLink(network, "laptop", 125_000, 0.05)
        self.office, self.laptop = await stage.mount("office"), await stage.mount("laptop", "coda")
        self.parts = stage.cluster.mounts["laptop"].disconnection
        self._administer = self.office.vfs.core.meta.call
        quota = Settings(bytes_max=10 * KIB)
        small = JOBS if jobs_are_full else SMALL
        self._small = await self._administer(CreateVolume("s", ROOT, small[0], 0o777, 0, 0, quota))
        if not jobs_are_full:
            await self.laptop.mkdir(JOBS, 0o777)
        await create(self.laptop, OURS)
        await create(self.office, THEIRS)
        for path in (), JOBS, small:
            await self.laptop.entries(path)
        await trio.sleep(3)
        self.parts.order(Order.DISCONNECT)
        if phase is ConnectionPhase.BACKGROUND:
            file = await self.laptop.create((*small, b"large"), 0o644)
            await file.write(0, b"x" * 20 * KIB)
            await file.close()
        self.parts.order(Order.WEAK if phase is ConnectionPhase.WEAK else Order.NONE)
        await self.reaches(phase)

    async def reaches(self, phase):
        while self.parts.servers.connectivity.phase is not phase:  # noqa: ASYNC110 - virtual time
            await trio.sleep(0.1)

    async def connect(self):
        await self._administer(SetVolume(self._small.root, Settings(bytes_max=100 * KIB)))
        self.parts.order(Order.NONE)
        await self.reaches(ConnectionPhase.CONNECTED)

    async def waits(self, call):
        """Whether a call returns only after a change has been sent."""
        before = self.parts.local.log.done_count
        await call
        return self.parts.local.log.done_count > before


def run(phase, scene):
    async def whole(stage):
        await (site := Site()).start(stage, phase)
        await scene(site)
        await site.connect()
        assert site.parts.local.conflicts.is_empty
        assert await names(site.laptop) == await names(site.office)

    play(whole)


async def names(user):
    return {one.name for one in await user.entries(JOBS)}


async def succeeds(call):
    try:
        await call
    except TideError as error:
        if error.code is not Code.EXISTS:
            raise
        return False
    return True


async def loses(site, call):
    """Let the office take LOCK after the laptop has logged its call, but before it sends it."""
    send, is_taken = Sender.send, False

    async def send_second(sender, is_due):
        nonlocal is_taken
        if site.parts.servers.exclusive.awaited and not is_taken:
            is_taken = await succeeds(site.office.mkdir(LOCK, 0o755))
        return await send(sender, is_due)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Sender, "send", send_second)
        return not await succeeds(call) and is_taken


@each_phase
@pytest.mark.parametrize("way", TAKING)
def test_a_lock_has_one_owner(phase, way):
    async def scene(site):
        laptop, office = site.laptop, site.office
        assert await loses(site, TAKING[way](laptop, OURS))
        assert (await laptop.look(OURS)).links == 1
        assert (await laptop.look(LOCK)).inode == (await office.look(LOCK)).inode
        await office.rmdir(LOCK)
        await trio.sleep(INTERVAL_S if phase is ConnectionPhase.WEAK else 0)
        await TAKING[way](laptop, OURS)
        assert not await succeeds(TAKING[way](office, THEIRS))
        assert await names(office) | {b"ours"} == {b"ours", b"theirs", b"lock"}

    run(phase, scene)


@each_phase
def test_machines_take_turns_under_a_lock(phase):
    async def scene(site):
        inside, turns = [], {site.laptop: 0, site.office: 0}

        async def work(user):
            while min(turns.values()) < 3:
                if await succeeds(user.mkdir(LOCK, 0o755)):
                    inside.append(user)
                    await trio.sleep(0.3)
                    assert inside == [user]
                    inside.remove(user)
                    turns[user] += 1
                    await user.rmdir(LOCK)
                    await trio.sleep(3)
                await trio.sleep(0.2)

        async with trio.open_nursery() as nursery:
            for user in turns:
                nursery.start_soon(work, user)

    run(phase, scene)


def test_a_weak_mount_sends_the_removal_of_a_lock_at_once():
    async def scene(site):
        await site.laptop.mkdir(LOCK, 0o755)
        await site.laptop.rmdir(LOCK)
        await trio.sleep(AGEING_MS / 4_000)
        assert b"lock" not in await names(site.office)

    run(ConnectionPhase.WEAK, scene)


def test_a_failed_rename_leaves_the_rename_before_it():
    async def scene(site):
        await site.laptop.rename(OURS, moved := (*JOBS, b"moved"), 0)
        assert await loses(site, TAKING["RENAME_NOREPLACE"](site.laptop, moved))
        await site.connect()
        assert await names(site.office) == {b"moved", b"theirs", b"lock"}

    run(ConnectionPhase.WEAK, scene)


def test_an_unnamed_file_can_get_another_name_after_a_failed_link():
    async def scene(site):
        laptop, vfs = site.laptop, site.laptop.vfs
        jobs = (await laptop.look(JOBS)).inode
        known, opened = await settled(vfs.tmpfile(jobs, 0o644, os.O_RDWR, CALLER))
        await settled(vfs.write(opened.handle, 0, b"data"))
        await settled(vfs.flush(opened.handle, 0))
        assert await loses(site, laptop.link_inode(known.attributes.inode, LOCK))
        await laptop.link_inode(known.attributes.inode, other := (*JOBS, b"other"))
        await settled(vfs.release(opened.handle))
        await site.connect()
        assert (await site.office.read_all(other))[1] == b"data"

    run(ConnectionPhase.BACKGROUND, scene)


@each_phase
def test_a_new_tree_needs_no_wait_until_it_is_old(phase):
    async def scene(site):
        laptop, tree = site.laptop, (*JOBS, b"tree")
        assert await site.waits(laptop.mkdir(tree, 0o755))
        assert not await site.waits(laptop.mkdir((*tree, b"below"), 0o755))
        assert not await site.waits(create(laptop, (*tree, b"below", b"file")))
        await trio.sleep(NEW_DIRECTORY_MS / 1000 + 1)
        assert await site.waits(laptop.mkdir((*tree, b"later"), 0o755))

    run(phase, scene)


def test_a_weak_mount_waits_only_while_it_has_a_rival():
    async def scene(stage):
        await (site := Site()).start(stage, ConnectionPhase.WEAK)
        await site.office.vfs.core.meta.close()
        await trio.sleep(1)
        assert not await site.waits(site.laptop.mkdir((*JOBS, b"alone"), 0o755))
        await stage.mount("visitor")
        await trio.sleep(1)
        assert await site.waits(site.laptop.mkdir(LOCK, 0o755))

    play(scene)


def test_a_held_creation_returns_on_a_mount_without_a_rival():
    async def scene(site):
        stay_alone(site.laptop)
        await site.laptop.mkdir((*SMALL, b"lock"), 0o755)
        assert await site.office.entries(SMALL) == []

    run(ConnectionPhase.BACKGROUND, scene)


@pytest.mark.parametrize("way", TAKING)
def test_a_lock_in_a_full_volume_is_refused(way):
    async def scene(stage):
        await (site := Site()).start(stage, ConnectionPhase.BACKGROUND, jobs_are_full=True)
        with pytest.raises(TideError) as caught:
            await TAKING[way](site.laptop, OURS)
        assert caught.value.code is Code.OVER_QUOTA
        assert await names(site.laptop) == {b"ours", b"theirs", b"large"}
        await site.office.mkdir(LOCK, 0o755)
        await site.connect()
        assert site.parts.local.conflicts.is_empty
        assert await names(site.office) == {b"ours", b"theirs", b"large", b"lock"}

    play(scene)


def test_a_creation_does_not_fail_for_the_quota_of_another_volume():
    async def scene(site):
        await site.laptop.unlink(THEIRS)
        await site.laptop.mkdir(THEIRS, 0o755)
        with pytest.raises(TideError) as caught:  # the blocked removal keeps the name taken
            await site.office.mkdir(THEIRS, 0o755)
        assert caught.value.code is Code.EXISTS
        await site.connect()
        await site.office.rmdir(THEIRS)
        assert await names(site.office) == {b"ours"}

    run(ConnectionPhase.BACKGROUND, scene)


def test_a_free_name_that_another_volume_holds_back_is_refused():
    async def scene(site):
        await site.laptop.unlink(THEIRS)
        await site.laptop.link(OURS, THEIRS)
        with pytest.raises(TideError) as caught:
            await site.laptop.link(THEIRS, LOCK)
        assert caught.value.code is Code.OVER_QUOTA

    run(ConnectionPhase.BACKGROUND, scene)


def test_a_rename_does_not_fail_for_the_quota_of_another_volume():
    async def scene(site):
        await site.laptop.unlink(THEIRS)
        await site.laptop.rename(OURS, THEIRS, RenameFlags.NOREPLACE)
        await site.connect()
        assert await names(site.office) == {b"theirs"}

    run(ConnectionPhase.BACKGROUND, scene)


async def upload_in_repository(site):
    """Make JOBS a Git directory, with a pack whose upload takes half a minute."""
    for name in b"HEAD", b"objects", b"refs":
        await site.laptop.mkdir((*JOBS, name), 0o755)
    site.parts.order(Order.DISCONNECT)
    file = await site.laptop.create((*JOBS, b"objects", b"pack"), 0o644)
    await file.write(0, Random(0).randbytes(30 * 125_000))
    await file.close()
    site.parts.order(Order.NONE)
    while site.parts.reintegration.pauses.causes.obstacles.uploads is None:  # noqa: ASYNC110
        await trio.sleep(0.1)


@pytest.mark.parametrize("meanwhile", ["nothing", "taken", "offline"])
def test_a_lock_behind_a_large_upload_waits_for_it(meanwhile):
    async def scene(site):
        async def interfere():
            await trio.sleep(15)
            if meanwhile == "taken":
                await site.office.mkdir(LOCK, 0o755)
            elif meanwhile == "offline":
                site.parts.order(Order.DISCONNECT)

        await site.connect()
        await upload_in_repository(site)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(interfere)
            assert await succeeds(site.laptop.mkdir(LOCK, 0o755)) == (meanwhile != "taken")
            assert (b"lock" in await names(site.office)) == (meanwhile != "offline")

    run(ConnectionPhase.WEAK, scene)


@pytest.mark.parametrize(
    ("end", "code"), [("abort", None), ("take", Code.EXISTS), ("commit", Code.STALE_HANDLE)]
)
def test_a_lock_in_a_frozen_volume_waits_for_the_end_of_the_move(end, code):
    async def scene(trip):
        lock, codes = (b"v", b"lock"), []

        async def take():
            try:
                await trip.laptop.mkdir(lock, 0o755)
                codes.append(None)
            except TideError as error:
                codes.append(error.code)

        await trip.hoard()
        await trip.office.mkdir((b"v", b"shared"), 0o755)
        await trip.laptop.entries((b"v",))
        trip.parts.order(Order.WEAK)
        await trip.freeze()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(take)
            await trio.sleep(30)
            assert not codes
            await (trip.commit() if end == "commit" else trip.abort())
            if end == "take":
                await trip.office.mkdir(lock, 0o755)
        assert codes == [code]
        await trip.reconnect()
        assert trip.parts.local.conflicts.is_empty

    with_volume(scene)


@each_phase
def test_only_one_call_waits_for_a_sender_that_makes_no_progress(phase, caplog):
    async def scene(site):
        async def send_nothing(*_):
            return False

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Sender, "send", send_nothing)
            await site.laptop.mkdir(LOCK, 0o755)
            with trio.fail_after(1):
                await site.laptop.mkdir((*JOBS, b"second"), 0o755)
        assert caplog.text.count("/jobs exclude no other machine") == 1

    run(phase, scene)
