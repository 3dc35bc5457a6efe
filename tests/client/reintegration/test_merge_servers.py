"""Merging against real metaservers, which grant and recall the leases that a merge needs."""

import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.tests.sim.harness.stage import play

KEPT, WRITTEN, REPLACED, NEW = (b"kept",), (b"written",), (b"replaced",), (b"new",)


async def put(user, path, data):
    file = await user.create(path, 0o644)
    await file.write(0, data)
    await file.close()


def test_files_in_use_by_others_are_removed_unless_they_were_changed():
    async def scene(stage):
        anna, bert = await stage.mount("c0", "coda"), await stage.mount("c1")
        for path in (KEPT, WRITTEN, REPLACED):
            await put(anna, path, b"old")
        await anna.entries(())
        servers = anna.vfs.core.meta
        servers.connectivity.order = Order.DISCONNECT
        servers.connection.decide()
        await anna.unlink(KEPT)
        await anna.unlink(WRITTEN)
        await put(anna, NEW, b"anna")
        await anna.rename(NEW, REPLACED, 0)
        files = [await bert.open(path) for path in (KEPT, WRITTEN, REPLACED)]
        for file in files:  # Bert acquires leases on the files
            assert await file.read(0, 10) == b"old"
        await files[1].write(0, b"bert")
        servers.connectivity.order = Order.NONE
        while servers.state is not State.CONNECTED:
            await servers.changed.wait()
        names = [entry.name for entry in await bert.entries(())]
        assert sorted(names) == [b"replaced", b"written"]
        assert (await bert.read_all(WRITTEN))[1] == b"bert"
        assert (await bert.read_all(REPLACED))[1] == b"anna"
        assert (await anna.read_all(WRITTEN))[1] == b"bert"
        for file in files:
            await file.close()
        await trio.sleep(1)

    play(scene)
