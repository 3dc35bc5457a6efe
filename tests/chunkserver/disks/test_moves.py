"""Drains on simulated disks: under writes, with a crash or a failed disk at each step."""

import itertools
import random
from contextlib import suppress

import pytest
import trio
from tidefs.chunkserver.storage.chunk_format import DATA_START, chunk_path
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB, MIB
from tidefs.fs.messages.chunk import SyncedEnd
from tidefs.fs.messages.disks import DiskAction, DiskState
from tidefs.tests.chunkserver.disks_bench import FIRST, SECOND, THIRD, Machine, in_virtual_time
from tidefs.tests.tiers import full, seeds

SIZE = 150 * KIB


class Writer:
    """Overwrites chunk 1 in small synced steps, and tracks its permitted contents and ends."""

    def __init__(self, machine, seed):
        self.machine, self.random = machine, random.Random(seed)
        self.synced = self.attempted = self.random.randbytes(SIZE)
        self.synced_end = self.attempted_end = SyncedEnd(1, SIZE, 0)

    async def run(self):
        with suppress(TideError):
            for number in range(1, 16):
                offset, data = self.random.randrange(SIZE), self.random.randbytes(10)
                self.attempted = self.synced[:offset] + data + self.synced[offset + 10 :]
                self.attempted_end = SyncedEnd(1, SIZE, number)
                await self.machine.put(1, data, offset, end=self.attempted_end)
                self.synced, self.synced_end = self.attempted, self.attempted_end

    async def check(self):
        data = await self.machine.get(1)
        async with self.machine.stores.loaded(1) as chunk:
            assert (data, chunk.end) in (
                (self.synced, self.synced_end),
                (self.attempted, self.synced_end),
                (self.attempted, self.attempted_end),
            )


async def begin_drain(machine, writer):
    await machine.put(1, writer.synced, end=writer.synced_end)
    await machine.apply(DiskAction.ADD, SECOND)
    await machine.apply(DiskAction.DRAIN, FIRST)
    while not machine.stores.is_staging_on(machine.stores.disks[1]):  # noqa: ASYNC110
        await trio.sleep(0.001)
    machine.tasks.start_soon(writer.run)


@pytest.mark.full
@pytest.mark.parametrize("seed", seeds(3, quick=1))
def test_a_power_cut_at_each_step_of_a_move_loses_no_synced_byte(seed):
    async def attempt(step):
        machine = Machine(f"{seed} {step}")
        writer, is_complete = Writer(machine, seed), False
        async with machine.running():
            await begin_drain(machine, writer)
            machine.after_steps(step, machine.cut_power)
            await machine.until(lambda: not machine.disk(FIRST).exists(chunk_path(1)), 0.005)
            is_complete = True
        async with machine.running():
            assert machine.states() == {FIRST: DiskState.DRAINING, SECOND: DiskState.OK}
            await writer.check()
            await machine.until(lambda: not machine.chunks()[FIRST])
            await writer.check()
        return is_complete

    assert next(step for step in itertools.count(1) if in_virtual_time(attempt, step)) > 5


def test_a_move_retains_the_end_and_a_failed_move_blocks_a_later_one():
    async def main():
        machine, end = Machine(), SyncedEnd(1, 4, 2)
        async with machine.running():
            await machine.put(1, b"data", end=end)
            await machine.apply(DiskAction.ADD, SECOND)
            await machine.apply(DiskAction.DRAIN, FIRST)
            await machine.until(lambda: machine.chunks() == {FIRST: 0, SECOND: 1})
            machine.stores.freeze(1, 1)
            with pytest.raises(TideError) as caught:
                await machine.stores.sync(1, 1, SyncedEnd(2, 4, 2))
            assert caught.value.code is Code.OUT_OF_ORDER
        async with machine.running(), machine.stores.using(1) as store:
            assert await store.synced_end(1) == end

    in_virtual_time(main)


@pytest.mark.parametrize("broken", [full(FIRST), SECOND])
def test_a_disk_that_fails_at_each_step_of_a_move_returns_without_harm(broken):
    async def attempt(step):
        machine = Machine(step)
        writer = Writer(machine, step)
        async with machine.running():
            await begin_drain(machine, writer)
            machine.after_steps(
                step, lambda: setattr(machine.disk(broken), "error", Code.READ_ONLY)
            )
            await machine.until(lambda: machine.states()[broken] == DiskState.FAILED, 0.005)
            await trio.sleep(0.01)
            if machine.stores.version(1):
                await writer.check()
        async with machine.running():
            assert DiskState.FAILED not in machine.states().values()
            await writer.check()
            await machine.until(lambda: machine.chunks() == {FIRST: 0, SECOND: 1})
            await writer.check()

    for step in range(1, 20):
        in_virtual_time(attempt, step)


@pytest.mark.full
def test_a_power_cut_at_each_step_of_add_and_remove_leaves_a_repeatable_command():
    async def attempt(step):
        machine, is_complete = Machine(step), False
        async with machine.running():
            await machine.put(1, b"kept")
            machine.after_steps(step, machine.cut_power)
            with suppress(TideError):
                await machine.apply(DiskAction.ADD, SECOND)
                await machine.apply(DiskAction.REMOVE, SECOND)
                await trio.lowlevel.checkpoint()
                is_complete = True
        async with machine.running():
            assert DiskState.FAILED not in machine.states().values()
            await machine.apply(DiskAction.ADD, SECOND)
            assert machine.states() == {FIRST: DiskState.OK, SECOND: DiskState.OK}
            assert await machine.get(1) == b"kept"
        return is_complete

    assert next(step for step in itertools.count(1) if in_virtual_time(attempt, step)) > 20


def test_a_move_preserves_versions_truncations_deletions_and_the_suspect_flag():
    async def main():
        machine = Machine()
        async with machine.running():
            for handle in (1, 2, 3):
                await machine.put(handle, b"x" * 3 * MIB)
            store = machine.stores.writable(3, 1)
            store.write_nowait(3, 1, [(3 * MIB, memoryview(b"unsynced"))])
            await store.journal.wait_synced(store.journal.last)
        async with machine.running():
            stores = machine.stores
            await stores.set_version(2, 1, 2, -1)
            before = stores.entry(3)
            assert before.suspect
            await machine.apply(DiskAction.ADD, SECOND)
            await machine.apply(DiskAction.DRAIN, FIRST)
            while not stores.is_staging_on(stores.disks[1]):  # noqa: ASYNC110
                await trio.sleep(0.0005)
            machine.tasks.start_soon(stores.delete, [(2, 2)])
            await stores.set_version(1, 1, 5, 100)
            await machine.until(lambda: machine.chunks() == {FIRST: 0, SECOND: 2})
            await trio.sleep(1)
        async with machine.running():
            assert (await machine.get(1), machine.stores.version(1)) == (b"x" * 100, 5)
            assert machine.stores.entry(2) is None
            assert machine.stores.entry(3) == before

    in_virtual_time(main)


def test_a_damaged_replica_stalls_the_drain_and_is_not_given_new_checksums():
    async def main():
        async with Machine().running() as machine:
            await machine.put(1, b"x" * SIZE)
            await machine.put(2, b"y")
            await trio.sleep(20)
            machine.disk(FIRST).flip_bit(chunk_path(1), DATA_START)
            await machine.apply(DiskAction.ADD, SECOND)
            await machine.apply(DiskAction.DRAIN, FIRST)
            await trio.sleep(20)
            assert machine.chunks() == {FIRST: 1, SECOND: 1}
            assert "checksum" in machine.disks.status()[0].cause
            await machine.apply(DiskAction.UNDO_DRAIN, FIRST)
        async with machine.running():
            assert machine.states() == {FIRST: DiskState.OK, SECOND: DiskState.OK}

    in_virtual_time(main)


def test_a_drain_without_space_or_of_the_last_disk_is_refused():
    async def refusal(machine, action, path):
        with pytest.raises(TideError) as caught:
            await machine.apply(action, path)
        assert caught.value.code is Code.IN_USE
        assert DiskState.DRAINING not in machine.states().values()
        return caught.value.detail

    async def main():
        async with Machine().running() as machine:
            await machine.put(1, b"x" * 4 * MIB)
            assert "last disk" in await refusal(machine, DiskAction.DRAIN, FIRST)
            machine.disk(SECOND).capacity_bytes = 3 * MIB
            await machine.apply(DiskAction.ADD, SECOND)
            assert "4 MiB must move" in await refusal(machine, DiskAction.DRAIN, FIRST)
            assert "empty it first" in await refusal(machine, DiskAction.REMOVE, FIRST)

    in_virtual_time(main)


def test_a_full_disk_is_not_failed_and_chunks_move_off_it():
    async def main():
        machine = Machine()
        machine.disk(FIRST).capacity_bytes = 12 * MIB
        async with machine.running():
            with pytest.raises(TideError, match="no space"):  # noqa: PT012
                for handle in range(1, 100):
                    await machine.put(handle, b"x" * 256 * KIB)
            await machine.apply(DiskAction.ADD, THIRD)
            await trio.sleep(30)
            assert machine.states() == {FIRST: DiskState.OK, THIRD: DiskState.OK}
            assert 0 < machine.chunks()[THIRD] < 10
            await machine.put(1, b"y" * 256 * KIB, 256 * KIB)

    in_virtual_time(main)


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_chunk_that_needs_space_moves_to_a_disk_with_little_space(is_replaced):
    async def main():
        machine = Machine()
        machine.disk(SECOND).capacity_bytes = 30 * MIB
        async with machine.running():
            await machine.put(1, b"x" * 256 * KIB)
            await machine.apply(DiskAction.ADD, SECOND)
            stores, first = machine.stores, machine.disk(FIRST)
            first.capacity_bytes -= first.space().free_bytes
            await trio.sleep(1)  # a store caches its free space
            with pytest.raises(TideError, match="no space"):
                stores.check_space(1, 40 * MIB)
            with pytest.raises(TideError, match="moving off a full disk"):
                stores.stage(1, 2) if is_replaced else stores.check_space(1, MIB)
            await machine.until(lambda: machine.chunks() == {FIRST: 0, SECOND: 1})
            await machine.put(1, b"y" * MIB, 256 * KIB)
            assert await machine.get(1) == b"x" * 256 * KIB + b"y" * MIB

    in_virtual_time(main)


def test_a_writer_does_not_wait_for_a_move_that_fails():
    async def main():
        async with Machine().running() as machine:
            await machine.put(1, b"x" * 256 * KIB)
            machine.disk(SECOND).capacity_bytes = 30 * MIB
            await machine.apply(DiskAction.ADD, SECOND)
            await trio.sleep(1)
            for device in machine.disk(FIRST), machine.disk(SECOND):
                device.capacity_bytes -= device.space().free_bytes
                assert machine.stores.request_move(1, MIB)
            await machine.until(lambda: not machine.stores.request_move(1, MIB))
            with pytest.raises(TideError, match="no space"):
                machine.stores.check_space(1, MIB)
            assert await machine.get(1) == b"x" * 256 * KIB

    in_virtual_time(main)
