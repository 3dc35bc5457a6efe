"""Metaservers of the last release and of this one in one group, upgraded one after the other."""

import contextlib
import os

import pytest
import trio
from tidefs.fs.errors import TideError
from tidefs.fs.messages import meta, raft
from tidefs.fs.messages.clients import ListClients
from tidefs.metaserver.state.versions import NEWEST, first_version
from tidefs.tests.metaserver.group_processes import SERVERS, Caller, Processes
from tidefs.tests.metaserver.live import until
from tidefs.tests.released.source import LAST_RELEASE, unpack

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

LAST_VERSION = 6
"""The cluster version of the last release."""


class Mixed(Processes):
    """A group of which some members run an earlier release."""

    def __init__(self, directory):
        super().__init__(directory)
        self.releases = dict.fromkeys(SERVERS, LAST_RELEASE)

    def configure(self, server):
        """Use a long election timeout, because these tests check behaviour and not speed."""
        super().configure(server, election_timeout="1s")

    async def start(self, server):
        release = self.releases[server]
        self.members[server].release = unpack(release) if release else None
        await super().start(server)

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

    async def create(self, nursery, version):
        self.nursery = nursery
        for server in SERVERS:
            assert self.run(server, "--format") == (0, "formatted\n")
            await self.start(server)
        await self.reaches(version)

    async def replace(self, server, release):
        self.kill(server)
        self.releases[server] = release
        await self.start(server)

    async def reaches(self, version):
        logs = [member.log for member in self.members.values()]
        await until(lambda: any(f"is at version {version}" in log.read_text() for log in logs))


@pytest.fixture
def group(tmp_path):
    made = Mixed(tmp_path)
    yield made
    made.close()


async def work(group, caller, name, version):
    """Make changes, which all members must apply alike, by the rules of a cluster version."""
    await caller.create(name)
    await caller.change(meta.Unlink(1, name.encode()))
    inode = await caller.create(name)
    written_ns = (await caller.call(meta.GetAttributes(inode))).attributes.ctime_ns + 1
    commit = meta.Commit(inode, 1, written_ns, [], [], 0, False, written_ns=written_ns)
    written = (await caller.change(commit)).attributes
    assert (written.ctime_ns == written_ns) == (version >= first_version("protocol_2_fields"))
    assert (await caller.call(meta.KeepAlive(caller.session))).cluster_version == version
    await group.digests_agree()


async def test_members_agree_in_any_mix_with_any_leader(group, nursery):
    await group.create(nursery, LAST_VERSION)
    caller = Caller(group)
    for upgraded in SERVERS[:-1]:
        await group.replace(upgraded, None)
        for leader in SERVERS:
            await group.lead(leader)
            await work(group, caller, f"{upgraded}-{leader}", LAST_VERSION)

    await group.lead(1)
    assert await is_retained(group, caller)
    await group.replace(1, LAST_RELEASE)
    await group.lead(1)
    await work(group, caller, "rolled back", LAST_VERSION)

    for upgraded in (1, SERVERS[-1]):
        await group.replace(upgraded, None)
    await group.reaches(NEWEST)
    await work(group, caller, "upgraded", NEWEST)


async def is_retained(group, caller):
    """Whether a session that asks for it becomes silent. All members must agree."""
    request = meta.OpenSession(os.urandom(16), "here", 1, retains_replies=True, reclaims=True)
    session = (await group.ask(await group.leader(), request)).session
    await caller.call(meta.GetReply(session, 0, 1))
    await group.digests_agree()
    return any(one.session == session for one in (await caller.call(ListClients(0, 9))).sessions)


async def test_old_rules_apply_until_the_last_member_is_back(group, nursery):
    group.releases = dict.fromkeys(SERVERS, "0.3")
    await group.create(nursery, 3)
    for server in SERVERS:
        group.kill(server)
    group.releases |= {1: LAST_RELEASE, 2: None}
    await group.start(1)
    await group.start(2)
    caller = Caller(group)
    for leader in (1, 2):
        await group.lead(leader)
        await work(group, caller, f"led by {leader}", 3)

    group.releases[3] = None
    await group.start(3)
    await group.reaches(LAST_VERSION)
    await work(group, caller, "after", LAST_VERSION)

    with pytest.raises(AssertionError, match=r"Totals|MALFORMED|start the release"):
        await group.replace(1, "0.3")
