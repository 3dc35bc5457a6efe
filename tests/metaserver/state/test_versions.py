"""Members of two releases reach identical states from the same log."""

import ast
import os
import subprocess
import sys

import pytest
import trio
from tidefs.fs import replicated_limits
from tidefs.fs.codec import pack, unpack
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages.meta import (
    Commit,
    MakeDirectory,
    NewChunk,
    RemoveDirectory,
    SetAttributes,
    Unlink,
)
from tidefs.fs.messages.modlog import BatchedChange, BeginLog, Reintegrate
from tidefs.fs.messages.raft import GetMetrics
from tidefs.metaserver.replication.proposals import OWN, Proposal, Proposals
from tidefs.metaserver.state.entries import EndSession, LogEntry, RaiseVersion, Reap, ReserveHandles
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.versions import NEWEST
from tidefs.tests.metaserver.live import TIMEOUT_S, Metaserver
from tidefs.tests.metaserver.state.busy_log import busy_log
from tidefs.tests.released import source
from tidefs.tests.tidy.packages import ROOT

APPLY = """
import sys
from tidefs.fs.codec import decode, pack, unpack
from tidefs.metaserver.entries import Entry
from tidefs.metaserver.kv_memory import MemoryKeyValue
from tidefs.metaserver.state import State

kv = MemoryKeyValue()
state = State(kv)
digests = []
for packed in unpack(sys.stdin.buffer.read()):
    state.apply(decode(Entry, packed))
    digests.append(state.digest())
sys.stdout.buffer.write(pack(digests))
"""


@pytest.fixture(scope="module")
def first_release():
    """Return a function that applies packed entries in the first release and prints each digest."""
    path = source.unpack(source.FIRST_RELEASE)

    def run(entries):
        return subprocess.run(
            [sys.executable, "-c", APPLY],
            input=pack(entries),
            env=os.environ | {"PYTHONPATH": str(path)},
            capture_output=True,
            check=False,
        )

    return run


def log_of_differences(cluster):
    """Build a log with the entries that the versions treat differently, and all other kinds."""
    busy_log(cluster)
    living, dead = cluster.session(b"1" * 16), cluster.session(b"2" * 16)
    cluster.apply(Unlink(1, b"nobody"), session=living, sequence=1)
    log = cluster.apply(BeginLog(0), session=living, sequence=2).log
    cluster.apply(BeginLog(0), session=dead, sequence=1)
    refused = RemoveDirectory(1, b"nobody")
    step = BatchedChange(refused.METHOD, unpack(pack(refused)), cluster.now)
    cluster.apply(Reintegrate(log, 1, [step]), session=living, sequence=3)
    large = cluster.file(b"large")
    first = cluster.do(ReserveHandles(2_000)).first
    chunks = [NewChunk(index, first + index, 1) for index in range(1_500)]
    base = cluster.state.attributes(large).data_version
    cluster.do(Commit(large, 1_500 * CHUNK_BYTES, None, [], chunks, base, False))
    cluster.do(SetAttributes(large, size=200 * CHUNK_BYTES))
    cluster.do(Unlink(1, b"large"))
    cluster.do(Reap([large]))
    cluster.do(EndSession(dead, expired=True))
    cluster.pass_days(2)
    cluster.do(EndSession(living, expired=True))
    return cluster.log


def test_version_0_applies_each_entry_as_the_first_release_does(new_cluster, first_release):
    entries = log_of_differences(new_cluster(version=0))
    state = State(MemoryKeyValue())
    digests = []
    for entry in entries:
        state.apply(entry)
        digests.append(state.digest())
    done = first_release([entry.packed() for entry in entries])
    assert done.returncode == 0, done.stderr
    assert unpack(done.stdout) == digests


def test_first_release_stops_at_the_entry_that_raises_the_version(new_cluster, first_release):
    cluster = new_cluster(version=0)
    proposals = Proposals(StoppedClock())
    proposals.waiting.append(Proposal(RaiseVersion(NEWEST), b"", OWN, None))
    index = cluster.index + 1
    (raising,) = proposals.next_batch(index, 1, cluster.state.totals)
    done = first_release([*(entry.packed() for entry in cluster.log), raising])
    assert done.returncode
    assert b"MALFORMED" in done.stderr
    cluster.state.apply(LogEntry(*unpack(raising)))
    assert cluster.state.totals.version == NEWEST


@pytest.mark.parametrize("version", [0, 1])
def test_files_get_the_time_of_day(new_cluster, version):
    cluster = new_cluster(version=version)
    later = cluster.now + 5
    cluster.state.totals.time_ns = later
    proposals = Proposals(StoppedClock())
    request = MakeDirectory(1, b"new", 0o755, 0, 0)
    proposals.waiting.append(Proposal(request, b"", OWN, None))
    (entry,) = proposals.next_batch(cluster.index + 1, 1, cluster.state.totals)
    made = cluster.state.apply(LogEntry(*unpack(entry))).reply.attributes
    assert made.mtime_ns == (StoppedClock().wall_ns() if version else later + 1)
    assert cluster.state.totals.time_ns == later + 1


class StoppedClock:
    def monotonic_ns(self):
        return 1

    def wall_ns(self):
        return 500 * 10**9


def test_this_release_stops_at_a_later_version(cluster):
    later = LogEntry(cluster.index + 1, 1, 1, 0, 0, 0, RaiseVersion.METHOD, [NEWEST + 1], b"", 1)
    with pytest.raises(TideError, match="start the release") as caught:
        State(_copy(cluster.state.tables.kv)).apply(later)
    assert caught.value.code is Code.WRONG_PROTOCOL
    cluster.state.totals.version += 1
    cluster.state.tables.put_totals()
    with pytest.raises(TideError, match="start the release"):
        State(cluster.state.tables.kv)
    cluster.state.totals.version -= 1
    cluster.state.tables.put_totals()


def _copy(kv):
    copy = MemoryKeyValue()
    for key, value in kv.scan(b""):
        copy.put(key, value)
    return copy


def test_replicated_limits_do_not_change():
    """A new value needs a new name, and a cluster version from which it applies."""
    agreed = {name: value for name, value in vars(replicated_limits).items() if name.isupper()}
    agreed = {name: value for name, value in agreed.items() if not name.startswith("_")}
    assert agreed == {
        "CLUSTER_NAME_MAX": 4_096,
        "AUTHORITIES_MAX_BYTES": 16_384,
        "CONTACT_MAX_BYTES": 4_096,
        "MOVES_MAX": 32,
        "TAIL_MAX_BYTES": 16_777_216,
        "OPEN_TAILS_PER_SESSION_MAX": 64,
        "OPEN_TAILS_MAX": 4_096,
        "KEPT_TAILS_MAX": 1_024,
        "WRITERS_DROPPED_MAX": 250,
        "DURABLE_LOG_RETENTION_MS": 31_622_400_000,
        "GUARDS_MAX": 2_048,
        "RETAINED_SESSIONS_MAX": 1_024,
        "SESSION_SLOTS": 64,
        "ATIME_UPDATES_MAX": 1_024,
        "WRITE_AGE_MAX_MS": 60_000,
        "NAME_MAX_BYTES": 255,
        "SYMLINK_MAX_BYTES": 4_095,
        "XATTR_NAME_MAX_BYTES": 255,
        "XATTR_VALUE_MAX_BYTES": 65_536,
        "XATTRS_PER_INODE_MAX_BYTES": 65_536,
        "LINKS_MAX": 1_000_000,
        "INLINE_MAX_BYTES": 16_384,
        "FILE_MAX_BYTES": 1 << 53,
        "VOLUME_NAME_MAX": 64,
        "VOLUMES_MAX": 1_000,
        "SNAPSHOTS_MAX": 1_000,
        "INDEXED_SNAPSHOTS_MAX": 16_000,
        "VERSIONS_AT_ONCE": 250,
        "REACH_STEPS_MAX": 256,
        "SCHEDULED_MAX": 400,
        "ACCESS_NAME_MAX": 64,
        "ACCESSES_MAX": 4_096,
        "CHUNK_BYTES": 64 << 20,
        "REPLICAS_MAX": 9,
        "CHUNKS_DROPPED_MAX": 1_000,
        "SHARED_CHUNKS_MAX": 500,
        "SHARED_INLINE_MAX_BYTES": 1 << 20,
        "LOCK_END": 1 << 63,
        "LOCKS_PER_INODE_MAX": 8_192,
        "LOCK_WAITS_PER_INODE_MAX": 1_024,
        "LOCKS_PER_SESSION_MAX": 32_768,
        "QUOTAS_MAX": 4_096,
        "BUDGETS_MAX": 64,
        "BUDGET_PARTS": 4,
        "BUDGET_MIN_BYTES": 64 << 10,
        "BUDGET_MAX_BYTES": 256 << 20,
        "BUDGET_MIN_INODES": 8,
        "BUDGET_MAX_INODES": 16_384,
        "LOG_INODES": 1 << 20,
        "LOG_INODES_MIN": 1_024,
        "LOG_INODES_GROWTH": 8,
        "REINTEGRATED_AT_ONCE_MAX": 256,
        "OVERWRITTEN_MAX": 64,
        "WRITE_BACK_LOG_RETENTION_MS": 86_400_000,
        "MIGRATED_AT_ONCE": 400,
        "PROPAGATED_AT_ONCE": 400,
        "RESTORED_AT_ONCE": 64,
        "FEED_CLOSES_MAX": 256,
        "FEED_LINKS_MAX": 64,
        "FEED_TRIMMED_AT_ONCE": 256,
    }


def test_operations_depend_on_no_other_limits():
    """SESSION_LEASE_MS is only returned in a reply, and not stored."""
    state = ROOT / "metaserver" / "state"
    paths = [path for space in ("operations", "tables") for path in (state / space).glob("*.py")]
    paths += [state / "locks" / f"{name}.py" for name in ("table", "wait_queue", "ranges")]
    found = {
        alias.name
        for path in paths
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.ImportFrom) and (node.module or "").endswith("fs.limits")
        for alias in node.names
    }
    assert found == {"SESSION_LEASE_MS"}


async def test_a_new_cluster_of_one_has_the_newest_rules(tmp_path, nursery):
    server = await Metaserver(tmp_path, nursery).start()
    peer = await server.connect()

    async def version():
        return dict((await peer.call(GetMetrics())).values)["cluster_version"]

    with trio.fail_after(TIMEOUT_S):
        while await version() < NEWEST:  # noqa: ASYNC110
            await trio.sleep(0.001)
    await server.stop()
