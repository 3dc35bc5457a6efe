"""Chunks are deleted in batches, so that a large deletion does not block other tasks."""

from itertools import pairwise
from types import SimpleNamespace

import pytest
import trio.testing
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.base import Done
from tidefs.fs.messages.locations import ServerAddress
from tidefs.metaserver.chunks.locations import Chunkservers, Replica
from tidefs.metaserver.chunks.replicas import DELETED_AT_ONCE, Deletion
from tidefs.tests.metaserver.chunks.facts import ALL_KNOWN

SERVERS = (1, 2)
MANY = range(1, 3 * DELETED_AT_ONCE + 2)


class Peer:
    def __init__(self):
        self.posted = []

    def post(self, request, *, timeout_ms, done):
        self.posted.append((request.chunks, done))

    def answer(self, outcome):
        for _, done in self.posted:
            done(outcome, memoryview(b""))


class Place:
    def __init__(self):
        self.servers = Chunkservers(ALL_KNOWN, dead_ns=1)
        for server in SERVERS:
            self.servers.register(ServerAddress(server, "", []), 1, 1, 1, 0)
            for handle in MANY:
                self.servers.holds(server, handle, Replica(5, clean=True))
        self.peers = {server: Peer() for server in SERVERS}
        self.leads = True
        driver = SimpleNamespace(has_lease=lambda term: self.leads)
        self.deletion = Deletion(driver, 1, self.servers, self.peers)

    def held(self):
        return [len(self.servers.get(server).replicas) for server in SERVERS]


@pytest.fixture
def place():
    return Place()


async def most_between_looks(work):
    """Return the largest change of ``work()`` between two polls, polling until it is stable.

    Two scheduler rounds can lie between polls, because trio runs the tasks of a round in any order.
    """
    seen = [work()]
    while len(seen) < 5 or seen[-1] != seen[-5]:
        await trio.lowlevel.checkpoint()
        seen.append(work())
    return max(abs(after - before) for before, after in pairwise(seen))


async def test_one_batch_is_sent_per_scheduler_round(place, nursery):
    nursery.start_soon(place.deletion.run)
    place.deletion.delete(MANY)
    assert await most_between_looks(lambda: len(place.peers[1].posted)) <= 2
    for peer in place.peers.values():
        told = [chunk for chunks, _ in peer.posted for chunk in chunks]
        assert [handle for handle, _ in told] == list(MANY)


async def test_one_reply_is_processed_per_scheduler_round(place, nursery):
    nursery.start_soon(place.deletion.run)
    place.deletion.delete(MANY)
    await trio.testing.wait_all_tasks_blocked()
    for peer in place.peers.values():
        peer.answer(Done())
    assert await most_between_looks(lambda: sum(place.held())) <= 2 * DELETED_AT_ONCE
    assert place.held() == [0, 0]


async def test_replicas_remain_recorded_if_their_deletion_fails(place, nursery):
    nursery.start_soon(place.deletion.run)
    place.deletion.delete(MANY)
    await trio.testing.wait_all_tasks_blocked()
    place.peers[1].answer(TideError(Code.TIMED_OUT, "too slow"))
    place.peers[2].answer(Done())
    await trio.testing.wait_all_tasks_blocked()
    assert place.held() == [len(MANY), 0]


async def test_nothing_is_sent_after_the_term(place, nursery):
    place.deletion.delete(MANY)
    place.leads = False
    nursery.start_soon(place.deletion.run)
    await trio.testing.wait_all_tasks_blocked()
    assert not place.peers[1].posted


def test_garbage_is_deleted_at_once_and_only_up_to_its_version(place):
    place.deletion.delete_on(1, [(handle, 5 - handle % 2) for handle in MANY])
    assert len(place.peers[1].posted) == 4
    place.peers[1].answer(Done())
    assert place.held() == [len([handle for handle in MANY if handle % 2]), len(MANY)]
