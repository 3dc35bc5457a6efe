"""Known bugs of names that several mounts use, which ``tidefs stress`` excuses."""

import os
from contextlib import suppress

import pytest
import trio
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import SESSION_LEASE_MS
from tidefs.tests.known_bugs.test_replicas import known_bug
from tidefs.tests.sim.stage import play
from tidefs.tests.sim.user import settled

DATABASE, JOURNAL = (b"db",), (b"db-journal",)


async def create(user, path):
    file = await user.create(path, 0o644)
    await file.write(0, b"data")
    await file.fsync()
    await file.close()


async def locked_database(user):
    file = await user.open(DATABASE)
    await file.lock(1, LockRange(exclusive=True, start=0, end=100, pid=1), wait=True, flock=False)
    return file


async def exists(user, path):
    try:
        await user.look(path)
    except TideError as error:
        if error.code is not Code.NO_ENTRY:
            raise
        return False
    return True


@known_bug("an open refuses an inode that was replaced after its lookup")
@pytest.mark.parametrize("mode", ["strict", "afs", "nfs", "uncached"])
def test_a_name_that_always_exists_can_be_opened(mode):
    """After ESTALE, Linux repeats the lookup and the open once."""
    errors = []

    async def scene(stage):
        writer, reader = await stage.mount("c0", "uncached"), await stage.mount("c1", mode)
        await create(writer, DATABASE)
        for _ in range(2):
            inode = (await reader.look(DATABASE)).inode
            await create(writer, (b"new",))
            await writer.rename((b"new",), DATABASE, 0)
            try:
                await settled(reader.vfs.open(inode, os.O_RDONLY))
                return
            except TideError as error:
                errors.append(error.code)

    play(scene)
    assert errors != [Code.STALE_HANDLE] * 2


@known_bug("in nfs, a lock revalidates only the locked file")
def test_the_next_holder_of_a_lock_finds_the_journal():
    found = []

    async def scene(stage):
        first = await stage.mount("c0", "nfs")
        await create(first, DATABASE)
        await trio.sleep(30)
        second = await stage.mount("c1", "nfs")
        await second.read_all(DATABASE)
        assert not await exists(second, JOURNAL)
        file = await locked_database(first)
        await create(first, JOURNAL)
        await file.close()
        await locked_database(second)
        found.append(await exists(second, JOURNAL))

    play(scene)
    assert found == [True]


@known_bug("a lost lock fences only the locked file")
def test_a_former_holder_of_a_lock_cannot_remove_the_next_journal():
    found = []

    async def scene(stage):
        first, second = await stage.mount("c0"), await stage.mount("c1")
        await create(first, DATABASE)
        await locked_database(first)
        with stage.kept_back("c0", "m1"), stage.kept_back("m1", "c0"):
            await trio.sleep(2 * SESSION_LEASE_MS / 1000)
            await locked_database(second)
            await create(second, JOURNAL)
        await trio.sleep(5)
        with suppress(TideError):
            await first.unlink(JOURNAL)
        found.append(await exists(second, JOURNAL))

    play(scene)
    assert found == [True]
