"""Read index requests are shared by all strong reads that arrive before they are sent."""

import trio
from tidefs.metaserver.raft.contract import ReadReady
from tidefs.metaserver.replication.read_index import ReadIndex


class Asked:
    """A stand-in for the Raft core."""

    def __init__(self):
        self.tokens = []

    def read(self, token, now_ns):
        self.tokens.append(token)


async def test_reads_that_arrive_before_the_request_share_it():
    reads, core = ReadIndex(), Asked()
    assert reads.join() is reads.join()
    reads.ask(core, 0)
    reads.ask(core, 0)
    assert len(core.tokens) == 1


async def test_later_read_needs_a_new_request():
    """A change may have been acknowledged in between, which the first reply does not cover."""
    reads, core = ReadIndex(), Asked()
    first = reads.join()
    reads.ask(core, 0)
    second = reads.join()
    assert second is not first
    reads.ask(core, 0)
    reads.learn([ReadReady(core.tokens[0], 5)])
    reads.applied(5)
    assert first.good
    assert not second.answered.is_set()


async def test_an_answer_waits_until_its_index_is_applied():
    reads, core = ReadIndex(), Asked()
    question = reads.join()
    reads.ask(core, 0)
    reads.applied(6)
    reads.learn([ReadReady(core.tokens[0], 7)])
    reads.applied(6)
    assert not question.answered.is_set()
    reads.applied(8)
    assert question.good
    with trio.fail_after(1):
        await question.answered.wait()


async def test_failed_request_is_reported_at_once():
    reads, core = ReadIndex(), Asked()
    question = reads.join()
    reads.ask(core, 0)
    reads.learn([ReadReady(core.tokens[0], None), ReadReady(99, 3)])
    assert question.answered.is_set()
    assert not question.good
