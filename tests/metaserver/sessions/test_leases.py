"""The lease table: example tests, and a comparison with a naive model."""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)
from tidefs.metaserver.sessions.leases import NO_SESSION, SAME_AGE, CountedMarks, Leases

A, B, C = 10, 20, 30


def taken(recalls):
    return {recalled.session: recalled.inodes for recalled in recalls}


# --- marks ---------------------------------------------------------------------------------------


def test_marks_are_counted():
    marks = CountedMarks()
    marks.add(A, [1, 2])
    marks.add(A, [1])
    marks.remove(A, [1])
    assert marks.by_others(B, 1)
    assert not marks.by_others(A, 1)
    marks.add(B, [1])
    assert marks.by_others(A, 1)
    marks.remove(A, [1, 2])
    assert not marks.by_others(B, 1)
    marks.remove(B, [1])
    assert not marks


def test_all_marks_are_foreign_to_a_caller_without_a_session():
    marks = CountedMarks()
    marks.add(A, [1])
    assert marks.by_others(NO_SESSION, 1)
    marks.remove(A, [1])
    marks.add(NO_SESSION, [1])
    assert marks.by_others(A, 1)


# --- leases ---------------------------------------------------------------------------------------


def test_recalled_lease_conflicts_until_the_recall_completes():
    table = Leases()
    assert table.lease(A, (1, 2))
    assert table.lease(B, (1,))
    assert not table.conflicts(A, (2,)), "its own"
    assert table.conflicts(A, (1,))
    recalls = table.recall(A, (1, 2))
    assert taken(recalls) == {B: (1,)}
    assert table.holders(1) == [A]
    assert table.conflicts(A, (1,))
    assert table.pending(A, (1, 2)) == recalls
    assert table.pending(B, (1, 2)) == []
    over = []
    recalls[0].then(over.append)
    table.complete(recalls[0])
    table.complete(recalls[0])
    assert over == recalls
    assert not table.conflicts(A, (1,))
    assert (table.count, table.pending_count) == (2, 0)


def test_lease_granted_after_a_recall_is_a_new_lease():
    table = Leases()
    table.lease(A, (1,))
    (first,) = table.recall(B, (1,))
    assert table.lease(A, (1,))
    table.complete(first)
    assert table.holders(1) == [A]
    assert taken(table.recall(B, (1,))) == {A: (1,)}


def test_no_lease_during_a_change_or_write_lease_request_of_another_session():
    table = Leases()
    for marks in (table.changing, table.awaiting_write_lease):
        marks.add(A, [1])
        assert not table.lease(B, (2, 1))
        assert table.holders(2) == [], "all or none"
        assert table.lease(A, (1,)), "its own change is no surprise"
        marks.remove(A, [1])
    assert table.lease(B, (2, 1))


def test_write_lease_is_exclusive():
    table = Leases()
    table.lease(A, (1, 2))
    assert not table.has_exclusive
    table.grant_write_lease(A, 1)
    assert not table.lease(B, (1,))
    assert table.lease(B, (2,))
    assert table.lease(A, (1,)), "as before"
    assert table.is_exclusive_elsewhere(B, (2, 1))
    assert table.is_exclusive_elsewhere(NO_SESSION, (1,))
    assert not table.is_exclusive_elsewhere(A, (1,))
    assert taken(table.recall_exclusive(B, (1, 2))) == {A: (1,)}
    assert table.is_exclusive_elsewhere(B, (1,)), "until it is over"
    assert table.pending_exclusive(B, (1,)) == table.pending(B, (1,))
    assert table.pending_exclusive(B, (2,)) == []
    assert not table.lease(B, (1,)), "A may have unsent changes"
    table.complete(table.pending(B, (1,))[0])
    assert not table.has_exclusive
    assert table.lease(B, (1,))


def test_pending_recall_of_a_shared_lease_does_not_block_reads():
    table = Leases()
    table.lease(A, (1, 2))
    table.grant_write_lease(A, 1)
    table.recall(B, (1, 2))
    assert table.is_exclusive_elsewhere(B, (1,))
    assert not table.is_exclusive_elsewhere(B, (2,))


def test_end_of_a_session_removes_its_leases_and_recalls():
    table = Leases()
    table.lease(A, (1, 2, 3))
    table.grant_write_lease(A, 3)
    table.lease(B, (1,))
    over = []
    for recalled in table.recall(C, (2, 3)):
        recalled.then(over.append)
    table.end(A)
    assert len(over) == 1
    assert (table.count, table.pending_count, table.has_exclusive) == (1, 0, False)
    assert not table.conflicts(C, (2, 3))
    table.end(A)
    table.end(B)
    assert table.count == 0


def test_leases_of_deleted_inodes_are_forgotten():
    table = Leases()
    table.lease(A, (1, 2))
    table.lease(B, (1,))
    table.forget([1, 7])
    assert (table.count, table.holders(1), table.holders(2)) == (1, [], [A])


def test_oldest_leases_are_recalled_to_free_space():
    table = Leases(most=3 * SAME_AGE)
    for session in (A, B, C):
        table.lease(session, range(session * 1000, session * 1000 + SAME_AGE))
    assert table.lacks_space(1)
    table.grant_write_lease(A, A * 1000)
    found = taken(table.recall_oldest(SAME_AGE + 1))
    assert found == {A: tuple(range(A * 1000, A * 1000 + SAME_AGE)), B: (B * 1000,)}
    assert not table.lacks_space(SAME_AGE + 1)
    assert table.lacks_space(SAME_AGE + 2)
    table.lease(A, (A * 1000 + 1,))
    found = taken(table.recall_oldest(2 * SAME_AGE))
    assert [len(found[session]) for session in (B, C, A)] == [SAME_AGE - 1, SAME_AGE, 1]


# --- comparison with a naive model ----------------------------------------------------------------

SESSIONS = st.sampled_from([A, B, C])
INODES = st.lists(st.integers(1, 4), min_size=1, max_size=3).map(tuple)
INODE = st.integers(1, 4)


class Machine(RuleBasedStateMachine):
    """The model is a list of held (session, inode) leases and a list of pending recalls."""

    def __init__(self):
        super().__init__()
        self.table = Leases()
        self.held = []
        self.exclusive = set()
        self.out = []  # (Recalled, its (session, inode) with whether it was exclusive)
        self.marks = []
        self.over = []

    def others(self, session, inodes):
        return [pair for pair in self.held if pair[0] != session and pair[1] in inodes]

    def is_marked(self, session, inodes):
        return any(by != session and inode in inodes for _, by, inode in self.marks)

    def note_taken(self, recalls, expected):
        pairs = [(one.session, inode) for one in recalls for inode in one.inodes]
        assert sorted(pairs) == sorted(expected)
        assert len({one.session for one in recalls}) == len(recalls)
        for one in recalls:
            assert one.exclusive == {i for i in one.inodes if (one.session, i) in self.exclusive}
            one.then(self.over.append)
            self.out.append(one)
        self.held = [pair for pair in self.held if pair not in pairs]
        self.exclusive -= set(pairs)

    @rule(session=SESSIONS, inodes=INODES)
    def lease(self, session, inodes):
        kept = any(by != session and inode in inodes for by, inode in self.exclusive)
        kept |= any(one.session != session and one.exclusive & {*inodes} for one in self.out)
        may = not kept and not self.is_marked(session, inodes)
        assert self.table.lease(session, inodes) == may
        for inode in inodes if may else ():
            if (session, inode) not in self.held:
                self.held.append((session, inode))

    @rule(session=SESSIONS, inode=INODE)
    def grant_write_lease(self, session, inode):
        in_the_way = self.others(session, (inode,)) or any(
            one.session != session and inode in one.inodes for one in self.out
        )
        assert self.table.conflicts(session, (inode,)) == bool(in_the_way)
        changed = any(by != session and at == inode for kind, by, at in self.marks if kind == 0)
        if not in_the_way and not changed:
            self.table.grant_write_lease(session, inode)
            self.exclusive.add((session, inode))
            if (session, inode) not in self.held:
                self.held.append((session, inode))

    @rule(session=SESSIONS, inodes=INODES)
    def take(self, session, inodes):
        self.note_taken(self.table.recall(session, inodes), self.others(session, inodes))

    @rule(session=SESSIONS, inodes=INODES)
    def take_exclusive(self, session, inodes):
        expected = [pair for pair in self.others(session, inodes) if pair in self.exclusive]
        self.note_taken(self.table.recall_exclusive(session, inodes), expected)

    @rule(count=st.integers(1, 4))
    def take_oldest(self, count):
        recalls = self.table.recall_oldest(count)
        found = [(one.session, inode) for one in recalls for inode in one.inodes]
        assert len(found) == min(count, len(self.held))
        assert set(found) <= set(self.held)
        self.note_taken(recalls, found)

    @precondition(lambda self: self.out)
    @rule(which=st.integers(0, 9))
    def answer(self, which):
        one = self.out.pop(which % len(self.out))
        self.table.complete(one)
        assert self.over.pop() is one

    @rule(session=SESSIONS)
    def end(self, session):
        ended = [one for one in self.out if one.session == session]
        self.table.end(session)
        assert self.over == ended
        self.over.clear()
        self.out = [one for one in self.out if one.session != session]
        self.held = [pair for pair in self.held if pair[0] != session]
        self.exclusive = {pair for pair in self.exclusive if pair[0] != session}

    @rule(inode=INODE)
    def forget(self, inode):
        self.table.forget([inode])
        self.held = [pair for pair in self.held if pair[1] != inode]
        self.exclusive = {pair for pair in self.exclusive if pair[1] != inode}

    @rule(kind=st.integers(0, 1), session=SESSIONS, inode=INODE)
    def mark(self, kind, session, inode):
        (self.table.changing, self.table.awaiting_write_lease)[kind].add(session, (inode,))
        self.marks.append((kind, session, inode))

    @precondition(lambda self: self.marks)
    @rule(which=st.integers(0, 9))
    def unmark(self, which):
        kind, session, inode = self.marks.pop(which % len(self.marks))
        (self.table.changing, self.table.awaiting_write_lease)[kind].remove(session, (inode,))

    @invariant()
    def same(self):
        assert self.table.count == len(self.held)
        assert self.table.pending_count == len(self.out)
        out_exclusive = [one for one in self.out if one.exclusive]
        assert self.table.has_exclusive == bool(self.exclusive or out_exclusive)
        for inode in range(1, 5):
            assert self.table.holders(inode) == sorted(s for s, i in self.held if i == inode)
            for session in (A, B, C, NO_SESSION):
                others = [one for one in self.out if one.session != session]
                found = [one for one in others if inode in one.inodes]
                assert self.table.pending(session, (inode,)) == found
                kept = [one for one in others if inode in one.exclusive]
                assert self.table.pending_exclusive(session, (inode,)) == kept
                alone = any(i == inode and s != session for s, i in self.exclusive)
                assert self.table.is_exclusive_elsewhere(session, (inode,)) == bool(alone or kept)
                in_the_way = bool(found or self.others(session, (inode,)))
                assert self.table.conflicts(session, (inode,)) == in_the_way


def test_table_matches_the_naive_model():
    run_state_machine_as_test(Machine, settings=settings(stateful_step_count=40))
