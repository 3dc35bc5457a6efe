"""Known bugs of changes that reach the servers after a later change of another mount.

An assertion within a scene raises an exception group, so only the last assertion may fail.
"""

import pytest
import trio
from tidefs.fs.limits import CHECKSUM_BLOCK_BYTES
from tidefs.tests.sim.stage import play


@pytest.mark.xfail(
    strict=True, raises=AssertionError, reason="a restarted chunkserver recognises no resent write"
)
def test_a_resent_write_applies_once():
    seen = []

    async def scene(stage):
        here, there = await stage.mount("c0", "uncached"), await stage.mount("c1", "uncached")
        ours = await here.create((b"file",), 0o644)
        await ours.write(0, b"0" * CHECKSUM_BLOCK_BYTES)
        await ours.fsync()
        theirs = await there.open((b"file",))
        (server,) = stage.cluster.chunkservers
        async with trio.open_nursery() as nursery:
            stage.cluster.network.block(server.host, "c0", hold=False)
            nursery.start_soon(ours.write, 0, b"1" * CHECKSUM_BLOCK_BYTES)
            await stage.seen(f"{server.host}>c0 lost", "reply#")
            seen.append(await theirs.read(0, 1))
            await theirs.write(0, b"2" * CHECKSUM_BLOCK_BYTES)
            seen.append(await theirs.read(0, 1))
            stage.cluster.network.open(server.host, "c0")
            stage.restart(server)
        seen.append(await theirs.read(0, 1))

    play(scene)
    assert b"".join(seen) in (b"122", b"021", b"022")
