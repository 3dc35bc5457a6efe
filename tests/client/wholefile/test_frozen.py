"""A frozen view keeps its bytes, whatever happens to the container."""

import random

import pytest
from tidefs.client.wholefile.container import exactly
from tidefs.client.wholefile.frozen import frozen
from tidefs.client.wholefile.opening import open_containers
from tidefs.fs.errors import Code, TideError
from tidefs.tests.sim.harness.crash_disk import CrashDisk
from tidefs.tests.sim.harness.ports import SimulatedRandomness

SIZE = 1_000


async def sparse_container(chance):
    containers = await open_containers(
        CrashDisk(SimulatedRandomness("disk")), "test", 1 << 20, None
    )
    container = containers.make(7, 1)
    for start in (100, 600):
        container.put(start, [chance.randbytes(300)])
    container.resize(SIZE)
    return containers, container


@pytest.mark.parametrize("seed", range(20))
async def test_writes_truncations_holes_and_deletion_do_not_show(seed):
    chance = random.Random(seed)
    containers, container = await sparse_container(chance)
    before = bytes(await exactly(container, 0, SIZE))
    with frozen(containers, container) as view:
        for _ in range(10):
            start, length = chance.randrange(SIZE + 100), chance.randrange(1, 200)
            match chance.randrange(3):
                case 0:
                    container.write(start, chance.randbytes(length), 1)
                case 1:
                    container.truncate(start, 1)
                case 2:
                    container.zero(start, start + length, 1)
            start = chance.randrange(SIZE)
            assert await exactly(view, start, SIZE) == before[start:]
        containers.space.drop(container)
        assert await exactly(view, 0, SIZE) == before
    assert containers.space.bytes == 0


async def test_a_failure_to_preserve_old_data_fails_the_view_and_not_the_write(monkeypatch):
    containers, container = await sparse_container(random.Random(0))
    with frozen(containers, container) as view:
        monkeypatch.setattr(type(view.file.descriptor), "read_nowait", lambda *_: None)
        container.write(100, b"new", 1)
        assert await exactly(container, 100, 103) == b"new"
        with pytest.raises(TideError) as caught:
            await exactly(view, 0, SIZE)
        assert caught.value.code is Code.BUSY
