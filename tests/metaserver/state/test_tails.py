"""Open tails in the state: who gets one, and what its closing does to the file."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import CHUNK_BYTES, MIB
from tidefs.fs.messages.meta import NewChunk, Unlink
from tidefs.fs.messages.quotas import SetQuota
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.fs.messages.tails import CloseTail, GetKeptTail, KeptTail, OpenTail
from tidefs.fs.replicated_limits import OPEN_TAILS_PER_SESSION_MAX, TAIL_MAX_BYTES
from tidefs.metaserver.state import new_history
from tidefs.metaserver.state.check.invariants import check
from tidefs.metaserver.state.entries import (
    AddWriter,
    CutTail,
    DoubtChunks,
    DropWriter,
    EndSession,
    GrantChunk,
    KeepTail,
    Reap,
    ReserveHandles,
)
from tidefs.metaserver.state.operations import tails as operations
from tidefs.metaserver.state.read_requests import READS
from tidefs.metaserver.state.tables import tails as table
from tidefs.metaserver.state.tables.chunks import NO_CUT
from tidefs.tests.metaserver.state.commits import chunks, truncate, version_of
from tidefs.tests.metaserver.state.new_history import founded
from tidefs.tests.metaserver.state.quota_steps import GROUP, USER, in_session
from tidefs.tests.metaserver.state.watching import Watch, volume

SIZE, VERSION, MTIME_NS = 100_000, 5, 77
HOSTILE = [-1, 0, 1 << 63, (1 << 64) - 1]


class Log:
    """A file whose last chunk a session has written."""

    def __init__(self, cluster, name=b"log", *, session=None, size=SIZE, parent=ROOT):
        self.cluster, self.session = cluster, session or cluster.session()
        self.inode, self.handle = cluster.file(name, parent), cluster.do(ReserveHandles(1)).first
        self.chunk = NewChunk(size // CHUNK_BYTES, self.handle, VERSION)
        assert self.commit(size).attributes.size == size

    @property
    def attributes(self):
        return self.cluster.state.attributes(self.inode)

    @property
    def tail(self):
        return self.cluster.state.tables.tails.open.get(self.inode)

    def send(self, request):
        return in_session(self.cluster, self.session, request)

    def commit(self, size):
        written = self.chunk.index, self.handle, VERSION
        base = version_of(self.cluster, self.inode)
        return self.send(chunks(self.inode, written, size=size, base=base))

    def open(self):
        return self.send(OpenTail(self.inode, self.chunk, []))

    def refusal(self):
        """The text of the refusal of ``OpenTail``, which must change nothing."""
        before = self.cluster.everything()
        error = self.open()
        assert isinstance(error, TideError)
        assert (error.code, self.cluster.everything()) == (Code.WOULD_BLOCK, before)
        return error.detail

    def keep(self, size):
        return self.cluster.do(KeepTail(self.inode, self.tail.token, size, MTIME_NS))

    def kept(self, token):
        return READS[GetKeptTail](self.cluster.state, GetKeptTail(self.inode, token)).message


@pytest.fixture
def log(cluster):
    return Log(cluster)


@pytest.fixture
def opened(log):
    assert log.open().token
    return log


# --- opening


def test_opening_changes_nothing_of_the_file(log):
    before, reply = log.attributes, log.open()
    assert (reply.token, reply.data_version) == (log.cluster.index, before.data_version)
    assert log.tail == (log.inode, log.session, reply.token, log.handle, reply.size_max)
    assert log.attributes == before


@pytest.mark.parametrize(
    ("size", "size_max"),
    [
        (SIZE, SIZE + TAIL_MAX_BYTES),
        (CHUNK_BYTES - 1, CHUNK_BYTES),
        (2 * CHUNK_BYTES - MIB, 2 * CHUNK_BYTES),
    ],
)
def test_a_tail_has_a_largest_size_within_its_chunk(cluster, size, size_max):
    log = Log(cluster, size=size)
    assert log.open().size_max == size_max
    assert log.keep(1 << 62).size == log.attributes.size == size_max


OBSTACLES = {
    "a newer grant": (lambda log: GrantChunk(log.handle, VERSION + 1, NO_CUT), "grant has ended"),
    "a doubt": (lambda log: DoubtChunks([log.handle]), "grant has ended"),
    "a pending cut": (lambda log: CutTail(log.handle), "end is not in that chunk"),
    "a second writer": (lambda log: AddWriter(99, [log.handle]), "another writer"),
    "a returned grant": (lambda log: DropWriter(log.session, [log.handle], False), "writer"),
    "a user's quota": (lambda _: SetQuota(*USER, SIZE + TAIL_MAX_BYTES - 1, 0), "quota"),
    "a group's quota": (lambda _: SetQuota(*GROUP, SIZE + TAIL_MAX_BYTES - 1, 0), "quota"),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_an_obstacle_refuses_the_tail(log, obstacle):
    request, reason = OBSTACLES[obstacle]
    log.cluster.do(request(log))
    assert reason in log.refusal()


def test_a_quota_that_fits_the_whole_tail_is_no_obstacle(log):
    log.cluster.do(SetQuota(*USER, SIZE + TAIL_MAX_BYTES, 0))
    assert log.open().token


def test_only_the_last_chunk_of_the_file_gets_a_tail(log):
    own, log.chunk = log.chunk, Log(log.cluster, b"other").chunk
    assert "end is not in that chunk" in log.refusal()
    log.chunk = own
    log.commit(CHUNK_BYTES)
    assert "end is not in that chunk" in log.refusal()


def test_a_recovered_size_ends_the_grant(opened):
    opened.keep(SIZE + 1)
    assert "grant has ended" in opened.refusal()
    assert opened.commit(SIZE + 2).code is Code.LAYOUT_CHANGED


def test_only_its_session_replaces_a_tail(opened):
    first = opened.tail.token
    assert opened.open().token == opened.tail.token > first
    assert opened.cluster.do(KeepTail(opened.inode, first, SIZE + 1)) == KeptTail()
    assert (opened.attributes.size, opened.tail is not None) == (SIZE, True)
    opened.cluster.do(DropWriter(opened.session, [opened.handle], False))
    opened.session = opened.cluster.session(b"o" * 16)
    opened.cluster.do(AddWriter(opened.session, [opened.handle]))
    assert "another session" in opened.refusal()


def test_a_session_has_a_limit(cluster, opened):
    for number in range(OPEN_TAILS_PER_SESSION_MAX - 1):
        assert Log(cluster, b"%d" % number, session=opened.session).open().token
    last = Log(cluster, b"last", session=opened.session)
    assert "too many" in last.refusal()
    assert opened.open().token, "a replacement needs no room"
    assert Log(cluster, b"other", session=cluster.session(b"o" * 16)).open().token
    opened.keep(0)
    assert last.open().token


def test_the_cluster_has_a_limit(monkeypatch, cluster):
    monkeypatch.setattr(operations, "OPEN_TAILS_MAX", 2)
    logs = [Log(cluster, name, session=cluster.session(name * 16)) for name in (b"a", b"b", b"c")]
    assert logs[0].open().token < logs[1].open().token
    assert "too many" in logs[2].refusal()


# --- while it is open


def test_no_grant_cuts_an_open_tail(cluster, opened):
    cluster.do(CutTail(opened.handle))
    assert cluster.state.chunk(opened.handle).cut == NO_CUT
    opened.keep(SIZE + 1)
    cluster.do(CutTail(opened.handle))
    assert cluster.state.chunk(opened.handle).cut == SIZE + 1


@pytest.mark.parametrize("size", [0, SIZE - 1])
def test_a_truncation_ends_the_tail(cluster, opened, size):
    token = opened.tail.token
    truncate(cluster, opened.inode, size)
    assert opened.tail is None
    assert cluster.do(KeepTail(opened.inode, token, SIZE + 1)) == KeptTail()
    assert opened.attributes.size == size


def test_an_extension_makes_the_synced_ends_obsolete(cluster, opened):
    truncate(cluster, opened.inode, SIZE + 1)
    assert opened.keep(SIZE + 2) == KeptTail()
    assert (opened.tail, opened.attributes.size) == (None, SIZE + 1)


@pytest.mark.parametrize("expired", [False, True])
def test_a_tail_outlives_commits_and_its_session(cluster, opened, expired):
    tail = opened.tail
    opened.commit(SIZE + 1)
    cluster.do(EndSession(opened.session, expired))
    assert opened.tail == tail
    assert opened.keep(SIZE + 2).size == SIZE + 2


def test_a_new_history_retains_the_tail_for_its_recovery(cluster, opened):
    tail, state = opened.tail, founded(cluster.state)
    assert (state.tables.tails.open, list(state.sessions())) == ({opened.inode: tail}, [])
    assert state.totals.applied_index > tail.token, "a later tail has a greater token"
    new_history.apply_unlogged(state, KeepTail(opened.inode, tail.token, SIZE + 1))
    assert (state.attributes(opened.inode).size, check(state)) == (SIZE + 1, [])


# --- closing


@pytest.mark.parametrize("closer", ["writer", "leader"])
def test_closing_logs_the_size_and_the_mtime(cluster, opened, closer):
    before, token, watch = opened.attributes, opened.tail.token, Watch(cluster)
    fields = opened.inode, token, SIZE + 1, MTIME_NS
    kept = opened.send(CloseTail(*fields)) if closer == "writer" else cluster.do(KeepTail(*fields))
    after = opened.attributes
    assert kept == opened.kept(token) == KeptTail(SIZE + 1, before.data_version + 1)
    assert (after.size, after.stored_bytes, after.mtime_ns) == (SIZE + 1, SIZE + 1, MTIME_NS)
    assert after.content_version == after.data_version == kept.data_version
    assert (after.change, opened.tail) == (before.change + 1, None)
    assert watch.lines() == ["modify log"]


@pytest.mark.parametrize("size", [-1, 0, SIZE - 1, SIZE])
def test_closing_never_shrinks_a_file(cluster, opened, size):
    before, token, watch = opened.attributes, opened.tail.token, Watch(cluster)
    assert opened.keep(size) == opened.kept(token) == KeptTail()
    assert (opened.attributes, opened.tail, watch.lines()) == (before, None, [])


def test_no_other_session_closes_a_tail(cluster, opened):
    request = CloseTail(opened.inode, opened.tail.token, SIZE + 1, 0)
    other = cluster.session(b"o" * 16)
    before = cluster.everything()
    assert in_session(cluster, other, request) == KeptTail()
    assert cluster.everything() == before


def test_no_client_sends_the_entry_of_the_leader(opened):
    request = KeepTail(opened.inode, opened.tail.token, SIZE + 1)
    assert opened.send(request).code is Code.UNKNOWN_METHOD


def test_no_quota_refuses_a_recovered_size(cluster, opened):
    cluster.do(SetQuota(*USER, SIZE, 0))
    assert opened.commit(SIZE + 1).code is Code.OVER_QUOTA
    assert opened.keep(SIZE + MIB).size == SIZE + MIB
    assert cluster.state.tables.quotas.used(USER).stored_bytes == SIZE + MIB


@pytest.mark.parametrize("place", ["orphan", "trash", "deleted"])
def test_the_tail_of_a_removed_file_is_closed(cluster, opened, place):
    if place == "trash":
        cluster.do(SetTrash(0, 3_600))
    watch = Watch(cluster)
    cluster.do(Unlink(ROOT, b"log"))
    if place != "orphan":
        cluster.do(Reap([opened.inode]))
    assert cluster.state.tables.inodes.is_trashed(opened.inode) == (place == "trash")
    assert check(cluster.state) == []
    size = 0 if place == "deleted" else SIZE + 1
    assert opened.keep(SIZE + 1).size == cluster.state.totals.stored_bytes == size
    assert (opened.tail, watch.lines()) == (None, ["delete log"])


def test_a_size_is_recovered_after_a_snapshot_of_another_volume(cluster, opened):
    cluster.do(CreateSnapshot(volume(cluster), b"before"))
    assert opened.keep(SIZE + 1).size == opened.attributes.size == SIZE + 1


def test_only_the_last_results_are_retained(monkeypatch, cluster):
    monkeypatch.setattr(table, "KEPT_TAILS_MAX", 2)
    logs = [Log(cluster, name) for name in (b"a", b"b", b"c")]
    tokens = [one.open().token for one in logs]
    for one in logs:
        one.keep(SIZE + 1)
    sizes = [one.kept(token).size for one, token in zip(logs, tokens, strict=True)]
    assert sizes == [0, SIZE + 1, SIZE + 1]
    assert logs[1].kept(tokens[2]) == KeptTail(), "the result of another file"


# --- hostile values


@pytest.mark.parametrize("number", HOSTILE)
def test_a_hostile_number_changes_nothing(cluster, opened, number):
    Watch(cluster)
    before, inode, token = cluster.everything(), opened.inode, opened.tail.token
    for request in (
        OpenTail(number, opened.chunk, []),
        OpenTail(inode, NewChunk(0, number, VERSION), []),
        OpenTail(inode, NewChunk(0, opened.handle, number), []),
    ):
        assert isinstance(opened.send(request), TideError)
    for named in ((number, token), (inode, number)):
        assert opened.send(CloseTail(*named, SIZE + 1, 0)) == KeptTail()
        assert cluster.do(KeepTail(*named, SIZE + 1)) == KeptTail()
        assert READS[GetKeptTail](cluster.state, GetKeptTail(*named)).message == KeptTail()
    assert cluster.everything() == before


def test_a_bad_time_or_a_directory_is_refused(cluster, opened):
    fields = opened.inode, opened.tail.token, SIZE + 1, 1 << 63
    assert opened.send(CloseTail(*fields)).code is Code.INVALID
    assert cluster.refused(KeepTail(*fields)) is Code.INVALID
    assert opened.send(OpenTail(ROOT, opened.chunk, [])).code is Code.IS_A_DIRECTORY
