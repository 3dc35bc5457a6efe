"""Quotas of users and groups, and the budgets of sessions, in the state."""

import pytest
from tidefs.fs import acl
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import MIB
from tidefs.fs.messages import meta
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.modlog import BatchedChange, BeginLog, Reintegrate
from tidefs.fs.messages.quotas import ListQuotas, Owner, OwnerKind, ReserveBudgets, SetQuota, Used
from tidefs.fs.messages.volumes import CreateVolume, RemoveVolume, Settings, SetVolume
from tidefs.fs.replicated_limits import BUDGETS_MAX, LOG_INODES
from tidefs.metaserver.state import keys, quota_reads
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.entries import EndSession, ReleaseBudgets, ReserveHandles
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.operations import quotas as operations
from tidefs.metaserver.state.tables.quotas import ReservedError

from ..conftest import Cluster
from .quota_steps import GROUP, USER, chunked, in_session, reserve


def create(name, uid=1, gid=2, parent=ROOT):
    return meta.Create(parent, name, Kind.FILE, 0o644, uid, gid, 0, True, False)


def patch(inode, size):
    return meta.Commit(inode, 0, None, [meta.Patch(0, size)], [], 0, False), b"x" * size


def send(cluster, session, begun, batch, requests, first=0):
    """The positions of the changes that are refused."""
    changes = [
        BatchedChange(one.METHOD, list(to_wire(one)), 1, inode=begun.first + first + at)
        for at, one in enumerate(requests)
    ]
    reply = in_session(cluster, session, Reintegrate(begun.log, batch, changes))
    return [one.at for one in reply.refused]


@pytest.mark.parametrize("owner", [USER, GROUP], ids=["user", "group"])
def test_every_change_that_charges_an_owner_is_checked(cluster, owner):
    cluster.do(ReserveHandles(10))
    small, large = cluster.file(b"small"), cluster.file(b"large")
    cluster.do(chunked(cluster, large, MIB, 1))
    foreign = cluster.do(create(b"foreign", 7, 7)).attributes.inode
    source = cluster.do(meta.CreateUnnamed(ROOT, 0o600, 7, 7, 0, False)).attributes.inode
    cluster.do(chunked(cluster, source, MIB + 1, 2))
    cluster.do(SetQuota(*owner, MIB, 2))
    changes = [
        (create(b"new"),),
        (meta.MakeDirectory(ROOT, b"new", 0o755, 1, 2),),
        (meta.MakeSymlink(ROOT, b"new", b"target", 1, 2),),
        (meta.CreateUnnamed(ROOT, 0o600, 1, 2, 0, True),),
        (meta.Rename(ROOT, b"small", ROOT, b"new", meta.RenameFlags.WHITEOUT),),
        patch(small, 1),
        (chunked(cluster, small, 1, 3),),
        (meta.SetAttributes(large, size=MIB + 1),),
        (meta.Punch(large, MIB, MIB, MIB + 1),),
        (meta.Publish(small, 0, 1, None, 0), b"x"),
        (meta.Publish(large, source, MIB + 1, None, 0),),
        (meta.SetAttributes(foreign, uid=1, gid=2),),
    ]
    for change in changes:
        assert cluster.refused(*change) is Code.OVER_QUOTA, change
        assert f"{OwnerKind(owner.kind).name.lower()} {owner.id} in" in str(cluster.expected)
    with pytest.raises(TideError):
        cluster.state.check_space(large)
    session = cluster.session()
    begun = in_session(cluster, session, BeginLog(0))
    assert send(cluster, session, begun, 1, [create(b"a"), create(b"b", 7, 7)]) == [0]

    cluster.do(meta.Publish(large, source, MIB, None, 0))
    cluster.do(meta.SetAttributes(large, uid=1, gid=2, size=MIB - 1))
    cluster.do(*patch(small, 1))
    cluster.do(SetQuota(*owner, 0, 0))
    cluster.do(create(b"new"))
    assert not list(cluster.state.tables.kv.scan(keys.QUOTA))


def test_a_chown_charges_the_size_that_the_file_has_afterwards(cluster):
    file = cluster.do(create(b"file", 7, 2)).attributes.inode
    cluster.do(*patch(file, 100))
    cluster.do(SetQuota(*USER, 50, None))
    cluster.do(SetQuota(*GROUP, 1, 1))  # below its usage, which the changes do not raise
    assert cluster.refused(meta.SetAttributes(file, uid=1, size=51)) is Code.OVER_QUOTA
    cluster.do(meta.SetAttributes(file, uid=1, size=50))


def test_the_group_of_a_set_group_id_directory_is_charged(cluster):
    shared = cluster.directory(mode=0o777 | acl.SET_GROUP_ID)
    cluster.do(SetQuota(*GROUP, None, 1))
    assert cluster.refused(create(b"new", 7, 7, shared)) is Code.OVER_QUOTA


def test_budget_is_reserved_for_its_session(cluster):
    cluster.do(SetQuota(*USER, None, 40))
    session, quotas = cluster.session(), cluster.state.tables.quotas
    begun = in_session(cluster, session, BeginLog(0))
    assert reserve(cluster, session).inodes == 10
    for number in range(30):
        cluster.file(b"%d" % number)
    with pytest.raises(ReservedError):
        State(cluster.state.tables.kv).tables.quotas.check(ROOT, 1, 2, inodes=1)
    for change in (create(b"more"), SetQuota(*USER, 0, 1), SetVolume(ROOT, Settings(bytes_max=1))):
        assert cluster.refused(change) is Code.OVER_QUOTA
    assert reserve(cluster, session).inodes == 10
    assert send(cluster, session, begun, 1, [create(b"a%d" % at) for at in range(4)]) == []
    assert quotas.budgets.reserved(USER).inodes == 6
    assert send(cluster, session, begun, 2, [create(b"b%d" % at) for at in range(7)], 4) == [6]
    assert not list(check(cluster.state))
    cluster.do(EndSession(session, expired=True))
    assert not list(cluster.state.tables.kv.scan(keys.BUDGET))
    cluster.check_twin()


def test_change_refused_because_of_budgets_can_be_retried(cluster):
    cluster.do(SetQuota(*USER, MIB, None))
    holder, writer, file = cluster.session(), cluster.session(b"w" * 16), cluster.file()
    cluster.do(ReserveHandles(10))
    reserve(cluster, holder)
    commit = chunked(cluster, file, MIB, 1)
    assert isinstance(cluster.apply(commit, session=writer, sequence=1), ReservedError)
    cluster.do(ReleaseBudgets(holder))
    assert cluster.apply(commit, session=writer, sequence=1).attributes.size == MIB
    assert reserve(cluster, holder).stored_bytes == 0


def test_quota_records_are_deleted_with_their_volume(cluster):
    work = cluster.do(CreateVolume("work", ROOT, b"work", 0o755, 0, 0, Settings())).root
    owner = USER._replace(volume=work)
    cluster.do(SetQuota(*owner, MIB, 100))
    in_session(cluster, cluster.session(), ReserveBudgets([owner], False))
    cluster.do(RemoveVolume(work))
    assert not [key for key, _ in cluster.everything() if key[:1] in (keys.QUOTA, keys.BUDGET)]
    assert cluster.refused(SetQuota(*owner, MIB, 100)) is Code.NO_ENTRY


def test_bad_values_are_refused(monkeypatch, cluster):
    session = cluster.session()
    bad = [(-1, 0, 1), (99, 0, 1), (1, -1, 1), (1, 3, 1), (1, 2, 1), (1, 0, -1), (1, 0, 1 << 40)]
    for owner in bad:
        cluster.refused(SetQuota(*owner, 1, 1))
        reply = in_session(cluster, session, ReserveBudgets([Owner(*owner)], False))
        assert isinstance(reply, TideError)
    for amount in (-1, 1 << 63):
        assert cluster.refused(SetQuota(*USER, amount, None)) is Code.INVALID
    many = [USER._replace(id=id_) for id_ in range(BUDGETS_MAX + 1)]
    assert in_session(cluster, session, ReserveBudgets(many, False)).code is Code.TOO_LARGE
    for request in (ListQuotas(-1), ListQuotas(ROOT, (-1, 0))):
        with pytest.raises(TideError):
            quota_reads.list_quotas(cluster.state.tables, request)
    monkeypatch.setattr(operations, "QUOTAS_MAX", 1)
    cluster.do(SetQuota(*USER, 1, 1))
    cluster.do(SetQuota(*USER, 2, None))
    assert cluster.state.tables.quotas.limit(USER) == Used(2, 1)
    assert cluster.refused(SetQuota(*GROUP, 1, 1)) is Code.TOO_LARGE


def test_a_client_that_knows_no_scopes_is_limited_under_any_quota(cluster):
    work = cluster.do(CreateVolume("work", ROOT, b"work", 0o755, 0, 0, Settings())).root
    assert [cluster.state.is_limited(one) for one in (ROOT, work)] == [False, True]
    cluster.do(SetQuota(*USER, 1, 1))
    assert cluster.state.is_limited(ROOT)
    assert not any(cluster.state.is_limited(one, scoped=True) for one in (ROOT, work))


def test_the_list_has_pages_and_the_status_names_full_owners(cluster, monkeypatch):
    monkeypatch.setattr(quota_reads, "LISTED_AT_ONCE", 2)
    cluster.file()
    cluster.do(SetQuota(*USER, None, 1))
    cluster.do(SetQuota(ROOT, OwnerKind.USER, 5, MIB, None))
    tables, found, more = cluster.state.tables, [], True
    while more:
        page = quota_reads.list_quotas(tables, ListQuotas(ROOT, found[-1] if found else None))
        found, more = found + [(one.kind, one.id) for one in page.quotas], page.more
    assert found == [(0, 1), (0, 5), (0, 10), (1, 2), (1, 20)]
    (note,) = quota_reads.owner_notes(tables, 0.95)
    assert "user 1 in volume root is nearly used, 1 of 1 files" in note


def test_inode_range_of_a_log_depends_on_the_usage_of_its_predecessor(cluster):
    session, counts = cluster.session(), []
    begun = in_session(cluster, session, BeginLog(0))
    for number in range(6):
        counts.append(begun.count)
        assert send(cluster, session, begun, 1, [create(b"%d" % number)], begun.count - 1) == []
        begun = in_session(cluster, session, BeginLog(begun.log))
        assert not list(check(cluster.state))
    assert counts == [1_024, 8_192, 65_536, 524_288, LOG_INODES, LOG_INODES]
    assert in_session(cluster, session, BeginLog(begun.log)).count == 1_024
    assert in_session(cluster, session, BeginLog(begun.log)).count == LOG_INODES, "it is forgotten"


DEFAULT = Owner(ROOT, OwnerKind.DEFAULT, 0)


def test_the_default_limits_each_user_but_root_where_the_user_has_no_limit(cluster):
    cluster.do(SetQuota(*DEFAULT, 10, 1))
    cluster.do(SetQuota(ROOT, OwnerKind.USER, 8, None, 2))
    made = {uid: cluster.do(create(b"%d" % uid, uid)).attributes.inode for uid in (0, 7, 8)}
    assert cluster.refused(create(b"second", 7)) is Code.OVER_QUOTA
    cluster.do(create(b"second", 8))
    cluster.do(create(b"third", 0))
    cluster.do(*patch(made[0], 11))
    assert cluster.refused(*patch(made[8], 11)) is Code.OVER_QUOTA
    notes = [*quota_reads.owner_notes(cluster.state.tables, 1)]
    assert [note.split()[4] for note in notes][:2] == ["8", "7"]
    assert cluster.do(SetQuota(ROOT, OwnerKind.USER, 7, None, 0)).bytes_max == 0, "none is copied"
    cluster.do(SetQuota(*DEFAULT, 0, 0))
    cluster.do(create(b"free", 7))
    assert cluster.refused(SetQuota(ROOT, OwnerKind.DEFAULT, 7, 1, 1)) is Code.INVALID


def test_budgets_are_parts_of_the_default(cluster):
    session = cluster.session()
    cluster.do(SetQuota(*USER, 1000 * MIB, 10_000))
    wanted = reserve(cluster, session)
    with pytest.raises(ReservedError):
        cluster.state.tables.quotas.check_unreserved(ROOT)
    cluster.do(ReleaseBudgets(session))
    cluster.do(SetQuota(*USER, 0, 0))
    cluster.do(SetQuota(*DEFAULT, 1000 * MIB, 10_000))
    assert OwnerKind.USER in cluster.state.tables.quotas.kinds_in(ROOT)
    assert reserve(cluster, session) == wanted
    assert in_session(cluster, session, ReserveBudgets([DEFAULT], False)).code is Code.INVALID


def test_cluster_version_6_has_no_default():
    old = Cluster(6)
    assert old.refused(SetQuota(*DEFAULT, 1, 1)) is Code.INVALID
    old.do(SetQuota(*USER, 1, 1))
