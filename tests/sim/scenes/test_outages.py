"""An outage is a pause: a mount loses only what another mount has needed meanwhile."""

import errno
import os

import pytest
import trio
from tidefs.client.vfs.lost_changes import LostChanges
from tidefs.fs.errors import Code
from tidefs.fs.limits import KIB, LOCK_END
from tidefs.metaserver.replication.pause_aware_clock import PauseAwareClock
from tidefs.tests.tiers import exhaustive

from ..harness.fuse_threads import processes
from ..harness.stage import play
from .full_disks import PARKED_S, add_space, fill
from .name_calls import MODES, create, exists, fails_with
from .outage_scenes import (
    APPEND,
    LOCK,
    OUTAGE_S,
    SIZES,
    WHOLE,
    A,
    B,
    buffering,
    contents,
    error_of,
    line,
    outage,
    tree_of,
)


async def store(file):
    await file.write(0, b"later")
    await file.fsync()


@pytest.fixture
def lost(monkeypatch):
    """The changes of the write-back log that are reported as lost, as text."""
    found, report = [], LostChanges.report

    def spy(self, record, cause):
        found.append(str(record))
        return report(self, record, cause)

    monkeypatch.setattr(LostChanges, "report", spy)
    return found


# --- calls in progress


async def every_kind_of_call(user, size):
    held = await user.open(LOCK)
    await held.lock(1, WHOLE, wait=True, flock=True)
    log = await user.open(A, APPEND)
    await log.write(0, b"1")
    await log.write(0, b"2" * size)
    await log.close()
    await user.mkdir((b"d",), 0o755)
    await create(user, (b"d", b"new"), b"n" * size)
    await user.rename((b"d", b"new"), B, 0)
    await user.rmdir((b"d",))
    await held.write(1, b"w" * size)
    await held.fsync()
    await held.truncate(size)
    await held.unlock(1, 0, LOCK_END, flock=True)
    await held.close()
    await user.sync_directory(())


def interrupt_at(step, mode, size, only_replies):
    """Begin an outage after this many messages. Return whether the calls had not ended by then."""
    interrupted = []

    async def scene(stage):
        user, other = await buffering(stage, mode, size), await stage.mount("c1")
        session, counting = user.vfs.core.meta.session, trio.CancelScope()

        async def work():
            await every_kind_of_call(user, size)
            counting.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(work)
            with counting:
                for _ in range(step):
                    await stage.seen(">c0")
            if counting.cancel_called:
                return
            interrupted.append(True)
            async with outage(stage, only_replies=only_replies):
                await other.entries(())
        expected = [b"o" * size + b"1" + b"2" * size, b"n" * size, b"o" + b"w" * (size - 1)]
        for reader in (user, other):
            assert [await contents(reader, path) for path in (A, B, LOCK)] == expected, step
        await (await other.open(LOCK)).lock(2, WHOLE, wait=False, flock=True)
        await user.mkdir((b"d",), 0o755)
        assert user.vfs.core.meta.session != session
        await user.vfs.close()  # it reports no loss

    play(scene)
    return bool(interrupted)


@pytest.mark.smoke
@pytest.mark.parametrize("mode", MODES)
def test_calls_continue_after_an_outage(mode):
    assert interrupt_at(3, mode, 10, only_replies=True)


@pytest.mark.full
@pytest.mark.crossed
@pytest.mark.parametrize("stride", [5, exhaustive(1)])
@pytest.mark.parametrize("only_replies", [False, True])
@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("mode", MODES)
def test_each_call_applies_once_wherever_an_outage_begins(mode, size, only_replies, stride):
    step = 0
    while interrupt_at(step, mode, size, only_replies):
        step += stride
    assert step >= 5


@pytest.mark.parametrize("only_replies", [False, True])
@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("mode", MODES)
def test_an_append_in_progress_survives_the_append_of_another_mount(mode, size, only_replies):
    async def append(user, data):
        log = await user.open(A, APPEND)
        await log.write(0, data)
        await log.close()

    async def scene(stage):
        user, other = await stage.mount("c0", mode), await stage.mount("c1", mode)
        await create(other, A, b"o" * size)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(append, user, b"mine")
            await stage.seen("c0>m1", "Claim#" if mode in ("strict", "afs") else "SetLock#")
            await stage.seen("m1>c0")
            async with outage(stage, only_replies=only_replies):
                await append(other, b"theirs")
        for reader in (user, other):
            assert (await contents(reader, A))[size:] in (b"minetheirs", b"theirsmine")

    play(scene)


@pytest.mark.parametrize("theirs", SIZES)
@pytest.mark.parametrize(("size", "mine"), [(10, 10), (40 * KIB, 10), (40 * KIB, 2_000 * KIB)])
@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_buffered_appends_follow_those_of_another_mount(mode, size, mine, theirs, lost):
    async def scene(stage):
        user, other = await buffering(stage, mode, size, b"\n"), await stage.mount("c1")

        async def append(who, data):
            log = await who.open(A, APPEND)
            await log.write(0, data)
            await log.close()

        async def work():
            await append(user, line(b"1", mine))
            await user.link(A, (b"link",))
            await append(user, line(b"2", mine))

        async with trio.open_nursery() as nursery, outage(stage):
            nursery.start_soon(work)
            await trio.sleep(1)
            await append(other, line(b"t", theirs))
        await append(user, b"3")
        expected = (
            line(b"o", size) + line(b"t", theirs) + line(b"1", mine) + line(b"2", mine) + b"3"
        )
        for reader in (user, other, await stage.mount("c2")):
            assert await contents(reader, A) == expected
        assert not lost

    play(scene)


# --- locks and open files


@pytest.mark.parametrize("failover_s", [None, 1, 15])
@pytest.mark.parametrize("mode", MODES)
def test_an_idle_program_retains_its_lock_and_its_unlinked_file(mode, failover_s):
    async def scene(stage):
        user, other = await buffering(stage, mode, 40 * KIB), await stage.mount("c1")
        held, temporary = await user.open(LOCK), await user.open(A)
        await held.lock(1, WHOLE, wait=True, flock=True)
        token = await held.fence()
        await user.unlink(A)
        await temporary.fsync()
        async with outage(stage):
            if failover_s:
                await trio.sleep(failover_s)
                stage.restart(stage.leader())
        await held.write(0, b"later")
        await held.fsync()
        await trio.sleep(5)
        await store(temporary)
        assert await temporary.read(0, 6) == b"latero"
        assert await held.fence() == token
        theirs = (await other.open(LOCK)).lock(2, WHOLE, wait=False, flock=True)
        assert await error_of(theirs) is Code.WOULD_BLOCK

    play(scene)


@pytest.mark.parametrize("hours", [23, 25])
def test_locks_and_unlinked_files_last_for_a_day(hours, monkeypatch):
    """The leader's clock skips the hours in which nothing happens."""
    now_ns, skipped_ns = PauseAwareClock.now_ns, []
    monkeypatch.setattr(PauseAwareClock, "now_ns", lambda one: now_ns(one) + sum(skipped_ns))

    async def scene(stage):
        user = await buffering(stage)
        held, temporary = await user.open(LOCK), await user.open(A)
        await held.lock(1, WHOLE, wait=True, flock=True)
        await user.unlink(A)
        await temporary.fsync()
        async with outage(stage):
            await trio.sleep(OUTAGE_S)
            skipped_ns.append(hours * 3_600 * 10**9)
            await trio.sleep(5)
        if hours < 24:
            await held.write(0, b"later")
            await store(temporary)
        else:
            assert await error_of(held.write(0, b"later")) is Code.DEVICE_ERROR
            assert await error_of(store(temporary)) is Code.STALE_HANDLE

    play(scene)


@pytest.mark.parametrize("mode", MODES)
def test_only_the_holder_of_a_contested_lock_is_fenced(mode):
    async def scene(stage):
        user, other = await buffering(stage, mode), await stage.mount("c1")
        loser, keeper = processes(user)
        contested, kept = await loser.open(b"a"), await keeper.open(b"b")
        await loser.lock(contested)
        await keeper.lock(kept)
        async with outage(stage):
            await (await other.open(A)).lock(2, WHOLE, wait=True, flock=False)
        await keeper.write(kept, b"kept")
        await keeper.mkdir(b"d")
        with fails_with(errno.EIO):
            await loser.mkdir(b"e")

    play(scene)


@pytest.mark.parametrize("released_s", [1, 15, 40])
def test_a_waiting_request_gets_its_lock_after_the_outage(released_s):
    async def scene(stage):
        user, other = await buffering(stage), await stage.mount("c1")
        mine, theirs = await user.open(LOCK), await other.open(LOCK)
        await theirs.lock(2, WHOLE, wait=True, flock=True)

        async def release():
            await trio.sleep(1 + released_s)
            await theirs.unlock(2, 0, LOCK_END, flock=True)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: mine.lock(1, WHOLE, wait=True, flock=True))
            nursery.start_soon(release)
            await trio.sleep(1)
            async with outage(stage):
                pass
        assert await error_of(theirs.lock(2, WHOLE, wait=False, flock=True)) is Code.WOULD_BLOCK
        await mine.close()
        await theirs.lock(2, WHOLE, wait=True, flock=True)

    play(scene)


# --- buffered changes


@pytest.mark.smoke
@pytest.mark.parametrize("is_contested", [False, True])
def test_only_the_changes_under_a_contested_lock_are_lost(is_contested, lost):
    """`flock lock cp a b; rm a`. The copy is saved first: see `test_replay_durability.py`."""

    async def scene(stage):
        user, other = await buffering(stage), await stage.mount("c1")
        copier, remover = processes(user)
        held, copy = await copier.open(b"lock"), await copier.open(b"b")
        await copier.lock(held)
        async with outage(stage):
            await copier.write(copy, b"copy")
            await copier.unlock(held)
            await remover.unlink(b"a")
            await remover.mkdir(b"unrelated")
            if is_contested:
                await (await other.open(LOCK)).lock(2, WHOLE, wait=True, flock=False)
        await user.vfs.core.write_back.flush()
        for reader in (user, other):
            assert (await contents(reader, B)).startswith(b"copy") != is_contested
            assert not await exists(reader, A)
            assert await exists(reader, (b"unrelated",))
        assert len(lost) == is_contested

    play(scene)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("call", ["unlink", "replace", "rename to a new name"])
@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_a_late_removal_spares_a_version_that_it_has_not_seen(mode, call, size, lost):
    async def scene(stage):
        user, other = await buffering(stage, mode, size), await stage.mount("c1")
        path = A if call in ("unlink", "replace") else (b"new",)
        async with outage(stage):
            await (user.unlink(A) if call == "unlink" else user.rename(B, path, 0))
            theirs = await (other.open(A) if path == A else other.create(path, 0o644))
            await theirs.write(0, b"new work")
            await theirs.fsync()
        await user.vfs.core.write_back.flush()
        for reader in (user, other):
            assert (await contents(reader, path)).startswith(b"new work")
            kept = {name: data for (name,), data in (await tree_of(reader)).items() if data}
            (name,) = kept.keys() - {b"a", b"new", b"lock"}
            assert (kept[name], name == b"b") == (b"o" * size, call == "unlink")
        if call == "unlink":
            assert len(lost) == 1
            assert await error_of(user.vfs.close()) is Code.STALE_VERSION
        else:
            assert not lost

    play(scene)


@pytest.mark.parametrize("delay_s", [0, 15])
@pytest.mark.parametrize("size", SIZES)
def test_a_waiting_write_does_not_follow_a_lost_truncation(size, delay_s):
    async def scene(stage):
        user, other = await buffering(stage), await stage.mount("c1")

        async def overwrite():
            file = await user.open(A, os.O_WRONLY | os.O_TRUNC)
            await trio.sleep(delay_s)
            await file.write(0, b"m" * size)
            await file.fsync()

        async with trio.open_nursery() as nursery, outage(stage):
            nursery.start_soon(error_of, overwrite())
            theirs = await other.open(A)
            await theirs.write(0, b"t" * 2 * size)
            await theirs.fsync()
        for reader in (user, other):
            assert await contents(reader, A) == b"t" * 2 * size

    play(scene)


@pytest.mark.parametrize("flags", [os.O_TRUNC, 0])
@pytest.mark.parametrize("mode", ["strict", "afs"])
def test_a_file_can_be_saved_after_a_lost_change(mode, flags, lost):
    """As with cp(1), and with vim(1), which truncates after the open."""

    async def scene(stage):
        user, other = await buffering(stage, mode), await stage.mount("c1")
        async with outage(stage):
            await user.unlink(A)
            await (await other.open(A)).write(0, b"theirs")
        await user.vfs.core.write_back.flush()
        assert lost
        merged = await user.open(A, os.O_WRONLY | flags)
        if not flags:
            await merged.truncate(0)
        await merged.write(0, b"merged")
        await merged.fsync()
        await merged.close()
        assert await contents(other, A) == b"merged"

    play(scene)


def test_a_process_is_fenced_if_a_change_under_its_lock_is_lost():
    async def scene(stage):
        user, other = await buffering(stage), await stage.mount("c1")
        holder, _ = processes(user)
        held, journal = await holder.open(b"lock"), await holder.open(b"a")
        await holder.lock(held)
        async with outage(stage):
            await holder.write(journal, b"mine")
            await (await other.open(A)).write(0, b"theirs")
        await user.vfs.core.write_back.flush()
        with fails_with(errno.EIO):
            await holder.unlink(b"b")
        await (await other.open(LOCK)).lock(2, WHOLE, wait=True, flock=False)

    play(scene)


def test_late_data_of_several_files_arrives_beside_a_busy_reader(lost):
    async def scene(stage):
        user, other = await buffering(stage, size=40 * KIB), await stage.mount("c1", "uncached")
        files = [await user.open(path) for path in (A, B, LOCK)]
        async with outage(stage):
            for file in files:
                await file.write(0, b"late")
        await stage.seen("ReclaimSession#")
        began_s = trio.current_time()
        while user.vfs.has_unsent:
            await other.entries(())
        assert trio.current_time() - began_s < 2
        assert {(await contents(other, path))[:5] for path in (A, B, LOCK)} == {b"lateo"}
        assert not lost

    play(scene)


# --- lack of space


@pytest.mark.parametrize("is_at_once", [True, False])
@pytest.mark.parametrize("mode", ["strict", "afs", "coda"])
def test_a_save_on_full_disks_leaves_the_old_file(mode, is_at_once):
    async def scene(stage):
        user, new = await buffering(stage, mode), b"n" * 40 * KIB
        fill(stage.cluster.chunkservers[0])
        await trio.sleep(1)  # a chunkserver caches its free space
        file = await user.create((b"new",), 0o644)
        await file.write(0, new)
        await file.close()
        if is_at_once and mode == "coda":  # only this mode buffers such a rename
            await user.rename((b"new",), A, 0)
        elif is_at_once:
            assert await error_of(user.rename((b"new",), A, 0)) is Code.NO_SPACE
        await trio.sleep(PARKED_S)
        assert await error_of(user.rename((b"new",), A, 0)) is Code.NO_SPACE
        await user.unlink(B)  # a later deletion passes
        for reader in (user, await stage.mount("c1")):
            assert await contents(reader, A) == b"o" * 10
        add_space(stage)
        await trio.sleep(PARKED_S)
        await user.rename((b"new",), A, 0)
        assert await contents(user, A) == new

    play(scene)
