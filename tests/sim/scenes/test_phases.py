"""A `coda` mount between `connected` and `disconnected`: draining, locks and staleness."""

import os

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import AGEING_MS, Order
from tidefs.client.coda.disconnected.phases import ConnectionPhase
from tidefs.client.coda.disconnected.revalidation import INTERVAL_S
from tidefs.fs.limits import LOCK_END

from ..harness.inside import orphans
from .slow_laptop import until
from .small_office import LARGE, WHOLE, can_lock, get, listed, names, put, run, save

each_kind = pytest.mark.parametrize("flock", [True, False], ids=["flock", "fcntl"])


# --- draining


@pytest.mark.parametrize("round_trip_s", [0.02, 0.15])
def test_a_mount_connects_beside_a_logger_and_a_database(round_trip_s):
    async def scene(site):
        laptop, lines, is_over = site.laptop, 0, False

        async def log():
            nonlocal lines
            while not is_over:
                await put(laptop, "d/log", b"x", os.O_APPEND)
                lines += 1
                await trio.sleep(0.05)

        async def transact():
            file = await laptop.open(names("d/n"))
            while not is_over:
                await file.lock(1, WHOLE, wait=False, flock=False)
                await put(laptop, "d/n-journal", b"undo")
                await file.write(0, b"1")
                await file.fsync()
                await laptop.unlink(names("d/n-journal"))
                await file.unlock(1, 0, LOCK_END, flock=False)
                await trio.sleep(0.05)
            await file.close()

        site.link.round_trip_s = round_trip_s
        site.parts.order(Order.DISCONNECT)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(log)
            nursery.start_soon(transact)
            await trio.sleep(2)
            site.parts.order(Order.NONE)
            await site.reaches(ConnectionPhase.CONNECTED, 15)
            is_over = True
        assert await get(site.office, "d/log") == b"0" + b"x" * lines
        assert await listed(site.office, "d") == {"n", "lock", "log"}

    run(scene)


def test_writes_under_a_lock_that_is_lost_while_draining_are_preserved():
    async def scene(site):
        site.link.round_trip_s = 0.15
        site.parts.order(Order.DISCONNECT)
        ours, theirs = [await one.open(names("d/n")) for one in (site.laptop, site.office)]
        for process, file in enumerate((ours, theirs)):
            await file.lock(process, WHOLE, wait=False, flock=True)
        await ours.write(0, b"early")
        site.parts.order(Order.NONE)
        await site.stage.seen("laptop>", "SetLock")
        await ours.write(0, b"later")
        await site.reaches(ConnectionPhase.CONNECTED)
        assert await get(site.office, "d/n") == b"later"

    run(scene)


def test_a_stalled_sender_delays_no_writer_for_long():
    async def scene(site):
        await site.fill()
        site.stage.cluster.chunkservers[0].stop(machine=False)
        await put(site.laptop, "d/n", LARGE)
        await trio.sleep(20)
        with trio.fail_after(5):
            await save(site.office, "d/lock", b"new")
            assert await get(site.laptop, "d/lock") == b"new"
            for _ in range(10):
                await put(site.laptop, "d/log", b"x", os.O_APPEND)
        site.stage.cluster.chunkservers[0].start()
        await site.make_space()

    run(scene)


# --- weakly connected


@pytest.mark.parametrize("write", [put, save])
@pytest.mark.parametrize("is_busy", [False, True])
def test_staleness_is_bounded_after_an_outage(write, is_busy):
    async def scene(site):
        site.parts.order(Order.DISCONNECT)
        await write(site.office, "d/n", b"1")
        await trio.sleep(15)
        own = {"own"} if is_busy else set()
        for name in own:
            await put(site.laptop, f"d/{name}", b"own")
        site.parts.order(Order.WEAK)
        await trio.sleep(INTERVAL_S + 3)
        assert await get(site.laptop, "d/n") == b"1"
        await write(site.office, "d/n", b"22")
        await site.office.rename(names("d/log"), names("d/log.1"), 0)
        await trio.sleep(INTERVAL_S + 3)
        assert await listed(site.laptop, "d") == {"n", "lock", "log.1", *own}
        assert await get(site.laptop, "d/n") == b"22"
        await write(site.laptop, "d/n", b"333")
        site.parts.order(Order.NONE)
        await site.reaches(ConnectionPhase.CONNECTED)
        assert await listed(site.office, "d") == {"n", "lock", "log.1", *own}
        assert await get(site.office, "d/n") == b"333"

    run(scene)


@pytest.mark.parametrize("stays_open", [False, True])
def test_a_remote_removal_does_not_take_unsent_data(stays_open):
    async def scene(site):
        site.parts.order(Order.WEAK)
        file = await site.laptop.open(names("d/n"))
        await file.write(0, b"mine")
        if not stays_open:
            await file.close()
        for name in await listed(site.office, "d"):
            await site.office.unlink(names(f"d/{name}"))
        await site.office.rmdir(names("d"))
        await trio.sleep(INTERVAL_S + 3)
        if stays_open:
            await file.close()
        assert await get(site.laptop, "d/n") == b"mine"
        site.parts.order(Order.NONE)
        await site.reaches(ConnectionPhase.CONNECTED)
        assert await get(site.office, "d/n") == b"mine"

    run(scene)


@pytest.mark.parametrize("order", [Order.WEAK, Order.NONE])
def test_the_offline_lines_of_an_open_log_arrive(order):
    async def scene(site):
        site.parts.order(Order.DISCONNECT)
        file = await site.laptop.open(names("d/log"), os.O_WRONLY | os.O_APPEND)
        await file.write(0, b"x")
        await trio.sleep(3)
        site.parts.order(order)
        await trio.sleep(AGEING_MS / 1000 + 10)
        assert await get(site.office, "d/log") == b"0x"

    run(scene)


def test_a_file_that_is_replaced_again_and_again_arrives():
    async def scene(site):
        site.parts.order(Order.WEAK)
        with trio.fail_after(2 * AGEING_MS / 1000):
            while await get(site.office, "d/n") == b"0":
                await save(site.laptop, "d/n", b"1")
                await trio.sleep(5)

    run(scene)


def test_a_lock_is_retained_for_the_save_that_replaces_its_own():
    async def scene(site):
        ours, theirs = [await one.open(names("d/lock")) for one in (site.laptop, site.office)]
        await ours.lock(1, WHOLE, wait=True, flock=True)
        site.parts.order(Order.WEAK)
        site.link.round_trip_s = 0.6
        await save(site.laptop, "d/n", b"1")
        await ours.close()
        await until(lambda: site.parts.servers.awaited_until)
        await save(site.laptop, "d/n", b"2")
        await theirs.lock(2, WHOLE, wait=True, flock=True)
        assert await get(site.office, "d/n") == b"2"

    run(scene)


# --- beside a full volume


@each_kind
@pytest.mark.parametrize("write", [put, save])
def test_a_counter_under_a_lock_loses_no_update(flock, write):
    async def scene(site):
        total, is_over = 0, False

        async def count(user, process):
            nonlocal total
            file = await user.open(names("d/lock"))
            while not is_over:
                await file.lock(process, WHOLE, wait=True, flock=flock)
                assert int(await get(user, "d/n")) == total
                total += 1
                await write(user, "d/n", b"%d" % total)
                await file.unlock(process, 0, LOCK_END, flock=flock)
                await trio.sleep(0.2)
            await file.close()

        await site.fill()
        async with trio.open_nursery() as nursery:
            for process, user in enumerate((site.laptop, site.laptop, site.office), 1):
                nursery.start_soon(count, user, process)
            await until(lambda: total > 12)
            await site.make_space()
            is_over = True

    run(scene)


def test_an_open_sees_the_last_close_in_both_directions():
    async def scene(site):
        await site.fill()
        await until(lambda: not orphans(site.stage.cluster))  # the refused upload fills the quota
        for number in range(3):
            for writer, reader in (site.office, site.laptop), (site.laptop, site.office):
                await put(writer, "d/n", data := b"%d %d" % (number, writer is site.office))
                assert await get(reader, "d/n") == data
            await save(site.office, "small/n", data)
            assert await get(site.laptop, "small/n") == data
        await site.make_space()

    run(scene)


def test_only_a_lock_over_blocked_changes_is_retained():
    async def scene(site):
        await site.fill()
        assert await can_lock(site.laptop, "small/n")
        for path in "small/lock", "d/lock":
            file = await site.laptop.open(names(path))
            await file.lock(1, WHOLE, wait=False, flock=True)
            assert not await can_lock(site.office, path)
            await put(site.laptop, "small/large", LARGE)
            await file.close()
        await trio.sleep(2)
        free = [await can_lock(site.office, one) for one in ("small/n", "d/lock", "small/lock")]
        assert free == [True, True, False]
        assert await can_lock(site.laptop, "small/lock")
        await site.make_space()
        assert await can_lock(site.office, "small/lock")

    run(scene)


@pytest.mark.parametrize("end", ["interrupt", "disconnect", "weak"])
def test_a_wait_on_the_servers_leaves_no_lock_behind(end):
    async def scene(site):
        await site.fill()
        ours, theirs = [await one.open(names("d/lock")) for one in (site.laptop, site.office)]
        await theirs.lock(1, WHOLE, wait=False, flock=True)
        assert not await can_lock(site.laptop, "d/lock")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: ours.lock(2, WHOLE, wait=True, flock=True))
            await trio.sleep(5)
            assert nursery.child_tasks
            if end == "interrupt":
                nursery.cancel_scope.cancel()
            else:
                site.parts.order(Order[end.upper()])
        await ours.close()
        site.parts.order(Order.NONE)
        await theirs.close()
        await trio.sleep(5)
        assert await can_lock(site.office, "d/lock")
        await site.make_space()

    run(scene)


# --- removals and the hoard beside held changes


async def remote_names(site, path):
    """The names in a directory, once the laptop has sent all that it can."""
    await until(lambda: site.parts.reintegration.pauses.classified.are_all)
    return await listed(site.office, path)


@pytest.mark.parametrize("held_write", [None, "small/large", "small/new"])
@pytest.mark.parametrize("is_directory", [False, True])
def test_a_lock_file_stays_only_for_what_was_written_under_it(is_directory, held_write):
    async def scene(site):
        laptop, lock = site.laptop, names("d/busy")
        await site.fill()
        await (laptop.mkdir(lock, 0o755) if is_directory else put(laptop, "d/busy", b"1"))
        assert "busy" in await remote_names(site, "d")
        if held_write:
            await put(laptop, held_write, LARGE)
        await (laptop.rmdir if is_directory else laptop.unlink)(lock)
        assert ("busy" in await remote_names(site, "d")) == bool(held_write)
        await site.make_space()
        assert "busy" not in await listed(site.office, "d")

    run(scene)


def test_a_lock_of_git_does_not_wait_for_another_volume():
    async def scene(site):
        for directory in ("d/objects", "d/refs"):
            await site.laptop.mkdir(names(directory), 0o755)
        await put(site.laptop, "d/HEAD", b"ref: refs/heads/main\n")
        await put(site.laptop, "d/HEAD.lock", b"")
        await site.fill()
        assert "HEAD.lock" in await remote_names(site, "d")
        await site.laptop.unlink(names("d/HEAD.lock"))
        assert "HEAD.lock" not in await remote_names(site, "d")

    run(scene)


def test_a_path_can_be_hoarded_beside_a_full_volume():
    async def scene(site):
        await site.office.mkdir(names("far"), 0o777)
        await put(site.office, "small/new", b"new")
        await site.fill()
        await put(site.office, "far/new", b"new")
        hoard = site.parts.hoard
        hoard.add("/", 10, recursive=True)
        assert (await hoard.walk()).missing == []
        assert (await hoard.status()).is_current
        site.parts.order(Order.DISCONNECT)
        assert await get(site.laptop, "far/new") == await get(site.laptop, "small/new") == b"new"

    run(scene)
