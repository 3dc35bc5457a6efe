"""A group of three processes: formatting, elections, kills and restarts."""

import pytest
import trio
from tidefs.fs.messages import raft

from .group_processes import SERVERS, Caller, Processes
from .live import TIMEOUT_S

pytestmark = pytest.mark.timeout(400)


@pytest.fixture
def group(tmp_path):
    made = Processes(tmp_path)
    yield made
    made.close()


async def test_successor_of_a_killed_leader_has_all_changes(group, nursery):
    group.nursery = nursery
    for server in SERVERS:
        assert group.run(server, "--format") == (0, "formatted\n")
        await group.start(server)
    caller = Caller(group)
    created = set()
    leaders = []
    for life in range(4):
        for number in range(100):
            await caller.create(name := f"f{life}-{number}")
            created.add(name)
        leaders.append(leader := await group.leader())
        group.kill(leader)
        await caller.create(name := f"after-{life}")
        created.add(name)
        assert await caller.names() == created
        await group.start(leader)
    assert len(leaders) == 4

    async def agree():
        with trio.fail_after(TIMEOUT_S):
            while True:
                found = await group.digests()
                if len({one.applied_index for one in found}) == 1:
                    return found
                await trio.sleep(0.02)

    assert len({one.digest for one in await agree()}) == 1


async def test_terminated_leader_hands_over(group, nursery):
    group.nursery = nursery
    for server in SERVERS:
        group.configure(server, election_timeout="4s")  # so that no election starts by timeout
        group.run(server, "--format")
        await group.start(server)
    caller = Caller(group)
    await caller.create("before")
    leader = await group.leader()
    term = (await group.tell(leader, raft.GetMember())).term
    terminated = group.terminate(leader)
    await caller.create("after")
    assert await trio.to_thread.run_sync(terminated.wait) == 0
    log = terminated.log.read_text()
    assert "handing over to" in log
    assert "Traceback" not in log
    found = await group.tell(await group.leader(), raft.GetMember())
    assert found.term == term + 1, "nobody stood in vain"


def test_a_directory_that_is_not_formatted_is_refused(group):
    code, text = group.run(1)
    assert code == 6
    assert "is not formatted" in text
    assert "tidefs cluster replace" in text


def test_formatting_twice_is_harmless_and_otherwise_refused(group):
    assert group.run(1, "--format")[0] == 0
    code, text = group.run(1, "--format")
    assert (code, text) == (0, "already formatted: nothing to do\n")
    code, text = group.run(1, "--format", "--join")
    assert code == 6
    assert "as a founder of the group of" in text
    group.configure(2, (1, 2))
    code, text = group.run(2, "--format")
    assert code == 7
    assert "even number" in text


def test_joining_is_only_for_formatting(group):
    code, text = group.run(1, "--join")
    assert code == 2
    assert "--format" in text
