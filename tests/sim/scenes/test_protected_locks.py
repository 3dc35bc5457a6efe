"""A reader does not end a writer whose mount is unreachable for a short time."""

import pytest
import trio
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import LOCK_END, LOCK_PROTECTION_MS
from tidefs.fs.messages.clients import EvictClient, ListClients
from tidefs.fs.messages.locks import ListLocks

from ..harness.stage import play
from .outage_scenes import LAPSE_S, cut_off, error_of

PROTECTION_S = LOCK_PROTECTION_MS / 1000
EXCLUSIVE = LockRange(exclusive=True, start=0, end=LOCK_END, pid=1)
SHARED = LockRange(exclusive=False, start=0, end=LOCK_END, pid=2)
DATA = (b"data",)


async def writer_and_reader(stage, mode="strict", *, flock=True):
    """The same file on two mounts. The first has an exclusive lock."""
    writer, reader = await stage.mount("c0", mode), await stage.mount("c1")
    written = await writer.create(DATA, 0o644)
    await written.lock(1, EXCLUSIVE, wait=True, flock=flock)
    await written.write(0, b"old")
    await written.fsync()
    return written, await reader.open(DATA), reader


async def can_read(file, *, flock=True):
    try:
        await file.lock(2, SHARED, wait=False, flock=flock)
    except TideError as error:
        if error.code is not Code.WOULD_BLOCK:
            raise
        return False
    return True


def start_waiting(stage, file):
    """Return an event that is set when the file has a shared lock."""
    is_granted = trio.Event()

    async def wait():
        await file.lock(2, SHARED, wait=True, flock=True)
        is_granted.set()

    stage.nursery.start_soon(wait)
    return is_granted


async def check_fenced(file):
    with pytest.raises(TideError) as caught:
        await file.write(0, b"new")
    assert caught.value.code is Code.DEVICE_ERROR


@pytest.mark.parametrize("flock", [False, True])
@pytest.mark.parametrize("mode", ["strict", "afs", "nfs", "uncached"])
def test_a_reader_is_refused_and_the_writer_continues(mode, flock):
    async def scene(stage):
        written, read, reader = await writer_and_reader(stage, mode, flock=flock)
        with cut_off(stage):
            await trio.sleep(LAPSE_S)
            assert not await can_read(read, flock=flock)
            for tested in () if flock else (SHARED, EXCLUSIVE):
                assert (await read.in_the_way(2, tested)).exclusive
        await written.write(0, b"new")
        await written.close()
        assert (await reader.read_all(DATA))[1] == b"new"

    play(scene)


@pytest.mark.parametrize("waits_after_s", [1, LAPSE_S])
def test_a_waiting_reader_gets_the_lock_when_the_writer_returns_and_unlocks(waits_after_s):
    async def scene(stage):
        written, read, _ = await writer_and_reader(stage)
        with cut_off(stage):
            await trio.sleep(waits_after_s)
            is_granted = start_waiting(stage, read)
            await trio.sleep(2 * LAPSE_S)
        await written.write(0, b"new")
        await trio.sleep(PROTECTION_S)
        assert not is_granted.is_set()
        await written.unlock(1, 0, LOCK_END, flock=True)
        await is_granted.wait()
        assert await read.read(0, 10) == b"new"

    play(scene)


@pytest.mark.parametrize("failover_s", [None, 1, LAPSE_S + 30])
def test_a_waiting_reader_gets_the_lock_after_the_whole_protection(failover_s):
    async def scene(stage):
        written, read, _ = await writer_and_reader(stage)
        is_granted = start_waiting(stage, read)
        await trio.sleep(1)
        with cut_off(stage):
            if failover_s:
                await trio.sleep(failover_s)
                stage.restart(stage.leader())
            await trio.sleep(PROTECTION_S)
            assert not is_granted.is_set()
            await trio.sleep(LAPSE_S + 5)
            assert is_granted.is_set()
        await check_fenced(written)

    play(scene)


def test_a_lock_that_no_reader_needs_outlasts_the_protection():
    async def scene(stage):
        written, read, _ = await writer_and_reader(stage)
        with cut_off(stage):
            await trio.sleep(LAPSE_S + PROTECTION_S + 5)
        await written.write(0, b"new")
        assert not await can_read(read)

    play(scene)


@pytest.mark.parametrize("end", ["kill", "reset"])
def test_the_lock_of_a_client_that_has_hung_up_is_not_protected(end):
    async def scene(stage):
        _, read, _ = await writer_and_reader(stage)
        if end == "kill":
            stage.kill("c0")
            await trio.sleep(1)
        else:
            stage.break_connections("c0", "m1")
        with cut_off(stage):
            await trio.sleep(LAPSE_S)
            assert await can_read(read)

    play(scene)


def test_only_the_latest_connection_counts():
    async def scene(stage):
        _, read, _ = await writer_and_reader(stage)
        stage.break_connections("c0", "m1")
        await stage.seen("c0>m1", "ResumeSession#")
        with cut_off(stage):
            await trio.sleep(LAPSE_S)
            assert not await can_read(read)

    play(scene)


def test_an_administrator_sees_the_protection_and_ends_it():
    async def scene(stage):
        written, read, reader = await writer_and_reader(stage)
        meta = reader.vfs.core.meta
        with cut_off(stage):
            is_granted = start_waiting(stage, read)
            await trio.sleep(LAPSE_S + 30)
            held, waiting = (await meta.call(ListLocks(0, 0, 10))).locks
            assert (held.is_protected, waiting.is_protected) == (True, False)
            sessions = (await meta.call(ListClients(0, 10))).sessions
            (silent,) = (one for one in sessions if one.protected_ms)
            assert silent.session == held.session
            assert 50_000 < silent.protected_ms < 60_000
            await meta.call(EvictClient(silent.session))
            await trio.sleep(1)
            assert is_granted.is_set()
        await check_fenced(written)

    play(scene)


def test_a_cached_lock_is_protected_from_a_reader():
    """The servers have heard of neither the last release nor the last acquisition."""

    async def scene(stage):
        writer, reader = await stage.mount("c0"), await stage.mount("c1")
        written = await writer.create(DATA, 0o644)
        for _ in range(20):
            await written.lock(1, EXCLUSIVE, wait=True, flock=True)
            await written.unlock(1, 0, LOCK_END, flock=True)
        with cut_off(stage):
            await written.lock(1, EXCLUSIVE, wait=True, flock=True)
            assert not await can_read(await reader.open(DATA))
        await written.write(0, b"new")
        await written.fsync()

    play(scene)


@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_the_requests_of_a_select_do_not_end_a_writer_with_a_write_ahead_log(mode):
    """Between its transactions, such a SQLite writer has only shared locks."""

    async def scene(stage):
        writer, reader = await stage.mount("c0", mode), await stage.mount("c1")
        written = [await writer.create((name,), 0o644) for name in (b"db", b"db-shm")]
        for file in written:
            await file.lock(1, SHARED, wait=False, flock=False)
        with cut_off(stage):
            await trio.sleep(LAPSE_S)
            database, index = await reader.open((b"db",)), await reader.open((b"db-shm",))
            assert await can_read(database, flock=False)
            assert (await index.in_the_way(2, EXCLUSIVE)).exclusive
            closing = database.lock(2, EXCLUSIVE, wait=False, flock=False)
            assert await error_of(closing) is Code.WOULD_BLOCK
        for file in written:
            await file.write(0, b"new")
            await file.close()

    play(scene)
