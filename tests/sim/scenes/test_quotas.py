"""Write-back in volumes and under quotas, with real mounts and servers on simulated ports."""

import json
import logging
import os
import random
from collections import Counter
from contextlib import suppress
from functools import partial
from itertools import count

import pytest
import trio
from tidefs.client.modlog.budgets import IDLE_MS
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import GIB, KIB, MIB, SESSION_LEASE_MS
from tidefs.fs.messages.quotas import Owner, OwnerKind, SetQuota
from tidefs.fs.messages.volumes import CreateVolume, RemoveVolume, Settings, SetVolume

from ..harness.stage import Stage, play
from ..harness.user import CALLER, User, settled
from .scene_steps import administer, tables, until

MODES = ["strict", "afs", "coda"]
WORK = b"work"
LEASE_S = SESSION_LEASE_MS / 1000
OTHER = 2000
_numbers = count()


@pytest.fixture(autouse=True)
def _nothing_is_lost(caplog):
    """A mount logs each change that it has acknowledged and the servers have refused."""
    yield
    said = [one.getMessage() for one in caplog.get_records("call") if one.levelno > logging.INFO]
    assert not [one for one in said if "applied locally" in one or "are lost" in one]
    assert not [one for one in said if "not as predicted" in one]


async def volume(stage: Stage, name=WORK, parent=ROOT, **settings) -> int:
    """Create a volume, and wait until the cluster is at its final version."""
    request = CreateVolume(name.decode(), parent, name, 0o777, 0, 0, Settings(**settings))
    root = (await administer(stage, request)).root
    await until(lambda: tables(stage).totals.migrated_index)
    return root


async def limited(stage: Stage, kind: OwnerKind, bytes_max=0, inodes_max=0) -> Owner:
    """An owner with this quota, in a new volume."""
    has_id = kind in (OwnerKind.USER, OwnerKind.GROUP)
    owner = Owner(await volume(stage), kind, CALLER.uid if has_id else 0)
    await set_limit(stage, owner, bytes_max, inodes_max)
    return Owner(owner.volume, OwnerKind.USER, CALLER.uid) if kind is OwnerKind.DEFAULT else owner


async def set_limit(stage: Stage, owner: Owner, bytes_max: int, inodes_max: int) -> None:
    of_volume = SetVolume(owner.volume, Settings(bytes_max=bytes_max, inodes_max=inodes_max))
    is_volume = owner.kind is OwnerKind.VOLUME
    await administer(stage, of_volume if is_volume else SetQuota(*owner, bytes_max, inodes_max))


async def round_trips(user: User) -> Counter:
    stats = await settled(user.vfs.getxattr(ROOT, b"user.tidefs.stats"))
    return Counter(json.loads(stats)["round_trips"])


async def put(user: User, directory, size=0):
    """Write a new file and return its path."""
    path = (*directory, b"%d" % next(_numbers))
    file = await user.create(path, 0o644, exclusive=False)
    try:
        if size:
            await file.write(0, b"x" * size)
    finally:
        await file.close()
    return path


async def settle_in(user: User, directory) -> None:
    """Work in a new directory until the mount uses write-back for it."""
    await user.mkdir(directory, 0o777)
    for _ in range(5):
        await user.unlink(await put(user, directory))
        await trio.sleep(0.1)
    await trio.sleep(1.5)


async def put_unsent(user: User, directory, size=0):
    """Like ``put``, and check that no request is sent."""
    before = await round_trips(user)
    path = await put(user, directory, size)
    assert await round_trips(user) == before
    return path


async def fill(user: User, directory, size=0) -> int:
    """Write files until a quota refuses one; return how many were accepted."""
    for done in count():
        try:
            await put(user, directory, size)
        except TideError as error:
            if error.code is not Code.OVER_QUOTA:
                raise
            return done
    raise AssertionError


async def unpack(user: User, top, directories=20) -> int:
    """Count the round trips for writing a tree as tar(1) does when run by root."""
    before = await round_trips(user)
    await user.mkdir(top, 0o755)
    for number in range(directories):
        directory = (*top, b"d%d" % number)
        await user.mkdir(directory, 0o755)
        for size in (40 * KIB, 20 * KIB, *range(0, 9_000, 500)):
            file = await user.create((*directory, b"%d" % size), 0o644)
            if size:
                await file.write(0, bytes(size))
            owners = NewAttributes(uid=OTHER, gid=OTHER)
            await settled(user.vfs.setattr(file.inode, owners, file.handle))
            await file.close()
            await trio.sleep(0.002)
    await user.sync_directory(top)
    return (await round_trips(user) - before).total()


@pytest.mark.parametrize("mode", MODES)
def test_unpacking_under_quotas_takes_the_round_trips_of_the_root_volume(mode):
    async def scene(stage: Stage) -> None:
        owner = await limited(stage, OwnerKind.VOLUME, 100 * MIB, 10_000)
        await administer(stage, SetQuota(owner.volume, OwnerKind.USER, OTHER, 50 * MIB, 5_000))
        await volume(stage, b"plain")
        counts = [
            await unpack(await stage.mount(f"c{number}", mode), (*above, b"tree"))
            for number, above in enumerate([(), (b"plain",), (WORK,)])
        ]
        assert counts[0] < 200, "400 files"
        assert max(counts) <= 1.2 * counts[0]

    play(scene)


def test_a_small_quota_of_the_root_volume_does_not_keep_large_files_from_being_written_back():
    async def scene(stage: Stage) -> None:
        await volume(stage)
        await administer(stage, SetVolume(ROOT, Settings(bytes_max=10 * MIB)))
        user = await stage.mount("c0")
        for directory in ((b"own",), (WORK, b"own")):
            await settle_in(user, directory)
            await put_unsent(user, directory, 100 * KIB)

    play(scene)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("kind", OwnerKind)
def test_mounts_that_compete_get_exactly_the_quota(mode, kind):
    async def scene(stage: Stage) -> None:
        owner = await limited(stage, kind, inodes_max=300)
        idle, *busy = [await stage.mount(f"c{number}", mode) for number in range(3)]
        for number, user in enumerate([idle, *busy]):
            await settle_in(user, (WORK, b"d%d" % number))
        quotas = tables(stage).quotas
        assert len(quotas.budgets.sessions()) == 3
        free, accepted = 300 - quotas.used(owner).inodes, []

        async def work(user: User, directory) -> None:
            accepted.append(await fill(user, directory))
            await user.sync_directory(directory)

        async with trio.open_nursery() as nursery:
            for number, user in enumerate(busy, 1):
                nursery.start_soon(work, user, (WORK, b"d%d" % number))
        assert (sum(accepted), quotas.used(owner).inodes) == (free, 300)

    play(scene)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("size", [10 * KIB, 100 * KIB], ids=["inline", "chunks"])
def test_bytes_are_accepted_up_to_the_quota(mode, size):
    async def scene(stage: Stage) -> None:
        owner = await limited(stage, OwnerKind.USER, bytes_max=40 * size)
        user = await stage.mount("c0", mode)
        await settle_in(user, (WORK, b"d"))
        await put_unsent(user, (WORK, b"d"), size)
        for _ in range(39):
            await put(user, (WORK, b"d"), size)
        if mode != "coda":  # coda retains the data, and reports a conflict
            assert await fill(user, (WORK, b"d"), size) == 0
        await user.sync_directory((WORK, b"d"))
        assert tables(stage).quotas.used(owner).stored_bytes == 40 * size

    play(scene)


def test_a_refused_file_that_is_removed_before_its_release_frees_its_space():
    """The kernel sends RELEASE in the background, so it races with the program's unlink(2)."""

    async def scene(stage: Stage) -> None:
        owner = await limited(stage, OwnerKind.VOLUME, bytes_max=256 * KIB)
        first, second = await stage.mount("c0", "nfs"), await stage.mount("c1", "nfs")
        file = await first.create((WORK, b"refused"), 0o644)
        await file.write(0, b"x" * 300 * KIB)
        with pytest.raises(TideError, match="quota"):
            await settled(first.vfs.flush(file.handle))
        await second.unlink((WORK, b"refused"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(settled, first.vfs.release(file.handle))
            await put(second, (WORK,), 12 * KIB)
        assert tables(stage).quotas.used(owner).stored_bytes == 12 * KIB

    play(scene)


def test_space_that_another_mount_has_freed_in_advance_can_be_used():
    async def scene(stage: Stage) -> None:
        await limited(stage, OwnerKind.VOLUME, bytes_max=MIB)
        first, second = await stage.mount("c0"), await stage.mount("c1")
        await second.mkdir((WORK, b"e"), 0o777)
        await settle_in(first, (WORK, b"d"))
        path = await put(first, (WORK, b"d"), 10 * KIB)
        await put(second, (WORK, b"e"), MIB - 10 * KIB)
        await trio.sleep(3)
        file = await first.open(path)
        await file.write(0, b"claimed")
        await file.close()
        for _ in range(3):
            await first.unlink(await put(first, (WORK, b"d")))
            await trio.sleep(1.5)
        before = await round_trips(first)
        await first.unlink(path)
        assert await round_trips(first) == before
        await put(second, (WORK, b"e"), 10 * KIB)

    play(scene)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("kind", [OwnerKind.VOLUME, OwnerKind.GROUP])
@pytest.mark.parametrize("before", [0, 100_000], ids=["set", "lowered"])
def test_a_quota_changes_while_a_mount_writes(mode, kind, before):
    async def scene(stage: Stage) -> None:
        owner = await limited(stage, kind, inodes_max=before)
        user = await stage.mount("c0", mode)
        await settle_in(user, (WORK, b"d"))
        paths = [await put_unsent(user, (WORK, b"d"), 100) for _ in range(20)]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(set_limit, stage, owner, 0, 5)
            while tables(stage).quotas.limit(owner).inodes != 5:
                try:
                    paths.append(await put(user, (WORK, b"d"), 100))
                except TideError as error:
                    if error.code is not Code.OVER_QUOTA:
                        raise
                await trio.sleep(0.001)
        assert await fill(user, (WORK, b"d")) == 0
        other = await stage.mount("c1")
        for path in paths:
            assert (await other.look(path)).size == 100

    play(scene)


@pytest.mark.parametrize("members", [1, 3])
def test_a_budget_survives_a_failover(members):
    async def scene(stage: Stage) -> None:
        owner = await limited(stage, OwnerKind.USER, inodes_max=100)
        first, second = await stage.mount("c0"), await stage.mount("c1")
        await second.mkdir((WORK, b"e"), 0o777)
        await settle_in(first, (WORK, b"d"))
        for _ in range(5):
            await put_unsent(first, (WORK, b"d"))
        stage.restart(stage.leader())
        assert await fill(second, (WORK, b"e")) == 93
        assert tables(stage).quotas.used(owner).inodes == 100

    play(scene, members=members)


def test_the_budget_of_a_dead_mount_ends_with_its_session():
    async def scene(stage: Stage) -> None:
        await limited(stage, OwnerKind.USER, inodes_max=100)
        first, second = await stage.mount("c0"), await stage.mount("c1")
        await second.mkdir((WORK, b"e"), 0o777)
        await settle_in(first, (WORK, b"d"))
        stage.kill("c0")
        assert await fill(second, (WORK, b"e")) == 98

    play(scene)


def test_changes_of_an_expired_session_get_the_unused_budgets_of_others():
    async def scene(stage: Stage) -> None:
        owner = await limited(stage, OwnerKind.USER, bytes_max=4 * MIB)
        first, second = await stage.mount("c0"), await stage.mount("c1")
        await second.mkdir((WORK, b"e"), 0o777)
        await settle_in(first, (WORK, b"d"))
        for _ in range(40):
            await put_unsent(first, (WORK, b"d"), 10 * KIB)
        with stage.kept_back("c0", "m1"), stage.kept_back("m1", "c0"):
            stage.break_connections("c0", "m1")
            await trio.sleep(2 * LEASE_S)
            await put(second, (WORK, b"e"), 4 * MIB - 400 * KIB)
            await trio.sleep(LEASE_S)  # no budget is granted just after a recall of budgets
            await settle_in(second, (WORK, b"f"))
            assert tables(stage).quotas.budgets.reserved(owner).stored_bytes
        await first.sync_directory((WORK, b"d"))
        assert tables(stage).quotas.used(owner).stored_bytes == 4 * MIB

    play(scene)


@pytest.mark.parametrize("host", ["c0", "c1"], ids=["same mount", "other mount"])
def test_a_user_at_the_limit_does_not_slow_others_down(host):
    async def scene(stage: Stage) -> None:
        whole = await limited(stage, OwnerKind.VOLUME, GIB)
        await set_limit(stage, Owner(whole.volume, OwnerKind.USER, OTHER), 0, 1)
        user = await stage.mount("c0")
        full = user if host == "c0" else await stage.mount(host)
        await settle_in(full, (WORK, b"full"))
        await settle_in(user, (WORK, b"d"))
        directory = (await full.look((WORK, b"full"))).inode
        caller, before = CALLER._replace(uid=OTHER), await round_trips(user)
        for number in range(50):
            with suppress(TideError):
                name = b"%d" % number
                await settled(full.vfs.mknod(directory, name, Kind.FIFO, 0o644, 0, caller))
            for _ in range(10):
                await user.mkdir((WORK, b"d", b"%d" % next(_numbers)), 0o755)
                await trio.sleep(0.01)
        assert len(await full.entries((WORK, b"full"))) == 1
        assert (await round_trips(user) - before)["MakeDirectory"] < 25, "of 500"

    play(scene)


def test_an_idle_mount_returns_its_budgets():
    async def scene(stage: Stage) -> None:
        await limited(stage, OwnerKind.VOLUME, GIB)
        await settle_in(await stage.mount("c0"), (WORK, b"d"))
        assert tables(stage).quotas.budgets.sessions()
        await trio.sleep(IDLE_MS / 1000 + 2)
        assert not tables(stage).quotas.budgets.sessions()

    play(scene)


def test_bytes_that_follow_a_chown_are_not_charged_to_the_previous_owner():
    async def scene(stage: Stage) -> None:
        await limited(stage, OwnerKind.USER, bytes_max=MIB)
        user = await stage.mount("c0")
        await settle_in(user, (WORK, b"d"))
        await user.change(await put(user, (WORK, b"d")), NewAttributes(uid=OTHER))
        await trio.sleep(0.1)
        path = await put_unsent(user, (WORK, b"d"), 100 * KIB)
        await user.change(path, NewAttributes(uid=OTHER))
        file = await user.open(path, os.O_RDWR)
        await file.write(100 * KIB, bytes(2 * MIB))
        await file.fsync()
        assert (await (await stage.mount("c1")).look(path)).size == 100 * KIB + 2 * MIB

    play(scene)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(3))
def test_random_changes_near_the_limits_lose_nothing(seed):
    async def scene(stage: Stage) -> None:
        whole = await limited(stage, OwnerKind.VOLUME, 5 * MIB, 400)
        owners = [whole, *(Owner(whole.volume, OwnerKind.USER, id_) for id_ in (CALLER.uid, OTHER))]
        for owner in owners[1:]:
            await set_limit(stage, owner, 3 * MIB, 250)

        async def work(number: int, mode: str) -> None:
            user, chance = await stage.mount(f"c{number}", mode), random.Random(10 * seed + number)
            directory, paths = (WORK, b"d%d" % number), []
            await user.mkdir(directory, 0o777)
            for _ in range(250):
                try:
                    await _change_something(user, directory, paths, chance)
                except TideError as error:
                    if error.code is not Code.OVER_QUOTA:
                        raise
                quotas = tables(stage).quotas
                for owner in owners:
                    assert min(quotas.limit(owner).minus(quotas.used(owner))) >= 0
                await trio.sleep(chance.random() / 20)
            await user.sync_directory(directory)

        async with trio.open_nursery() as nursery:
            for number, mode in enumerate(["strict", "strict", "afs"]):
                nursery.start_soon(work, number, mode)

    play(scene)


async def _change_something(user: User, directory, paths, chance: random.Random) -> None:
    size, what = chance.choice([10, 5_000, 16 * KIB, 70 * KIB]), chance.randrange(7)
    if what < 3 or not paths:
        paths.append(await put(user, directory, size))
    elif what == 3:
        await user.unlink(paths.pop(chance.randrange(len(paths))))
    elif what == 4:
        await user.change(paths[-1], NewAttributes(uid=chance.choice([CALLER.uid, OTHER])))
    elif what == 5:
        await user.change(paths[-1], NewAttributes(size=size))
    else:
        file = await user.open(paths[-1])
        try:
            await file.write((await file.attributes()).size, bytes(size))
        finally:
            await file.close()


@pytest.mark.parametrize("mode", MODES)
def test_volume_boundaries_are_enforced_under_write_leases(mode):
    async def scene(stage: Stage) -> None:
        user = await stage.mount("c0", mode)
        above = (await user.mkdir((b"above",), 0o777)).inode
        full, empty = (b"above", b"full"), (b"above", b"empty")
        for path in (full, empty):
            await volume(stage, path[-1], above)
        for directory in (full, empty, (b"above",)):
            await user.entries(directory)
            for _ in range(4):
                await user.unlink(await put(user, directory))
                await trio.sleep(0.1)
        inside, outside = await put_unsent(user, full), await put_unsent(user, (b"above",))
        for code, change in [
            (Code.IN_USE, partial(user.rmdir, empty)),
            (Code.IN_USE, partial(user.rmdir, full)),
            (Code.IN_USE, partial(user.rename, empty, (b"above", b"x"), 0)),
            (Code.CROSS_DEVICE, partial(user.rename, inside, (b"above", b"x"), 0)),
            (Code.CROSS_DEVICE, partial(user.rename, inside, outside, 0)),
            (Code.CROSS_DEVICE, partial(user.link, outside, (*full, b"x"))),
        ]:
            with pytest.raises(TideError) as caught:
                await change()
            assert caught.value.code is code

    play(scene)


def test_a_volume_is_removed_while_a_mount_writes_back():
    async def scene(stage: Stage) -> None:
        owner = await limited(stage, OwnerKind.USER, inodes_max=1_000)
        user = await stage.mount("c0")
        await settle_in(user, (WORK, b"d"))
        directory = (await user.look((WORK, b"d"))).inode
        await put_unsent(user, (WORK, b"d"))
        await administer(stage, RemoveVolume(owner.volume, force=True))
        for name in (b"a", b"b", b"c", b"d"):
            with pytest.raises(TideError):
                await settled(user.vfs.mknod(directory, name, Kind.FIFO, 0o644, 0, CALLER))
        await until(lambda: not tables(stage).volumes.exists(owner.volume))

    play(scene)


def test_a_new_file_is_written_with_the_replicas_of_its_volume():
    async def scene(stage: Stage) -> None:
        await volume(stage, copies=2)
        user = await stage.mount("c0")
        await settle_in(user, (WORK, b"d"))
        await put_unsent(user, (WORK, b"d"), 100 * KIB)
        for first, second in (("s1", "s2"), ("s2", "s1"), ("c0", "s2")):
            stage.cluster.network.block(first, second, hold=True)
        with trio.move_on_after(0.5) as waiting:
            await user.sync_directory((WORK, b"d"))
        assert waiting.cancelled_caught, "one of the two replicas cannot be written"

    play(scene, chunkservers=2)


@pytest.mark.parametrize("mode", MODES)
def test_a_busy_mount_needs_few_logs_and_few_inode_numbers(mode):
    async def scene(stage: Stage) -> None:
        await volume(stage)
        user = await stage.mount("c0", mode)
        await settle_in(user, (b"d",))
        assert tables(stage).totals.next_inode < 1_100
        before = await round_trips(user)
        for _ in range(1_500):
            await put(user, (b"d",))
            await trio.sleep(0.001)
        await user.sync_directory((b"d",))
        asked = await round_trips(user) - before
        assert asked["BeginLog"] == 1
        assert asked.total() < 40
        assert tables(stage).totals.next_inode < 10_000

    play(scene)
