"""Small writes to synced blocks are buffered in the overlay, and reach the chunk file together."""

import pytest
import trio
from tidefs.chunkserver.storage.durability import APPLY_AFTER_S
from tidefs.fs.ports.rounds import run_round
from tidefs.tests.chunkserver.store_bench import BLOCK, Bench, content, write
from tidefs.tests.depth import deep
from tidefs.tests.sim.harness import determinism
from tidefs.tests.sim.harness.crash_disk import CrashFile


def write_synced(store, offset, data):
    """Write and sync as a request handler does."""
    outcomes = []

    def request():
        needed = max(write(store, 1, offset, data), store.sync_nowait(1))
        store.journal.when_synced(needed, outcomes.append)

    run_round(request)
    assert outcomes == [None]


async def begin(store, data):
    store.create(1, 1)
    write(store, 1, 0, data)
    await store.sync(1)


def test_a_repeatedly_synced_page_is_written_to_the_file_once(monkeypatch):
    async def main():
        bench = Bench()
        await bench.format()
        async with bench.store() as store:
            await begin(store, bytes(BLOCK))
            file, written = store.table.files.get(1), []
            original = CrashFile.write

            def noting(self, offset, buffers):
                if self is file:
                    written.append(b"".join(buffers))
                original(self, offset, buffers)

            monkeypatch.setattr(CrashFile, "write", noting)
            for offset in (0, 8_192):
                for number in range(50):
                    write_synced(store, offset, bytes([number]) * 8_192)
            assert store.checkpointer.overlay_bytes == 2 * 8_192
            await trio.sleep(2 * APPLY_AFTER_S)
            assert written == [bytes([49]) * 2 * 8_192]
            assert store.checkpointer.overlay_bytes == 0

    determinism.run(main, 0)


@pytest.mark.full
@pytest.mark.parametrize("seed", range(deep(30)))
def test_synced_data_survives_a_crash_during_a_later_overwrite(seed):
    """This holds even if the later write is not synced and a checkpoint intervenes."""

    async def main():
        bench = Bench(seed)
        chance, model = bench.random, bytearray(bench.random.randbytes(BLOCK + 100))
        await bench.format()
        async with bench.store("crash") as store, trio.open_nursery() as nursery:
            await begin(store, bytes(model))
            for _ in range(chance.randrange(1, 60)):
                offset = chance.choice((0, 100, 200, BLOCK - 100, BLOCK, len(model)))
                data = chance.randbytes(chance.choice((1, 100, 200)))
                model[offset : offset + len(data)] = data
                write(store, 1, offset, data)
                await store.sync(1) if chance.random() < 0.2 else write_synced(store, offset, data)
                assert await content(store, 1) == model
                await trio.sleep(chance.choice((0, 0, 0, APPLY_AFTER_S)))
            nursery.start_soon(store.checkpointer.checkpoint_all)
            for _ in range(chance.randrange(8)):
                await trio.lowlevel.checkpoint()
            later = chance.randbytes(BLOCK // 2)
            write(store, 1, 0, later)
            for _ in range(chance.randrange(8)):
                await trio.lowlevel.checkpoint()
            nursery.cancel_scope.cancel()
        async with bench.store() as store:
            assert await content(store, 1) in (model, later + model[len(later) :])
        assert not bench.damage

    determinism.run(main, seed)
