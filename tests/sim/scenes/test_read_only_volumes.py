"""Mounts of all modes while their volume is a standby or retired, and once it is active again."""

import os
from contextlib import suppress

import pytest
import trio
from tidefs.client.client import open_client
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.salvage.store import SalvageStore
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages.roles import SetRole
from tidefs.fs.messages.volumes import Role
from tidefs.tests.metaserver.placing import refused

from ..harness import compose
from ..harness.stage import play
from .full_disks import PARKED_S, accept_on_full_disks
from .moving import Moving, with_volume
from .salvaged_work import RESCUED, exported, salvaged, work_offline
from .scene_steps import administer, tables, until
from .trips import LARGE, at, files, read, shell, write

pytestmark = pytest.mark.full

MODES = ["strict", "nfs", "afs", "coda", "uncached"]
WAIT_S = 5


@pytest.fixture(autouse=True)
def _with_salvage(monkeypatch):
    def opened(ports, *arguments, **options):
        return open_client(ports, *arguments, **options, salvage=SalvageStore(ports, lambda: "/"))

    monkeypatch.setattr(compose, "open_client", opened)


async def set_role(trip, role=Role.RETIRED):
    await until(lambda: tables(trip.stage).totals.migrated_index)
    await trip.call(SetRole(trip.root, role))


async def gain_write_leases(trip):
    await until(lambda: tables(trip.stage).totals.migrated_index)
    await files(trip.laptop, "v")
    await files(trip.laptop, "w")
    for number in range(4):
        await shell(trip.laptop, f"write v/d/{number} x; write w/{number} x")
        await trio.sleep(3)


async def check_saved(trip, directory, path, data):
    await trio.sleep(WAIT_S)
    out = await exported(trip, directory)
    text = (out / "changes.txt").read_text()
    assert any(data in one.read_bytes() for one in out.glob(f"f*/{path}") if one.is_file()), text
    assert "volume v is retired" in text


async def check_writable_again(trip, path="v/a"):
    await set_role(trip, Role.ACTIVE)
    await shell(trip.laptop, f"write {path} again; mkdir v/again; save v/again/file text")
    await trip.laptop.sync_directory(at("v/again"))
    assert await read(trip.office, path) == b"again"
    assert await files(trip.office, "v/again") == {"v/again/file": b"text"}


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("role", [Role.RETIRED, Role.STANDBY], ids=lambda role: role.name)
def test_changes_fail_at_once_and_reads_continue(mode, role):
    async def scene(trip: Moving) -> None:
        laptop = trip.laptop
        await gain_write_leases(trip)
        await shell(laptop, "write v/d/buffered text")
        await set_role(trip, role)
        before = await files(trip.office, "v")
        assert before["v/d/buffered"] == b"text"
        with trio.fail_after(WAIT_S):
            for script in (
                "write v/a x",
                "write v/large x",
                "write v/d/0 x",
                "write v/d/new x",
                "mkdir v/d/sub",
                "rm v/b",
                "chmod v/d/c",
                "mv v/e v/g",
                "ln v/a v/link",
            ):
                await refused(Code.READ_ONLY, shell(laptop, script))
            assert await files(laptop, "v") == before
            await shell(laptop, "write w/x new")
        await check_writable_again(trip)

    with_volume(scene, mode)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("flags", [os.O_RDWR, os.O_WRONLY | os.O_APPEND])
def test_an_open_for_writing_fails_if_it_asks_the_servers(mode, flags):
    async def scene(trip: Moving) -> None:
        inode = (await trip.office.look(at("v/large"))).inode  # the laptop gets no lease
        await set_role(trip)
        await refused(Code.READ_ONLY, trip.laptop.vfs.open(inode, flags))
        assert await read(trip.laptop, "v/large") == LARGE

    with_volume(scene, mode)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("syncs", [False, True])
@pytest.mark.parametrize("use", ["inline", "chunks", "append", "lock"])
def test_an_open_writer_is_told_and_loses_no_data(tmp_path, mode, use, syncs):
    path = "v/large" if use == "chunks" else "v/d/c"

    async def scene(trip: Moving) -> None:
        file = await trip.laptop.open(at(path), os.O_RDWR | os.O_APPEND * (use == "append"))
        if use == "lock":
            await file.lock(1, LockRange(True, 0, 10, 1), wait=False, flock=False)
        await file.write(0, b"early")
        await set_role(trip)
        written = []

        async def go_on() -> None:
            try:
                await file.write(5, b"later")
                written.append(b"later")
                if syncs:
                    await file.fsync()
            finally:
                await file.close()

        with trio.fail_after(WAIT_S):
            await refused(Code.READ_ONLY, go_on())
        stored = await read(trip.office, path)
        if unsent := b"early" * (b"early" not in stored) + b"".join(written):
            await check_saved(trip, tmp_path, path, unsent)
        assert await read(trip.laptop, path) == stored
        await check_writable_again(trip, path)

    with_volume(scene, mode)


@pytest.mark.parametrize("mode", MODES[:3])
@pytest.mark.parametrize("data", [b"unsent", b"unsent" + LARGE], ids=["inline", "chunks"])
def test_a_silent_mount_saves_its_open_file(tmp_path, mode, data):
    path = "v/large" if data.endswith(LARGE) else "v/a"

    async def scene(trip: Moving) -> None:
        file = await trip.laptop.open(at(path))
        await file.write(0, b"-")
        if mode == "strict":
            await until(trip.laptop.vfs.core.write_back._flusher.accepts)
        with trip.stage.kept_back("laptop", "m1"), trip.stage.kept_back("m1", "laptop"):
            await file.write(0, data)
            await set_role(trip)
            await trio.sleep(30)
        await trio.sleep(WAIT_S)
        await refused(Code.READ_ONLY, file.close())
        await check_saved(trip, tmp_path, "v/*", data)
        await check_writable_again(trip, path)

    with_volume(scene, mode)


@pytest.mark.parametrize("mode", ["strict", "afs", "coda"])
@pytest.mark.parametrize(
    ("path", "data"),
    [("v/d/new", b"unsent"), ("v/d/new", LARGE), ("v/d/3", b"unsent")],
    ids=["inline", "chunks", "existing"],
)
def test_a_silent_mount_saves_its_closed_files(tmp_path, mode, path, data):
    async def scene(trip: Moving) -> None:
        await gain_write_leases(trip)
        with trip.stage.kept_back("laptop", "m1"), trip.stage.kept_back("m1", "laptop"):
            trip.stage.nursery.start_soon(set_role, trip)
            with trio.fail_after(WAIT_S):
                await write(trip.laptop, "w/new", data)
                await write(trip.laptop, path, data)
            await trio.sleep(30)
        await check_saved(trip, tmp_path, path, data)
        assert (await files(trip.office, "w"))["w/new"] == data
        assert await files(trip.laptop, "v") == await files(trip.office, "v")
        await check_writable_again(trip, path)

    with_volume(scene, mode)


@pytest.mark.parametrize("is_reopened", [False, True])
def test_offline_work_is_retained(tmp_path, is_reopened):
    async def scene(trip: Moving) -> None:
        before = await files(trip.office, "v")
        await work_offline(trip)
        if is_reopened:
            await trip.move()
            await trip.reopen()
        else:
            await set_role(trip)
        await trip.reconnect()
        assert await files(trip.office, "w") == {"w/x": b"other"}
        found, text = await salvaged(trip, tmp_path)
        assert {*found.values()} >= {*filter(None, RESCUED.values())}, text
        assert all(f"/v/{path}: " in text for path in ("b", "e/f", "n/void", "n/empty", "old"))
        assert "another client" not in text
        if not is_reopened:
            assert await files(trip.laptop, "v") == before
            await check_writable_again(trip)

    with_volume(scene)


@pytest.mark.parametrize("flock", [False, True])
def test_a_lock_that_was_taken_offline_does_not_prevent_the_return(tmp_path, flock):
    async def scene(trip: Moving) -> None:
        await trip.hoard()
        trip.parts.order(Order.DISCONNECT)
        file = await trip.laptop.open(at("v/a"))
        await file.lock(1, LockRange(True, 0, LOCK_END, 1), wait=False, flock=flock)
        await file.write(0, b"unsent")
        await set_role(trip)
        await trip.reconnect()
        with suppress(TideError):
            await file.close()
        await check_saved(trip, tmp_path, "v/a", b"unsent")
        await check_writable_again(trip)

    with_volume(scene)


@pytest.mark.parametrize("mode", ["strict", "afs", "coda"])
def test_data_that_waits_for_space_stops_waiting(mode):
    async def scene(stage) -> None:
        user = await accept_on_full_disks(stage, mode, "create")
        await administer(stage, SetRole(ROOT, Role.RETIRED))
        await trio.sleep(PARKED_S)
        assert not user.vfs.unwritten_bytes
        assert stage._hosts["c0"].disk.names("aside")

    play(scene)


def test_offline_work_in_a_copy_that_is_closed_to_the_user_is_retained(tmp_path):
    async def scene(trip: Moving) -> None:
        await work_offline(trip)
        await trip.move()
        await trip.reopen()
        await trip.reconnect()
        assert await files(trip.office, "w") == {"w/x": b"other"}
        found, text = await salvaged(trip, tmp_path)
        assert found == RESCUED, text
        assert "another client" not in text

    with_volume(scene, is_limited=True)


@pytest.mark.parametrize("mode", ["nfs", "afs", "coda"])
def test_an_open_file_in_a_copy_that_is_closed_to_the_user_is_saved(tmp_path, mode):
    async def scene(trip: Moving) -> None:
        file = await trip.laptop.open(at("v/a"))
        await file.write(0, b"-")
        await set_role(trip, Role.STANDBY)
        await file.write(0, b"unsent")
        with pytest.raises(TideError):
            await file.close()
        await trio.sleep(WAIT_S)
        out = await exported(trip, tmp_path)
        assert [one.read_bytes() for one in out.glob("f*/v/a")] == [b"unsent"]

    with_volume(scene, mode, is_limited=True)
