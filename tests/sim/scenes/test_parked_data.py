"""Data that a mount has accepted survives full disks, and does not prevent deletions."""

import os

import pytest
import trio
from tidefs.client.vfs.interface import LockRange, NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import LOCK_END, PARKED_LEASE_MS
from tidefs.tests.tiers import full

from ..harness.stage import Stage, play
from .full_disks import BALLAST, NEW, OLD, PARKED_S, PATH, accept_on_full_disks, add_space
from .session_events import expiry, new_leader, reconnection

SETTLED_S = PARKED_LEASE_MS / 1000 + 10
KINDS = [
    *(("strict", kind) for kind in ("extend", "append", "create", "touch")),
    *((mode, kind) for mode in ("afs", "coda") for kind in ("create", "touch")),
]


async def fails(code: Code, call) -> None:
    with pytest.raises(TideError) as caught:
        await call
    assert caught.value.code is code


@pytest.mark.parametrize("replicas", [1, full(2)])
@pytest.mark.parametrize(("mode", "kind"), KINDS)
def test_closed_data_survives_when_the_disks_fill_up(mode, kind, replicas):
    async def scene(stage: Stage) -> None:
        user = await accept_on_full_disks(stage, mode, kind)
        await trio.sleep(SETTLED_S)
        shown = await user.look(PATH)
        assert shown.size == len(OLD + NEW)
        add_space(stage)
        await trio.sleep(PARKED_S)
        for reader in (user, await stage.mount("c1")):
            attributes, data = await reader.read_all(PATH)
            assert data == OLD + NEW
            assert attributes.mtime_ns == (7 if kind == "touch" else shown.mtime_ns)
        await user.vfs.close()  # it reports no loss

    play(scene, chunkservers=replicas, replicas=replicas)


@pytest.mark.parametrize("mode", ["strict", "afs", "coda"])
def test_a_rename_does_not_overtake_data_that_waits_for_space(mode):
    async def scene(stage: Stage) -> None:
        user, other = await accept_on_full_disks(stage, mode, "save"), await stage.mount("c1")
        await fails(Code.NO_ENTRY, other.look(PATH))
        add_space(stage)
        await trio.sleep(PARKED_S)
        for reader in (user, other):
            await fails(Code.NO_ENTRY, reader.look(PATH))
            assert (await reader.read_all((b"new",)))[1] == OLD + NEW
        await fails(Code.NO_SPACE, user.vfs.close())

    play(scene)


@pytest.mark.parametrize("kind", ["extend", "create"])
def test_refused_calls_leave_the_accepted_data(kind):
    async def scene(stage: Stage) -> None:
        user = await accept_on_full_disks(stage, kind=kind)
        file, log = await user.open(PATH), await user.open(PATH, os.O_WRONLY | os.O_APPEND)
        await fails(Code.NO_SPACE, file.write(len(OLD), b"c"))
        await fails(Code.NO_SPACE, log.write(0, b"c"))
        await fails(Code.NO_SPACE, file.fsync())
        await fails(Code.NO_SPACE, file.truncate(len(OLD) + 1))
        await fails(Code.NO_SPACE, (await user.create((b"other",), 0o644)).write(0, NEW))
        await log.close()
        await file.lock(1, LockRange(True, 0, LOCK_END, 1), wait=True, flock=True)
        await file.close()
        assert (await user.read_all(PATH))[1] == OLD + NEW
        add_space(stage)
        await trio.sleep(2)
        await (await user.open(PATH)).fsync()
        stage.kill("c0")
        assert (await (await stage.mount("c1")).read_all(PATH))[1] == OLD + NEW

    play(scene)


REMOVALS = {
    "unlink": lambda user, path: user.unlink(path),
    "truncate": lambda user, path: user.change(path, NewAttributes(size=0)),
}


@pytest.mark.parametrize("is_own", [True, False])
@pytest.mark.parametrize("removal", REMOVALS)
def test_a_removal_makes_space_while_a_reader_waits(removal, is_own):
    async def read(user) -> None:
        assert (await user.read_all(PATH))[1] == OLD + NEW

    async def scene(stage: Stage) -> None:
        user = await accept_on_full_disks(stage, kind="create")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read, await stage.mount("c1"))
            await trio.sleep(1)
            await REMOVALS[removal](user if is_own else await stage.mount("c2"), BALLAST)

    play(scene)


@pytest.mark.parametrize("is_own", [True, False])
@pytest.mark.parametrize("removal", REMOVALS)
def test_the_waiting_file_can_be_removed(removal, is_own):
    async def scene(stage: Stage) -> None:
        user, other = await accept_on_full_disks(stage), await stage.mount("c1")
        await REMOVALS[removal](user if is_own else other, PATH)
        add_space(stage)
        await trio.sleep(PARKED_S)
        assert not user.vfs.unwritten_bytes
        for reader in (user, other) if removal == "truncate" else ():
            assert (await reader.read_all(PATH))[1] == b""
        if removal == "truncate" and not is_own:
            await fails(Code.STALE_VERSION, user.vfs.close())
        else:
            await user.vfs.close()

    play(scene)


@pytest.mark.parametrize("kind", ["extend", "touch"])
def test_the_data_outlives_its_write_lease(kind):
    async def scene(stage: Stage) -> None:
        user, other = await accept_on_full_disks(stage, kind=kind), await stage.mount("c1")
        await other.entries(())
        await other.change(PATH, NewAttributes(mode=0o600))
        assert (await user.read_all(PATH))[1] == OLD + NEW
        add_space(stage)
        await user.vfs.close()
        assert (await other.read_all(PATH))[1] == OLD + NEW

    play(scene)


@pytest.mark.parametrize("kind", ["extend", "touch"])
@pytest.mark.parametrize("fault", [reconnection, new_leader, expiry])
def test_an_unmount_waits_for_space_across_a_fault(fault, kind):
    async def scene(stage: Stage) -> None:
        user = await accept_on_full_disks(stage, kind=kind)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(user.vfs.close)
            async with fault(stage):
                await trio.sleep(PARKED_S)
            add_space(stage)
        stage.kill("c0")
        assert (await (await stage.mount("c1")).read_all(PATH))[1] == OLD + NEW

    play(scene)


@pytest.mark.parametrize("mode", ["afs", "coda"])
def test_parked_data_never_replaces_a_later_version(mode):
    async def scene(stage: Stage) -> None:
        user = await accept_on_full_disks(stage, mode, "create")
        await (await user.open(PATH, os.O_WRONLY | os.O_TRUNC)).close()
        add_space(stage)
        await user.vfs.close()
        assert (await (await stage.mount("c1")).read_all(PATH))[1] == b""

    play(scene)
