"""A leader steps down while a change is in doubt, and another request waits for that change."""

from contextlib import ExitStack

import trio
from tidefs.fs.errors import Code, TideError
from tidefs.metaserver.sessions.arbiter import Arbiter, GracePeriod
from tidefs.metaserver.sessions.leases import Leases
from tidefs.tests.sim.harness.stage import play

from .outage_scenes import stay_alone


def test_only_one_of_two_mounts_creates_a_name():
    async def scene(stage):
        first, second = await stage.mount("c0", "nfs"), stay_alone(await stage.mount("c1"))
        await first.mkdir((b"d",), 0o755)
        for number in range(20):  # a busy mount requests the write lease again after a recall
            await second.mkdir((b"d", b"%d" % number), 0o755)
        await second.sync_directory((b"d",))
        await second.entries((b"d",))
        leader, outcomes = stage.leader(), {}

        async def create(user):
            try:
                await user.mkdir((b"d", b"new"), 0o755)
                outcomes[user] = None
            except TideError as error:
                outcomes[user] = error.code

        with ExitStack() as cut:  # the followers log the first change, and commit it later
            for member in stage.cluster.metaservers:
                if member is not leader:
                    cut.enter_context(stage.kept_back(member.host, leader.host))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(create, first)
                await stage.seen(f"{leader.host}>m", "Append")
                nursery.start_soon(create, second)
                await stage.seen(f"c1>{leader.host}", "Claim#")
        assert [outcomes[first], outcomes[second]] == [None, Code.EXISTS]

    play(scene, members=3)


def test_no_shared_lease_is_granted_after_the_term():
    leads = True
    arbiter = Arbiter(Leases(), GracePeriod(), exists=bool, leads=lambda: leads)
    assert arbiter.lease(1, [5])
    leads = False
    assert not arbiter.lease(1, [6])
