"""A batch with guards applies all of its changes or none, once."""

import pytest
from msgspec.structs import replace
from tidefs.fs.errors import Code
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import meta
from tidefs.fs.messages.modlog import BatchedClose, BeginLog, Guard, Reintegrate
from tidefs.fs.messages.quotas import SetQuota
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.fs.messages.volumes import Settings, SetVolume
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.entries import EndSession, KeepFeed, ReserveHandles
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.tables.quotas import ReservedError

from .logged_changes import create, made
from .quota_steps import USER, chunked, in_session, reserve

FEATURES = {
    "plain": [SetTrash(ROOT, 0)],
    "quotas": [SetVolume(ROOT, Settings(bytes_max=1 << 30)), SetQuota(*USER, 1 << 30, 100)],
    "feed": [KeepFeed(ROOT, 1_000)],
    "trash": [SetTrash(ROOT, 3_600)],
    "snapshot": [CreateSnapshot(ROOT, b"before")],
}
FEATURES["all"] = [one for requests in FEATURES.values() for one in requests]


def files(cluster):
    return [pair for pair in cluster.everything() if not pair[0].startswith(keys.MODLOG)]


def refusal(cluster, batch, payload=b""):
    """Apply a transaction that must change nothing but its log."""
    before = files(cluster)
    reply = cluster.do(batch, payload)
    assert (files(cluster), cluster.effects, reply.versions) == (before, [], [])
    (refused,) = reply.refused
    return refused.at, refused.code


def guard_of(cluster, inode, *entries):
    now = cluster.state.attributes(inode)
    return Guard(
        inode, now.change - now.data_version, 0 if entries else now.data_version, [*entries]
    )


def varied_batch(cluster, feature):
    cluster.do(ReserveHandles(10))
    directory, large, old = cluster.directory(), cluster.file(b"large"), cluster.file(b"old")
    cluster.file(b"inner", directory)
    staged = cluster.do(meta.CreateUnnamed(ROOT, 0o600, 1, 2, 0, False)).attributes.inode
    for handle, inode in enumerate((large, old, staged), 1):
        cluster.do(chunked(cluster, inode, 100_000, handle))
    for request in FEATURES[feature]:
        cluster.do(request)
    log = cluster.do(BeginLog(0))
    changes = [
        made(create(b"new"), inode=log.first),
        made(meta.Publish(log.first, 0, 2, None, 0), payload_bytes=2),
        made(meta.Publish(large, staged, 100_000, None, 0)),
        made(meta.Rename(ROOT, b"new", ROOT, b"old", 0)),
        made(meta.SetAttributes(large, uid=7)),
        made(meta.Unlink(directory, b"inner")),
        made(meta.RemoveDirectory(ROOT, b"dir")),
    ]
    return Reintegrate(log.log, 1, changes, closes=[BatchedClose(2, log.first)], guards=[])


@pytest.mark.parametrize("feature", FEATURES)
def test_a_refusal_at_any_position_leaves_no_trace(cluster, new_cluster, feature):
    twin = new_cluster()
    batch, _ = varied_batch(cluster, feature), varied_batch(twin, feature)
    bad = made(meta.Unlink(ROOT, b"missing"))
    label = made(meta.SetXattr(ROOT, b"user.a", b"1", 0))
    for at in range(len(batch.changes) + 1):
        changes = [label, *batch.changes[:at], bad, *batch.changes[at:], bad]
        assert refusal(cluster, replace(batch, changes=changes), b"hi") == (1 + at, Code.NO_ENTRY)
        twin.do(Reintegrate(batch.log, batch.batch, []))
        batch = replace(batch, batch=batch.batch + 1)
    reply = cluster.do(batch, b"hi")
    assert reply.refused == []
    assert reply == twin.do(replace(batch, guards=None), b"hi")
    assert (cluster.state.digest(), cluster.effects) == (twin.state.digest(), twin.effects)


@pytest.mark.parametrize(
    ("quota", "at"),
    [
        (SetVolume(ROOT, Settings(inodes_max=2)), 2),
        (SetVolume(ROOT, Settings(bytes_max=3)), 3),
        (SetQuota(*USER, None, 1), 2),
        (SetQuota(*USER, 3, None), 3),
    ],
)
def test_a_quota_counts_the_earlier_changes(cluster, quota, at):
    cluster.do(quota)
    log, changes = cluster.do(BeginLog(0)), []
    for inode in (log.first, log.first + 1):
        changes.append(made(create(b"%d" % inode), inode=inode))
        changes.append(made(meta.Publish(inode, 0, 2, None, 0), payload_bytes=2))
    batch = Reintegrate(log.log, 1, changes, guards=[])
    assert refusal(cluster, batch, b"aabb") == (at, Code.OVER_QUOTA)


def test_quota_that_another_session_has_reserved_does_not_consume_the_batch(cluster):
    cluster.do(SetQuota(*USER, None, 200))
    other, own = cluster.session(b"a" * 16), cluster.session(b"b" * 16)
    assert reserve(cluster, other).inodes
    log = in_session(cluster, own, BeginLog(0))
    changes = [made(create(b"%d" % at), inode=log.first + at) for at in range(200)]
    batch, before = Reintegrate(log.log, 1, changes, guards=[]), cluster.everything()
    assert isinstance(in_session(cluster, own, batch), ReservedError)
    assert cluster.everything() == before
    cluster.do(EndSession(other, expired=False))
    assert in_session(cluster, own, batch).refused == []


@pytest.mark.parametrize(
    "change",
    [
        lambda file: meta.Publish(file, 0, 1, None, 0),
        lambda file: meta.SetAttributes(file, mode=0o600),
        lambda file: meta.SetXattr(file, b"user.a", b"1", 0),
        lambda file: meta.SetAttributes(ROOT, mode=0o700),
        lambda file: meta.Unlink(ROOT, b"file"),
        lambda file: meta.Rename(ROOT, b"file", ROOT, b"moved", 0),
        lambda file: create(b"free"),
    ],
    ids=["write", "chmod", "setxattr", "chmod of the parent", "unlink", "rename", "create"],
)
def test_a_guard_notices_a_change(cluster, change):
    file, log = cluster.file(), cluster.do(BeginLog(0))
    guards = [guard_of(cluster, file), guard_of(cluster, ROOT, (b"file", file), (b"free", 0))]
    cluster.directory(b"unrelated")
    assert cluster.do(Reintegrate(log.log, 1, [], guards=guards)).refused == []
    cluster.do(change(file))
    batch = Reintegrate(log.log, 2, [made(create(b"new"), inode=log.first)], guards=guards)
    assert refusal(cluster, batch) == (1, Code.STALE_VERSION)


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_repeated_transaction_has_its_first_outcome(cluster, is_refused):
    log, guards = cluster.do(BeginLog(0)), [guard_of(cluster, ROOT, (b"file", 0))]
    if is_refused:
        cluster.file()
    batch = Reintegrate(log.log, 1, [made(create(b"file"), inode=log.first)], guards=guards)
    first = cluster.do(batch)
    cluster.do(meta.Unlink(ROOT, b"file"))
    session, before = cluster.session(), files(cluster)
    again = in_session(cluster, session, batch)
    assert (again.versions, len(again.refused)) == (first.versions, is_refused)
    assert files(cluster) == before


@pytest.mark.parametrize("expired", [False, True])
def test_a_durable_log_outlives_its_session_by_a_year(cluster, expired):
    session = cluster.session()
    log = in_session(cluster, session, BeginLog(0, is_durable=True))
    batch = Reintegrate(log.log, 1, [made(create(b"f"), inode=log.first)], guards=[])
    reply = in_session(cluster, session, batch)
    cluster.do(EndSession(session, expired=expired))
    cluster.state = State(cluster.state.tables.kv)
    cluster.pass_days(365)
    cluster.do(EndSession(cluster.session(), expired=True))
    assert cluster.do(batch) == reply
    cluster.pass_days(2)
    cluster.do(EndSession(cluster.session(), expired=True))
    assert cluster.refused(batch) is Code.INVALID


def test_a_durable_log_is_replaced_by_its_successor_in_a_later_session(cluster):
    session = cluster.session()
    log = in_session(cluster, session, BeginLog(0, is_durable=True)).log
    cluster.do(EndSession(session, expired=False))
    in_session(cluster, cluster.session(), BeginLog(log, is_durable=True))
    assert cluster.refused(Reintegrate(log, 1, [])) is Code.INVALID
