"""The journal on a crashing disk: recovery returns every synced record and no invalid one."""

from functools import partial

import pytest
import trio
from tidefs.chunkserver.storage.journal import Journal
from tidefs.chunkserver.storage.journal_format import JOURNAL, Kind, number_body, read_number
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import MIB
from tidefs.fs.ports.rounds import run_round
from tidefs.tests.chunkserver.store_bench import SETTINGS, Bench, nothing_soon, write
from tidefs.tests.sim.harness import determinism
from tidefs.tests.sim.harness.crash_disk import CrashDisk, CrashFile
from tidefs.tests.sim.harness.ports import SimulatedRandomness


def journal_on(disk: CrashDisk) -> Journal:
    return Journal(disk, 9, 5 * MIB)


async def new_disk(seed: int) -> CrashDisk:
    disk = CrashDisk(SimulatedRandomness(f"disk {seed}"), latency_s=0.01)
    disk.make_directory(JOURNAL)
    await disk.sync_directory("")
    await journal_on(disk).create()
    return disk


def numbers(history) -> list[int]:
    return [read_number(record.body) for record in history.records]


@pytest.mark.full
@pytest.mark.parametrize("seed", range(40))
def test_torn_records_never_reappear_after_new_records(seed):
    """All records have the same length, so a stale record would align exactly after a new one."""

    async def main():
        disk = await new_disk(seed)
        journal = journal_on(disk)
        await journal.read()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(journal.run, nothing_soon)
            for number in range(20):
                journal.append(Kind.CREATE, 1, [number_body(number)])
            await journal.wait_synced(journal.last)
            for number in range(20, 100):
                journal.append(Kind.CREATE, 1, [number_body(number)])
            nursery.cancel_scope.cancel()
        disk.crash(SimulatedRandomness(f"crash {seed}"))
        journal = journal_on(disk)
        survived = numbers(await journal.read())
        assert survived == list(range(len(survived)))
        assert len(survived) >= 20
        journal.append(Kind.CREATE, 1, [number_body(7777)])
        disk.kill()
        assert numbers(await journal_on(disk).read()) == [*survived, 7777]
        disk.crash(SimulatedRandomness(f"again {seed}"))
        assert numbers(await journal_on(disk).read()) == [*survived, 7777]

    determinism.run(main, seed)


@pytest.mark.parametrize("seed", range(5))
def test_a_record_that_only_partly_fits_is_not_left_in_a_growing_segment(seed):
    async def main():
        disk = await new_disk(seed)
        disk.capacity_bytes = 6 * MIB
        journal = journal_on(disk)
        await journal.read()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(journal.run, nothing_soon)
            journal.append(Kind.WRITE, 1, [bytes(4 * MIB)])
            with pytest.raises(TideError, match="no space"):
                journal.append(Kind.WRITE, 1, [b"x" * 2 * MIB])
            await journal.wait_synced(journal.append(Kind.CREATE, 1, [number_body(2)]))
            assert len(disk.names(JOURNAL)) == 2
            nursery.cancel_scope.cancel()
        disk.crash(SimulatedRandomness(f"crash {seed}"))
        records = (await journal_on(disk).read()).records
        assert [record.kind for record in records] == [Kind.WRITE, Kind.CREATE]

    determinism.run(main, seed)


def test_all_waiters_share_one_sync():
    async def main():
        disk = await new_disk(0)
        journal = journal_on(disk)
        await journal.read()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(journal.run, nothing_soon)
            async with trio.open_nursery() as waiters:
                for number in range(50):
                    record = journal.append(Kind.CREATE, number, [number_body(number)])
                    waiters.start_soon(partial(journal.wait_synced, record))
            assert journal.synced == journal.last
            nursery.cancel_scope.cancel()
        assert trio.current_time() < 0.1

    determinism.run(main, 0)


def append_and_wait(journal: Journal, outcomes: list, count: int) -> None:
    for number in range(count):
        journal.when_synced(journal.append(Kind.CREATE, 1, [number_body(number)]), outcomes.append)
    assert not outcomes


@pytest.mark.parametrize("is_fast", [True, False])
def test_the_writes_of_a_round_share_a_sync_at_its_end_if_the_disk_is_fast(is_fast):
    async def main():
        disk = await new_disk(0)
        journal, outcomes = journal_on(disk), []
        await journal.read()
        disk.latency_s = 0 if is_fast else 0.01
        async with trio.open_nursery() as nursery:
            nursery.start_soon(journal.run, nothing_soon)
            run_round(append_and_wait, journal, outcomes, 20)
            assert outcomes == [None] * 20 * is_fast
            await journal.wait_synced(journal.last)
            assert outcomes == [None] * 20
            nursery.cancel_scope.cancel()
        disk.crash(SimulatedRandomness("crash"))
        assert numbers(await journal_on(disk).read()) == list(range(20))

    determinism.run(main, 0)


def test_a_round_does_not_overtake_a_sync_that_has_begun():
    """The running sync may fail, and a failure is reported only once."""

    async def main():
        disk = await new_disk(0)
        journal, outcomes = journal_on(disk), []
        await journal.read()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(journal.run, nothing_soon)
            journal.append(Kind.CREATE, 1, [number_body(1)])
            journal.request_sync()
            await trio.sleep(disk.latency_s / 2)
            disk.latency_s = 0
            run_round(append_and_wait, journal, outcomes, 1)
            assert not outcomes
            await journal.wait_synced(journal.last)
            assert outcomes == [None]
            nursery.cancel_scope.cancel()

    determinism.run(main, 0)


def test_a_failed_sync_at_the_end_of_a_round_fails_all_waiters_and_the_journal(monkeypatch):
    def fail(_file):
        raise TideError(Code.DEVICE_ERROR, "the disk says no")

    async def main():
        journal, outcomes = journal_on(await new_disk(0)), []
        await journal.read()
        monkeypatch.setattr(CrashFile, "sync_nowait", fail)
        run_round(append_and_wait, journal, outcomes, 2)
        assert [error.code for error in outcomes] == [Code.DEVICE_ERROR] * 2
        assert journal.synced == journal.last - 2
        monkeypatch.undo()
        with pytest.raises(TideError, match="the disk says no"):
            await journal.run(nothing_soon)

    determinism.run(main, 0)


def test_dead_segments_are_removed_and_the_rest_is_read():
    async def main():
        disk = await new_disk(0)
        journal = journal_on(disk)
        await journal.read()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(journal.run, nothing_soon)
            for number in range(12):
                journal.append(Kind.WRITE, 1, [number_body(number), bytes(MIB)])
            assert len(disk.names(JOURNAL)) == 3
            assert not journal.trimmable(4)
            assert journal.trimmable(9)
            await journal.trim(9)
            assert len(disk.names(JOURNAL)) == 1
            nursery.cancel_scope.cancel()
        disk.kill()
        history = await journal_on(disk).read()
        assert [record.sequence for record in history.records] == [9, 10, 11, 12, 13]

    determinism.run(main, 0)


@pytest.mark.parametrize("is_zeroed", [False, True], ids=["missing", "zeroed"])
async def test_the_loss_of_the_newest_segment_is_not_taken_for_the_end(is_zeroed):
    bench = Bench()
    await bench.format()
    async with bench.store("crash") as store:
        store.create(5, 1)
        while len(bench.disk.names(JOURNAL)) < 2:
            write(store, 5, 0, b"x" * MIB, journal_first=True)
        await store.sync(5)
    path = f"{JOURNAL}/{bench.disk.names(JOURNAL)[-1]}"
    if is_zeroed:
        bench.disk.overwrite(path, 0, bytes(len(bench.disk.content(path))))
    else:
        bench.disk.lose(path)
    with pytest.raises(TideError, match="though it was on stable storage"):
        await Journal(bench.disk, SETTINGS.server, SETTINGS.segment_bytes).read()
