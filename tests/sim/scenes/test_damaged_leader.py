"""A running leader's disk damages what a lagging member needs. The member catches up anyway."""

import pytest
import trio
from tidefs.fs.messages.meta import MakeDirectory
from tidefs.metaserver.replication.checkpointer import Checkpointer

from ..harness.stage import Stage, play
from ..mutations.mutation import nothing_soon, patching

GROUP = {"members": 3, "chunkservers": 0, "log_segment_bytes": 1024}


@pytest.fixture(autouse=True)
def _full_checkpoints():
    with patching(Checkpointer, "_add_changes", nothing_soon)():
        yield


def harm(disk, path: str, how: str) -> None:
    if how == "unreadable":
        disk.spoil(path)
    else:
        disk.overwrite(path, 0, bytes(len(disk.content(path))))


async def lag_and_catch_up(stage: Stage, damage) -> None:
    await trio.sleep(3)
    leader, drivers = stage.leader(), stage.cluster.watch.drivers
    lagging = next(one for one in stage.cluster.metaservers if one is not leader)
    lagging.stop(machine=False)
    driver = drivers[leader.host]
    for number in range(90):
        await driver.perform(MakeDirectory(1, b"%d" % number, 0o755, 0, 0))
    await trio.sleep(1)
    driver._loop._suffix.clear()  # as after a long time: only the disk has the records
    damage(leader.disk)
    lagging.start()
    await trio.sleep(15)
    assert drivers[leader.host] is driver
    assert drivers[lagging.host].installed_count
    assert drivers[lagging.host].state.digest() == driver.state.digest()


@pytest.mark.parametrize("how", ["unreadable", "zeroed"])
def test_a_damaged_segment_is_replaced_by_a_checkpoint(how):
    def damage(disk):
        harm(disk, [path for path in disk.paths() if path.endswith(".log")][2], how)

    play(lambda stage: lag_and_catch_up(stage, damage), **GROUP)


@pytest.mark.parametrize("how", ["unreadable", "zeroed"])
def test_damaged_checkpoints_are_replaced(how):
    def damage(disk):
        for path in disk.paths():
            if path.endswith("/state"):
                harm(disk, path, how)

    play(lambda stage: lag_and_catch_up(stage, damage), **GROUP, checkpoint_entries=10)


@pytest.mark.parametrize("how", ["unreadable", "zeroed"])
def test_a_checkpoint_that_is_damaged_during_its_transfer_is_replaced(how):
    async def scene(stage: Stage) -> None:
        async def at_the_offer(disk) -> None:
            await stage.seen("OfferSnapshot")
            for path in disk.paths():
                if path.endswith("/state"):
                    harm(disk, path, how)

        await lag_and_catch_up(stage, lambda disk: stage.nursery.start_soon(at_the_offer, disk))

    play(scene, **GROUP, checkpoint_entries=10)
