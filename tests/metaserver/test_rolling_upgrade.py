"""Metaservers of an earlier release and of this one in one group, upgraded one after the other."""

import contextlib
import os
import subprocess
import sys

import pytest
import trio
from tidefs.fs.errors import TideError
from tidefs.fs.messages import meta, raft
from tidefs.metaserver.state.versions import NEWEST
from tidefs.tests.metaserver.live import until
from tidefs.tests.metaserver.test_group_process import SERVERS, Caller, Processes
from tidefs.tests.released.source import FIRST_RELEASE, LAST_RELEASE, unpack

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

RUN = """
from tidefs.metaserver import server
if not hasattr(server, "metaserver"):
    from tidefs.metaserver import command as server  # the first release
server.metaserver()
"""


class Mixed(Processes):
    """A group of which some members run an earlier release."""

    def __init__(self, directory, release):
        super().__init__(directory)
        self.released = unpack(release, directory)
        self.old = set(SERVERS)

    def configure(self, server):
        """Use a long election timeout, because these tests check behaviour and not speed."""
        super().configure(server, election_timeout="1s")

    def command(self, server, *more):
        return [sys.executable, "-c", RUN, "--config", self.directory / f"{server}.toml", *more]

    def _spawn(self, server):
        path = {"PYTHONPATH": str(self.released)} if server in self.old else {}
        with (self.directory / f"log-{server}").open("ab") as log:
            return subprocess.Popen(
                self.command(server), stdout=log, stderr=log, env=os.environ | path
            )

    async def digests_agree(self):
        with trio.fail_after(60):
            while True:
                found = await self.digests()
                if len({one.applied_index for one in found}) == 1:
                    assert len({one.digest for one in found}) == 1
                    return
                await trio.sleep(0.02)

    async def lead(self, server):
        """Transfer the leadership to ``server``."""
        while await self.leader() != server:
            with contextlib.suppress(TideError):  # no member has taken over yet: retry
                await self.ask(await self.leader(), raft.TransferLeadership(server))

    def says(self, server, words):
        return words in (self.directory / f"log-{server}").read_text()


@pytest.fixture(params=[FIRST_RELEASE, LAST_RELEASE])
def group(request, tmp_path):
    made = Mixed(tmp_path, request.param)
    yield made
    for process in made.running.values():
        process.kill()
        process.wait()


async def test_members_agree_in_any_mix_with_any_leader(group, nursery):
    group.nursery = nursery
    for server in SERVERS:
        assert group.run(server, "--format") == (0, "formatted\n")
        await group.start(server)
    caller = Caller(group)

    async def work(name):
        await caller.create(name)
        await caller.change(meta.Unlink(1, name.encode()))
        inode = await caller.create(name)
        written_ns = (await caller.call(meta.GetAttributes(inode))).attributes.ctime_ns + 1
        commit = meta.Commit(inode, 1, written_ns, [], [], 0, False, written_ns=written_ns)
        written = (await caller.change(commit)).attributes
        assert (written.ctime_ns == written_ns) == (not group.old)
        alive = await caller.call(meta.KeepAlive(caller.session))
        assert (alive.cluster_version == NEWEST) == (not group.old)
        await group.digests_agree()

    for upgraded in SERVERS:
        for leader in SERVERS:
            await group.lead(leader)
            await work(f"{upgraded}-{leader}")
        assert not any(group.says(server, f"is at version {NEWEST}") for server in SERVERS)
        group.kill(upgraded)
        group.old.discard(upgraded)
        await group.start(upgraded)
    await until(
        lambda: any(group.says(one, f"the cluster is at version {NEWEST}") for one in SERVERS)
    )
    await work("after")

    group.kill(1)
    group.old.add(1)
    with pytest.raises(AssertionError, match=r"Totals|MALFORMED|start the release"):
        await group.start(1)
