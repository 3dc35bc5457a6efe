"""Changes from write-back logs are applied once, in order, with their timestamps."""

import pytest
from tidefs.fs.codec import pack
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import OVERWRITTEN_MAX, REINTEGRATED_AT_ONCE_MAX
from tidefs.fs.messages.meta import (
    Commit,
    MakeDirectory,
    Patch,
    Punch,
    Rename,
    SetAttributes,
    Unlink,
)
from tidefs.fs.messages.modlog import BatchedChange, BeginLog, Refused, Reintegrate, Reintegrated
from tidefs.metaserver.state.entries import EndSession
from tidefs.metaserver.state.machine import State

from .logged_changes import THEN, create, made


@pytest.fixture
def log(cluster):
    return cluster.do(BeginLog(0))


def test_changes_are_applied_in_order_with_their_timestamps(cluster, log):
    directory, file = log.first, log.first + 1
    batch = Reintegrate(
        log.log,
        1,
        [
            made(MakeDirectory(1, b"d", 0o755, 1, 2), inode=directory),
            made(create(b"f", directory), inode=file),
            made(Commit(file, 2, None, [Patch(0, 2)], [], 0, False), payload_bytes=2),
            made(SetAttributes(file, mode=0o600)),
            made(Rename(directory, b"f", 1, b"g", 0), inode=file),
        ],
    )
    reply = cluster.do(batch, b"hi")
    assert reply.refused == []
    found = cluster.state.lookup(1, b"g").attributes
    assert (found.inode, found.mode, found.size, found.ctime_ns) == (file, 0o600, 2, THEN)
    assert cluster.state.content(file)[1] == b"hi"
    assert {(file, found.change, found.data_version)} < set(reply.versions)
    assert len(reply.versions) == 3


def test_the_last_batch_can_be_repeated_in_any_session(cluster, log):
    batch = Reintegrate(log.log, 1, [made(create(b"f"), inode=log.first), made(Unlink(1, b"no"))])
    sessions = cluster.session(b"a" * 16), cluster.session(b"b" * 16)
    first, second = (cluster.apply(batch, session=one, sequence=1) for one in sessions)
    assert second == Reintegrated([Refused(1, Code.NO_ENTRY, "")], first.versions)
    assert [(one.at, one.code) for one in first.refused] == [(1, Code.NO_ENTRY)]
    cluster.do(Unlink(1, b"f"))
    assert cluster.do(batch) == second
    with pytest.raises(TideError):
        cluster.state.lookup(1, b"f")


def test_batches_follow_each_other(cluster, log):
    assert cluster.refused(Reintegrate(log.log, 2, [])) is Code.INVALID
    cluster.do(Reintegrate(log.log, 1, []))
    cluster.do(Reintegrate(log.log, 2, []))
    assert cluster.refused(Reintegrate(log.log, 1, [])) is Code.INVALID


def test_inode_number_is_used_once_and_only_by_its_log(cluster, log):
    numbers = [log.first + 5, log.first + 5, log.first, log.first - 1, log.first + log.count]
    steps = [made(create(b"%d" % at), inode=inode) for at, inode in enumerate(numbers)]
    reply = cluster.do(Reintegrate(log.log, 1, steps))
    refused = [(one.at, one.code) for one in reply.refused]
    assert refused == [(at, Code.INVALID) for at in range(1, 5)]


def test_offline_changes_do_not_overwrite_remote_changes(cluster, log):
    mine, others = cluster.file(b"mine"), cluster.file(b"others")
    change = cluster.state.attributes(others).change
    steps = [
        made(Unlink(1, b"mine"), inode=others),
        made(Rename(1, b"mine", 1, b"new", 0), inode=others),
        made(SetAttributes(others, mode=0o600), base=change + 1),
        made(SetAttributes(others, mode=0o640), base=change),
        made(Unlink(1, b"mine"), inode=mine),
    ]
    reply = cluster.do(Reintegrate(log.log, 1, steps))
    assert [(one.at, one.code) for one in reply.refused] == [
        (at, Code.STALE_VERSION) for at in range(3)
    ]
    assert cluster.state.attributes(others).mode == 0o640


@pytest.mark.parametrize(
    ("change", "payload", "code"),
    [
        (made(Punch(1, 0, 1, 1)), b"", Code.MALFORMED),
        (BatchedChange(create(b"f").METHOD, [], 0), b"", Code.MALFORMED),
        (made(create(b"f")), b"x", Code.MALFORMED),
    ],
)
def test_malformed_batch_is_refused_as_a_whole(cluster, log, change, payload, code):
    assert cluster.refused(Reintegrate(log.log, 1, [change]), payload) is code


def test_a_change_in_a_batch_is_converted_once():
    step = made(create(b"f"))
    sent = pack(step)
    assert step.request == create(b"f")
    assert step.request is step.request
    assert pack(step) == sent


def test_batch_size_is_limited(cluster, log):
    steps = [made(Unlink(1, b"x"))] * (REINTEGRATED_AT_ONCE_MAX + 1)
    assert cluster.refused(Reintegrate(log.log, 1, steps)) is Code.TOO_LARGE


def test_log_ends_when_its_session_closes_normally(cluster):
    first, second = (cluster.session(name * 16) for name in (b"a", b"b"))
    logs = [cluster.apply(BeginLog(0), session=one, sequence=1).log for one in (first, second)]
    cluster.do(EndSession(first, expired=False))
    assert [log.number for log in cluster.state.tables.write_back_logs.all()] == logs[1:]


def test_a_log_stays_as_long_as_its_session_lives_and_a_day_more(cluster):
    living, other, last = (cluster.session(name * 16) for name in (b"a", b"b", b"c"))
    number = cluster.apply(BeginLog(0), session=living, sequence=1).log
    cluster.pass_days(2)
    cluster.do(EndSession(other, expired=True))
    assert [log.number for log in cluster.state.tables.write_back_logs.all()] == [number]
    cluster.do(EndSession(living, expired=True))
    assert [log.number for log in cluster.state.tables.write_back_logs.all()] == [number]
    cluster.pass_days(2)
    cluster.do(EndSession(last, expired=True))
    assert list(cluster.state.tables.write_back_logs.all()) == []


def test_preallocated_inode_numbers_are_tracked(cluster):
    """This also holds for a state that is opened after the logs were started."""
    session = cluster.session()
    begun = [cluster.apply(BeginLog(0), session=session, sequence=n) for n in (1, 2, 3)]
    cluster.do(Reintegrate(begun[1].log, 1, [made(create(b"f"), inode=begun[1].first + 5)]))
    cluster.apply(BeginLog(begun[0].log), session=session, sequence=4)
    for state in (cluster.state, State(cluster.state.tables.kv)):
        assert not state.is_preallocated(begun[0].first)
        assert not state.is_preallocated(begun[1].first + 4)
        assert not state.is_preallocated(begun[1].first + 5)
        assert state.is_preallocated(begun[1].first + 6)
        assert state.is_preallocated(begun[2].first)
        assert state.is_preallocated(begun[2].first + 2 * begun[2].count - 1)
        assert not state.is_preallocated(begun[2].first + 2 * begun[2].count)
        assert state.sessions_with_logs() == {session}


def test_next_log_replaces_an_exhausted_log(cluster, log):
    following = cluster.do(BeginLog(log.log))
    assert following.first == log.first + log.count
    assert [one.number for one in cluster.state.tables.write_back_logs.all()] == [following.log]


def test_each_batch_replaces_the_list_of_overwritten_files(cluster):
    one, other = cluster.session(b"a" * 16), cluster.session(b"b" * 16)
    number = cluster.apply(BeginLog(0), session=one, sequence=1).log
    cluster.do(Reintegrate(number, 1, [], [7, 9]))
    assert cluster.state.overwritten_in(one) == [7, 9]
    assert cluster.state.overwritten_in(other) == []
    following = cluster.apply(BeginLog(number), session=one, sequence=2).log
    assert cluster.state.overwritten_in(one) == [7, 9], "it goes on with the next log"
    cluster.do(Reintegrate(following, 1, [], [9]))
    assert cluster.state.overwritten_in(one) == [9]
    cluster.apply(BeginLog(following), session=other, sequence=1)
    assert cluster.state.overwritten_in(other) == [], "that was another session"


def test_list_of_overwritten_files_is_limited(cluster, log):
    files = list(range(2, 3 + OVERWRITTEN_MAX))
    assert cluster.refused(Reintegrate(log.log, 1, [], files)) is Code.TOO_LARGE
