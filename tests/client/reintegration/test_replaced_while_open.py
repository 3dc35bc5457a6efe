"""Offline writes to an open file stay in its directory, although another client took its name."""

import os

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.tests.sim.harness.checkers.disconnection import conflicts_of, met_servers
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.lost_replies import EXPIRED_S, create, names

WORK = (b"work",)
DOCUMENT, DRAFT = (*WORK, b"document"), (*WORK, b"draft")


@pytest.mark.parametrize("theirs", ["replace", "remove", "remove directory"])
def test_the_mount_has_listed_the_directory_before_the_outage(theirs):
    async def scene(stage):
        office = await stage.mount("office", "uncached")
        await office.mkdir(WORK, 0o755)
        await create(office, DOCUMENT, b"old")
        laptop = await stage.mount("laptop", "coda")
        file = await laptop.open(DOCUMENT, os.O_RDWR)
        await file.write(0, b"ours")
        if theirs == "replace":
            await create(office, DRAFT, b"theirs")
            await office.rename(DRAFT, DOCUMENT, 0)
        else:
            await office.unlink(DOCUMENT)
        await laptop.entries(WORK)
        if theirs == "remove directory":
            await office.rmdir(WORK)
            await laptop.entries(())
        order = stage.cluster.mounts["laptop"].disconnection.order
        order(Order.DISCONNECT)
        await file.close()
        await trio.sleep(EXPIRED_S)
        order(Order.NONE)
        await met_servers(stage.cluster, "laptop")

        found = {one.path: one for one in conflicts_of(stage.cluster, "laptop")}
        assert found.keys() == {"/work/document", *["/work"] * (theirs == "remove directory")}
        ours = found["/work/document"].ours
        assert (await office.read_all(tuple(ours.encode().split(b"/")[1:])))[1] == b"ours"
        assert await names(office) == {b"work"}
        if theirs == "replace":
            assert (await office.read_all(DOCUMENT))[1] == b"theirs"

    play(scene)
