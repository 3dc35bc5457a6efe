"""A ``coda`` mount applies a request once, although its reply, session or process is lost."""

import pytest
import trio
from tidefs.client.modlog import write_back
from tidefs.tests.sim.harness.checkers.disconnection import conflicts_of, met_servers
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.lost_replies import (
    BACKUP,
    DOCUMENT,
    EXPIRED_S,
    all_contents,
    create,
    laptop_and_office,
    names,
    unanswered,
)

SETTLED_S = 60


CALLS = {
    "Create": lambda user: create(user, BACKUP, b""),
    "MakeDirectory": lambda user: user.mkdir(BACKUP, 0o755),
    "MakeSymlink": lambda user: user.symlink(BACKUP, b"target"),
    "Link": lambda user: user.link(DOCUMENT, BACKUP),
    "Rename": lambda user: user.rename(DOCUMENT, BACKUP, 0),
}


@pytest.mark.parametrize("arrives", [True, False])
@pytest.mark.parametrize("method", CALLS)
def test_a_name_is_made_once(method, arrives):
    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        async with unanswered(stage, lambda: CALLS[method](laptop), method, arrives=arrives):
            if arrives:
                await office.rename(BACKUP, (b"moved",), 0)
        assert await names(office) - {*DOCUMENT} == ({b"moved"} if arrives else {*BACKUP})
        assert await names(laptop) == await names(office)
        assert not conflicts_of(stage.cluster, "laptop")

    play(scene)


@pytest.mark.parametrize("arrives", [True, False])
@pytest.mark.parametrize("target", [DOCUMENT, BACKUP])
def test_a_rename_between_two_names_of_a_file_removes_neither(target, arrives):
    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        await laptop.link(DOCUMENT, BACKUP)
        await names(office)
        await names(laptop)
        async with unanswered(
            stage, lambda: laptop.rename(DOCUMENT, target, 0), "Rename", arrives=arrives
        ):
            pass
        assert await names(laptop) == await names(office) == {*DOCUMENT, *BACKUP}
        assert not conflicts_of(stage.cluster, "laptop")

    play(scene)


def test_later_writes_follow_a_created_file_and_spare_a_lookalike():
    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        async with unanswered(stage, lambda: create(laptop, BACKUP, b"ours"), "Create"):
            await office.rename(BACKUP, (b"moved",), 0)
            await create(office, BACKUP, b"")
        assert (await office.read_all(BACKUP))[1] == b""
        assert b"ours" in await all_contents(office)

    play(scene)


def test_an_attribute_that_another_client_has_removed_stays_removed():
    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        async with unanswered(
            stage, lambda: laptop.set_xattr(DOCUMENT, b"user.a", b"1", 0), "SetXattr"
        ):
            await office.remove_xattr(DOCUMENT, b"user.a")
        assert not (await office.look(DOCUMENT)).has_xattrs

    play(scene)


@pytest.mark.parametrize("loses_power", [False, True])
@pytest.mark.parametrize("moment", ["sent", "answered", "closed", "buffered"])
def test_a_mount_that_dies_in_a_removal_has_no_conflict_with_itself(
    monkeypatch, moment, loses_power
):
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small

    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        for name in (b"1", b"2", b"3", *DOCUMENT) * (moment == "buffered"):  # for write leases
            await create(laptop, (b"new",), b"old")
            await laptop.rename((b"new",), (name,), 0)
            await trio.sleep(0.1)
        file = await laptop.open(DOCUMENT)
        await file.write(0, b"new")
        await file.fsync()
        if moment == "closed":
            await file.close()
        async with trio.open_nursery() as nursery:
            if moment == "sent":
                nursery.start_soon(laptop.unlink, DOCUMENT)
                await stage.seen("laptop>m1", "Unlink#")
            else:
                await laptop.unlink(DOCUMENT)
                await laptop.set_xattr((), b"user.a", b"reuses the slot", 0)
            stage.remount("laptop", loses_power=loses_power)
            nursery.cancel_scope.cancel()
        await trio.sleep(SETTLED_S)
        await met_servers(stage.cluster, "laptop")
        assert not conflicts_of(stage.cluster, "laptop")
        assert DOCUMENT[0] not in await names(office)

    play(scene)


def test_an_expired_session_causes_no_conflict(monkeypatch):
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small
    conflicts = []

    async def save(user, data):
        await create(user, (b"temporary",), data * 20_000)
        await user.rename((b"temporary",), DOCUMENT, 0)

    async def scene(stage):
        laptop, _ = await laptop_and_office(stage)
        for name in (b"1", b"2", b"3"):  # the mount acquires a write lease on the directory
            await create(laptop, (name,), name)
            await trio.sleep(0.1)
        await save(laptop, b"a")
        await laptop.sync_directory(())
        await trio.sleep(1)
        with stage.kept_back("laptop", "m1"):
            await trio.sleep(EXPIRED_S)
        await trio.sleep(SETTLED_S)
        with stage.kept_back("laptop", "m1"):
            await trio.sleep(EXPIRED_S)
            await laptop.read_all(DOCUMENT)
            await save(laptop, b"b")
        await met_servers(stage.cluster, "laptop")
        conflicts.extend(conflicts_of(stage.cluster, "laptop"))

    play(scene)
    assert conflicts == []


def test_a_buffered_batch_applies_once_although_the_mount_closes_its_session(monkeypatch):
    monkeypatch.setattr(write_back, "WRITE_BACK_FREE_MIN_BYTES", 0)  # these disks are small

    async def scene(stage):
        laptop, office = await laptop_and_office(stage)
        await laptop.mkdir(own := (b"own",), 0o755)  # in a shared directory, a mkdir waits
        for name in (b"1", b"2", b"3"):  # the mount acquires a write lease on the directory
            await create(laptop, (*own, name), name)
            await trio.sleep(0.1)
        await laptop.sync_directory(own)
        with stage.kept_back("m1", "laptop"):
            await laptop.mkdir((*own, b"new"), 0o755)
            await stage.seen("laptop>m1", "Reintegrate#")
            await stage.cluster.mounts["laptop"].disconnection.servers.changed.wait()
            await laptop.rename((*own, b"new"), (*own, b"moved"), 0)
        await met_servers(stage.cluster, "laptop")
        found = {entry.name for entry in await office.entries(own)}
        assert found == {b"1", b"2", b"3", b"moved"}
        assert not conflicts_of(stage.cluster, "laptop")

    play(scene)
