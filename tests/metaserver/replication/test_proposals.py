"""The times with which a leader stamps an entry."""

from types import SimpleNamespace

from tidefs.fs.codec import unpack
from tidefs.fs.messages.meta import MakeDirectory
from tidefs.metaserver.replication.proposals import OWN, Proposal, Proposals
from tidefs.metaserver.state.entries import LogEntry

WALL_NS = 500 * 10**9


def test_files_get_the_time_of_day(new_cluster):
    cluster = new_cluster()
    later = cluster.now + 5
    cluster.state.totals.time_ns = later
    proposals = Proposals(SimpleNamespace(monotonic_ns=lambda: 1, wall_ns=lambda: WALL_NS))
    proposals.waiting.append(Proposal(MakeDirectory(1, b"new", 0o755, 0, 0), b"", OWN, None))
    (entry,) = proposals.next_batch(cluster.index + 1, 1, cluster.state.totals)
    made = cluster.state.apply(LogEntry(*unpack(entry))).reply.attributes
    assert made.mtime_ns == WALL_NS
    assert cluster.state.totals.time_ns == later + 1
