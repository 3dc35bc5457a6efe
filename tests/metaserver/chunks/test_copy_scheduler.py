"""Which copies of a re-replication start, and the estimate of its end."""

import random

from tidefs.fs.limits import (
    CHUNK_BYTES,
    COPIES_PER_SERVER_MAX,
    COPY_DISKS_MAX,
    GIB,
    KIB,
    SMALL_COPIES_PER_DISK,
)
from tidefs.fs.messages.health import RepairProgress
from tidefs.metaserver.chunks.copy_scheduler import LOOK_AHEAD, CopyPlan, CopyScheduler
from tidefs.metaserver.chunks.placement import Candidate
from tidefs.metaserver.chunks.repair_meter import RepairMeter
from tidefs.metaserver.chunks.rereplication import UnderReplicated, UnderReplicatedChunks

SMALL = 20 * KIB
SERVERS_UP = 10
SECOND_NS = 10**9


class Repair:
    """A scheduler, with chunks that want three replicas."""

    def __init__(self, disks=1):
        self.queue = UnderReplicatedChunks()
        self.plans = {}
        self.planned = 0
        self.scheduler = CopyScheduler(
            self.queue, self._plan_of, lambda server: disks, random.Random(1).randrange
        )

    def _plan_of(self, handle):
        self.planned += 1
        return self.plans[handle]

    def add(self, count, sources, targets, length=CHUNK_BYTES):
        handles = list(range(len(self.plans) + 1, len(self.plans) + 1 + count))
        candidates = {server: Candidate(server, f"h{server}", GIB, GIB) for server in targets}
        missing = 3 - len(sources)
        for handle in handles:
            self.plans[handle] = CopyPlan(
                handle, length, missing, frozenset(sources), candidates, False
            )
            self.queue.put(UnderReplicated(len(sources), handle, missing, (), tuple(sources)))
        return handles

    def start(self):
        """Return the handles of the chunks whose copies start."""
        started, has_more = [], True
        while has_more:
            orders, has_more = self.scheduler.next_copies(SERVERS_UP)
            started += [order.plan.handle for order in orders]
        return started

    def finish(self, handle):
        self.scheduler.finished(self.scheduler.running[handle])


def test_a_budget_follows_the_disks_and_the_length_of_the_chunks():
    for disks, length, expected in [
        (1, CHUNK_BYTES, 2),
        (3, CHUNK_BYTES, 6),
        (100, CHUNK_BYTES, 2 * COPY_DISKS_MAX),
        (1, SMALL, SMALL_COPIES_PER_DISK),
        (3, SMALL, 3 * SMALL_COPIES_PER_DISK),
        (100, SMALL, COPIES_PER_SERVER_MAX),
    ]:
        for sources, targets in [([1], [3, 4, 5]), ([1, 2], [3])]:
            repair = Repair(disks)
            repair.add(200, sources, targets, length)
            assert len(repair.start()) == expected, (disks, length, sources)


def test_copies_use_the_least_loaded_source_and_target():
    repair = Repair()
    repair.add(5, [1, 2], [3, 4, 5, 6])
    repair.start()
    orders = repair.scheduler.running.values()
    assert [order.sources for order in orders] == [[1, 2], [2, 1], [1, 2], [2, 1]]
    assert sorted(order.target for order in orders) == [3, 4, 5, 6]


def test_last_replicas_come_first_also_in_the_middle_of_a_repair():
    repair = Repair()
    repair.add(500, [1, 2], [3])
    running = repair.start()
    urgent = repair.add(LOOK_AHEAD + 10, [1], [3])
    started = []
    while len(started) < len(urgent):
        repair.finish(running.pop(0))
        running += (now := repair.start())
        started += now
    assert sorted(started) == urgent


def test_blocked_chunks_leave_idle_servers_to_the_chunks_behind_them():
    repair = Repair()
    first = repair.add(LOOK_AHEAD, [1], [2])
    equally_urgent = repair.add(1, [3], [4])
    repair.add(10 * LOOK_AHEAD, [1], [2])
    less_urgent = repair.add(1, [5, 6], [7])
    assert repair.start() == first[:2] + equally_urgent + less_urgent


def test_less_urgent_chunks_do_not_take_turns_at_the_servers_of_a_blocked_chunk():
    repair = Repair()
    from_its_source = repair.add(10, [1, 5], [6, 7])
    to_its_target = repair.add(10, [8, 9], [2])
    assert repair.start() == from_its_source[:4] + to_its_target[:2]
    urgent = repair.add(1, [1], [2])
    repair.finish(to_its_target[0])
    assert repair.start() == [to_its_target[2]], "the target is not the obstacle yet"
    repair.finish(from_its_source[0])
    assert repair.start() == []
    repair.finish(to_its_target[1])
    assert repair.start() == urgent


def test_the_work_for_a_copy_does_not_grow_with_the_queue():
    repair = Repair()
    handles = repair.add(5_000, [1, 2], [3])
    running = repair.start()
    assert repair.planned == len(running) + LOOK_AHEAD
    repair.planned = 0
    for _ in range(100):
        repair.finish(running.pop(0))
        running += repair.start()
    assert repair.planned == 2 * 100, "one chunk starts, and one takes its place"
    assert repair.scheduler.remaining_copies() == len(handles) - 100


def test_the_remaining_copies_count_each_missing_replica_that_can_be_made():
    repair = Repair()
    for handle in repair.add(50, [1], [3]):
        repair.plans[handle] = None
    repair.start()
    assert repair.scheduler.remaining_copies() == 0
    repair.add(300, [1], [3, 4])
    repair.add(400, [1, 2], [3])
    repair.start()
    assert repair.scheduler.remaining_copies() == 2 * 300 + 400


def test_failed_chunks_wait_until_the_others_have_been_tried():
    repair = Repair()
    failing, other = repair.add(2, [1], [2])
    repair.queue.failed(repair.queue.take(1), 1)
    for expected in (other, failing, 0):
        repair.queue.try_failed_again()
        assert repair.queue.take(1) == expected


def test_the_rate_is_that_of_the_last_minute_of_this_repair():
    meter = RepairMeter()
    meter.copied(GIB)
    meter.sample(100 * SECOND_NS, is_repairing=False)
    assert meter.progress(101 * SECOND_NS, 600) == RepairProgress(0, 0, None)
    for first, copies, remaining_s in [(101, 10, 60), (161, 2, 300), (221, 0, None)]:
        for second in range(first, first + 60):
            for _ in range(copies):
                meter.copied(KIB)
            meter.sample(second * SECOND_NS, is_repairing=True)
        expected = RepairProgress(copies, copies * KIB, remaining_s)
        assert meter.progress(second * SECOND_NS, 600) == expected
