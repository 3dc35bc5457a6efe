"""A client that receives each grant together with its recall still makes progress."""

import pytest
import trio
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.scenes.synced_files import PATH, synced_file

CALLS = 20


@pytest.mark.parametrize("call", ["read", "write"])
def test_each_grant_serves_one_call(call):
    async def scene(stage):
        _, fast = await synced_file(stage, "strict")
        slow = await (await stage.mount("c1")).open(PATH)

        async def write():
            while True:
                await fast.write(0, b"fast")
                await trio.sleep(0.002)

        async def deliver_in_bursts():
            while True:
                with stage.kept_back(stage.leader().host, "c1"):
                    await trio.sleep(0.05)
                    held = stage.cluster.network.held(stage.leader().host, "c1")
                    while held:
                        held.pop(0).arrival()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            nursery.start_soon(deliver_in_bursts)
            for _ in range(CALLS):
                await trio.sleep(0.12)
                with trio.fail_after(0.5):
                    await (slow.read(0, 4) if call == "read" else slow.write(0, b"slow"))
            nursery.cancel_scope.cancel()

    play(scene)
