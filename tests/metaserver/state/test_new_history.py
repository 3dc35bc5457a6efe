"""A new history reuses no number of the lost one, and leaves the files as they are."""

import pytest
from tidefs.fs.errors import TideError
from tidefs.fs.ids import version_of
from tidefs.fs.messages import meta
from tidefs.fs.messages.access import Access, AddAccess
from tidefs.fs.messages.modlog import BeginLog
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.entries import Reap, SecureCluster
from tidefs.metaserver.state.new_history import ORIGIN_S, apply_unlogged, clock_lag_s
from tidefs.metaserver.state.records import CLUSTER_VERSION

from .new_history import NOW_S, founded


def numbers(state):
    totals, root = state.totals, state.tables.inodes.require(1)
    return (
        totals.applied_term,
        totals.applied_index,
        totals.next_handle,
        totals.next_inode,
        totals.trash_directory,
        root.change,
        root.data_version,
    )


def test_versions_jump_and_equal_versions_stay_equal(cluster):
    cluster.do(SetTrash(0, 3_600))
    kept, deleted = cluster.file(b"kept"), cluster.file(b"deleted")
    snapshot = cluster.do(CreateSnapshot(1, b"before"))
    cluster.do(meta.Link(kept, 1, b"second"))
    cluster.do(meta.Unlink(1, b"deleted"))
    cluster.do(Reap([deleted]))
    cluster.apply(BeginLog(0), session=cluster.session(), sequence=1)
    state = founded(cluster.state)
    tables, tree = state.tables, state.tables.trash.tree
    assert check(state) == []
    assert list(state.sessions()) == []
    assert len(list(tables.write_back_logs.all())) == 1
    assert 1 << 32 < tables.inodes.require(kept).data_version < 1 << 48
    past = state.at(tables.history.list.numbered(snapshot.number)).tables
    assert past.inodes.require(kept).data_version == tables.inodes.require(kept).data_version
    assert tree.has_name(deleted)
    assert (tables.servers.group().voters, tables.servers.group().removed) == ([1], [2])
    assert tables.recoveries.holds(state.totals.next_handle - 1)
    assert not tables.recoveries.holds(state.totals.next_handle)


def test_a_snapshot_with_the_number_of_a_lost_one_has_other_versions(cluster):
    file = cluster.file(b"file")
    state = founded(cluster.state)

    def versions(state, number):
        past = state.at(state.tables.history.list.numbered(number)).tables
        inodes = [past.inodes.require(one) for one in (1, file)]
        return [version for one in inodes for version in (one.change, one.data_version)]

    number = cluster.do(CreateSnapshot(1, b"lost")).number
    state.totals.snapshot = number - 1
    apply_unlogged(state, CreateSnapshot(1, b"new"))
    assert min(versions(state, number)) > max(versions(cluster.state, number))


def test_a_second_recovery_has_not_lost_the_grants_that_the_first_has_lost(cluster):
    first = founded(cluster.state)
    term = first.tables.recoveries.last.term
    last_version = founded(first, NOW_S + 5).tables.recoveries.last.last_version
    assert version_of(term - 1, 9) <= last_version < version_of(term, 0)


def test_later_restoration_of_a_backup_has_higher_numbers(cluster):
    for state in (cluster.state, founded(cluster.state, NOW_S - 5)):
        first, second = founded(state), founded(state, NOW_S + 1)
        for before, one, two in zip(*map(numbers, (state, first, second)), strict=True):
            assert before < one < two


def test_tokens_and_invitations_are_void_but_not_revoked(cluster):
    cluster.do(SecureCluster(b"certificate", b"key"))
    cluster.do(AddAccess(enrolled := Access(1, "enrolled")))
    cluster.do(AddAccess(Access(2, "unused", token=b"one")))
    cluster.do(AddAccess(Access(3, "invitation", token=b"two", is_invitation=True)))
    state = founded(cluster.state)
    assert (state.accesses(), state.tables.accesses.revoked()) == ([enrolled], ())


def test_three_restorations_within_seconds_are_in_order(cluster):
    """The second knows the term of the first. The third is on a machine that knows none."""
    elected = founded(cluster.state).totals.applied_term + 1
    now_s = NOW_S + clock_lag_s(elected, NOW_S * 10**9)
    second, third = founded(cluster.state, now_s, elected), founded(cluster.state, now_s + 1)
    assert elected < second.totals.applied_term < third.totals.applied_term
    assert clock_lag_s(elected, (NOW_S - 3_600) * 10**9) == clock_lag_s(5, NOW_S * 10**9) == 0


@pytest.mark.parametrize("now_s", [0, NOW_S])
def test_a_known_term_orders_all_numbers_whatever_the_clock(cluster, now_s):
    first = founded(cluster.state, now_s)
    second = founded(cluster.state, now_s, first.totals.applied_term)
    assert all(one < two for one, two in zip(numbers(first), numbers(second), strict=True))


def test_a_clock_that_is_behind_lowers_nothing(cluster):
    first = founded(cluster.state)
    second = founded(first, now_s=0, known_term=first.totals.applied_term + 10**6)
    assert all(one < two for one, two in zip(numbers(first), numbers(second), strict=True))
    assert second.totals.applied_term > first.totals.applied_term + 10**6
    with pytest.raises(TideError, match="decades ahead"):
        founded(first, now_s=ORIGIN_S + (1 << 31))


def test_a_state_of_an_earlier_cluster_version_is_upgraded_first(new_cluster):
    cluster = new_cluster(2)
    cluster.file(parent=cluster.directory())
    state = founded(cluster.state)
    assert (state.totals.version, check(state)) == (CLUSTER_VERSION, [])
