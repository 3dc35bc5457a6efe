"""Known bugs of resent writes."""

import pytest
import trio
from tidefs.chunkserver.storage.receipts import Receipts
from tidefs.tests.sim.mutation import nothing, patching
from tidefs.tests.sim.stage import play
from tidefs.tests.sim.test_failed_writers import NEW, PATH, SIZE, synced_file


@pytest.mark.xfail(strict=True, raises=AssertionError, reason="a receipt is stored after its data")
def test_a_write_applies_once_if_its_chunkserver_dies_before_the_receipt():
    seen = []

    async def scene(stage):
        _, ours = await synced_file(stage, "uncached")
        theirs = await (await stage.mount("c1", "uncached")).open(PATH)
        async with trio.open_nursery() as nursery:
            stage.cluster.network.block("s1", "c0", hold=False)
            with patching(Receipts, "add", nothing)():
                nursery.start_soon(ours.write, 0, NEW)
                await stage.seen("s1>c0 lost", "reply#")
            with stage.kept_back("c0", "m1"):
                stage.restart(stage.cluster.chunkservers[0])
                seen.append(await theirs.read(0, 1))
                await theirs.write(0, b"c" * SIZE)
            stage.cluster.network.open("s1", "c0")
        seen.append(await theirs.read(0, 1))

    play(scene)
    assert seen != [b"b", b"b"]
