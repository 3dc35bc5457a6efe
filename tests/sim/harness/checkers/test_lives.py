"""A client that lost power may have lost a suffix of its changes, and a killed one nothing."""

from tidefs.client.salvage.changes import LostChange, Outcome
from tidefs.deploy.fstest.stress.checkers.linearizability import Operation, SearchVerdict, check
from tidefs.deploy.fstest.stress.checkers.register import NO_ATTRIBUTE, OK, Read, Write
from tidefs.tests.sim.harness.checkers.attribute_objects import SetAttributes, Show, Shown
from tidefs.tests.sim.harness.checkers.expiries import Loss
from tidefs.tests.sim.harness.checkers.lives import Backlog, Lives
from tidefs.tests.sim.harness.checkers.objects import Create, Link, List, Stat, only_looks, tree

DIED = 30


def verdict(found, *, synced=0.0, deaths=1):
    """A client writes ``a``, ``b`` and ``c`` in order and dies; ``found`` is what remains. With
    more ``deaths``, the same happens to further clients, with other registers."""
    lives, history = Lives(only_looks), []
    for number in range(deaths):
        life, begin = lives.of(number), 100 * number
        for at, register in enumerate("abc"):
            called = begin + 10 * at + 1
            what = Write(f"{register}{number}", 1)
            history.append(Operation("dying", what, called, called + 5, OK))
            lives.note(called, life)
        life.synced, life.died = begin + synced if synced else 0.0, begin + DIED
        for at, register in enumerate("abc"):
            answer = 1 if register in found else NO_ATTRIBUTE
            called = begin + 50 + 10 * at
            what = Read(f"{register}{number}")
            history.append(Operation("other", what, called, called + 5, answer))
    return lives.judge(history, lambda some: check(some, tree()))


def test_any_prefix_may_survive():
    for found in ("", "a", "ab", "abc"):
        assert verdict(found) is SearchVerdict.OK
        assert verdict(found, deaths=3) is SearchVerdict.OK


def test_no_change_survives_without_its_predecessors():
    for found in ("b", "c", "bc", "ac"):
        assert verdict(found) is SearchVerdict.VIOLATION
        assert verdict(found, deaths=2) is SearchVerdict.VIOLATION


def test_synced_changes_survive():
    assert verdict("a", synced=7) is SearchVerdict.OK
    assert verdict("", synced=7) is SearchVerdict.VIOLATION
    assert verdict("a", synced=17) is SearchVerdict.VIOLATION


def test_changes_seen_by_other_clients_survive():
    lives = Lives(only_looks)
    life = lives.of("mount")
    lives.note(1, life)
    life.died = 30
    write = Operation("dying", Write("r", 1), 1, 5, OK)
    seen = Operation("other", Read("r"), 10, 12, 1)
    gone = Operation("other", Read("r"), 40, 42, NO_ATTRIBUTE)

    def judge(*history):
        return lives.judge(history, lambda some: check(some, tree()))

    assert judge(write, gone) is SearchVerdict.OK
    assert judge(write, seen, gone) is SearchVerdict.VIOLATION
    own = Operation("dying", Read("r"), 10, 12, 1)
    lives.note(10, life)
    assert judge(write, own, gone) is SearchVerdict.OK


def test_an_unordered_change_may_be_lost_on_its_own():
    lives, history = Lives(only_looks, lambda what: what == Write("a0", 1)), []
    life = lives.of("mount")
    for at, register in enumerate(("a0", "b0")):
        called = 10 * at + 1
        history.append(Operation("dying", Write(register, 1), called, called + 5, OK))
        lives.note(called, life)
    life.died = DIED
    history.append(Operation("other", Read("a0"), 40, 42, NO_ATTRIBUTE))
    history.append(Operation("other", Read("b0"), 50, 52, 1))

    def judge(some):
        return lives.judge(some, lambda some: check(some, tree()))

    assert judge(history) is SearchVerdict.OK
    life.synced = 7
    assert judge(history) is SearchVerdict.VIOLATION


def test_a_close_may_report_lost_data():
    lives = Lives(only_looks, lambda what: True)
    life = lives.of("mount")
    synced, lost, later = (
        Operation("full", Write(name, 1), called, called + 5, OK)
        for name, called in (("a", 1), ("b", 11), ("c", 31))
    )
    for each in (synced, lost, later):
        lives.note(each.called, life)
    life.synced = 7
    life.lost_some(20)

    def judge(write, name):
        gone = Operation("other", Read(name), 50, 52, NO_ATTRIBUTE)
        return lives.judge([write, gone], lambda some: check(some, tree()))

    assert judge(lost, "b") is SearchVerdict.OK
    assert judge(synced, "a") is SearchVerdict.VIOLATION
    assert judge(later, "c") is SearchVerdict.VIOLATION, "it was written afterwards"


def is_possible(late, others, *, expiries=1, reported=()):
    """A mount makes the changes ``late``, and its log is empty at the moment 30. ``others``: the
    operations of another mount, each with its moment and its result."""
    losses = [
        Loss(0, LostChange(1, "", None, outcome=outcome), frozenset(), paths={f"/base/{name}"})
        for name, outcome in reported
    ]
    lives = Lives(only_looks)
    counts = Backlog(), Backlog(1), Backlog(1, 0, expiries), Backlog(1, 1, expiries, losses)
    life = lives.of("mount", iter(counts).__next__)
    history = [Operation("silent", what, at, 5 + at / 10, OK) for at, what in enumerate(late, 1)]
    for each in history:
        lives.note(each.called, life)
    for moment in 5, 10, 30:
        lives.look(moment)
    history += [Operation("other", what, at, at + 1, answer) for at, what, answer in others]
    return lives.judge(history, lambda some: check(some, tree())) is SearchVerdict.OK


def test_an_expiry_delays_a_buffered_change_and_only_its_own_reported_loss_drops_it():
    def may_miss(read_at, **facts):
        return is_possible([Write("r", 1)], [(read_at, Read("r"), NO_ATTRIBUTE)], **facts)

    assert not may_miss(20, expiries=0)
    assert may_miss(20)
    assert not may_miss(40)
    assert not may_miss(40, reported=[("s", Outcome.LOST)])
    assert may_miss(40, reported=[("r", Outcome.LOST)])


def test_the_changes_of_a_killed_mount_are_applied_when_its_journal_is_gone():
    def may_miss(read_at, *, loses_power=False):
        lives = Lives(only_looks)
        life = lives.of("mount", lambda: Backlog(added=1))
        lives.note(1, life)
        lives.look(5)
        life.end(10, iter((True, False)).__next__, loses_power=loses_power)
        for moment in 15, 30:
            lives.look(moment)
        write = Operation("killed", Write("r", 1), 1, 5, OK)
        read = Operation("other", Read("r"), read_at, read_at + 1, NO_ATTRIBUTE)
        return lives.judge([write, read], lambda some: check(some, tree())) is SearchVerdict.OK

    assert may_miss(20)
    assert not may_miss(40)
    assert may_miss(40, loses_power=True)


def test_a_late_file_yields_its_name_and_stays_as_a_copy():
    late, theirs = [Create("d/a", 1), Link(1, "d/b")], (12, Create("d/a", 2), OK)

    def may_show(listing, links):
        return is_possible(late, [theirs, (40, List("d"), listing), (50, Stat("d/b"), (1, links))])

    assert may_show((("d/a", 2), ("d/b", 1)), links=2)
    assert not may_show((("d/a", 1), ("d/b", 1)), links=2)
    assert not may_show((("d/a", 2), ("d/b", 1)), links=1)


def test_merged_permissions_have_no_readers_that_the_late_change_excludes():
    def may_show(mode, **facts):
        others = [(12, SetAttributes("x", 0o664, 7), OK), (40, Show("x"), Shown(mode, 7))]
        return is_possible([SetAttributes("x", 0o740, None)], others, **facts)

    assert not may_show(0o640)
    assert may_show(0o640, reported=[("x", Outcome.RESTRICTED)])
    assert not may_show(0o644, reported=[("x", Outcome.RESTRICTED)])
