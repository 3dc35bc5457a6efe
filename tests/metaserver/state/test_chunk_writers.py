"""The records of the sessions that may have written a chunk."""

import pytest
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.check.invariants import check, findings
from tidefs.metaserver.state.entries import (
    DropWriter,
    EndSession,
    GrantChunk,
)
from tidefs.tests.metaserver.conftest import Cluster
from tidefs.tests.metaserver.state.commits import truncate, version_of, written


def test_records_outlive_a_grant_but_not_their_chunk(cluster):
    (session, file), writers = written(cluster), cluster.state.writers
    other = cluster.session(b"o" * 16)
    cluster.do(GrantChunk(2, 6, -1, other))
    assert writers.of(2) == list(writers.sessions()) == [session, other]
    truncate(cluster, file, CHUNK_BYTES)
    assert (writers.some(session), writers.some(other)) == ([(file, 1)], [])


@pytest.mark.parametrize("expired", [False, True])
def test_only_an_expiry_leaves_records_to_settle(cluster, expired):
    session, _ = written(cluster)
    cluster.do(EndSession(session, expired))
    assert cluster.state.writers.of(1) == [session] * expired


@pytest.mark.parametrize("failed", [False, True])
def test_only_a_failure_invalidates_the_file(cluster, failed):
    session, file = written(cluster)
    before = version_of(cluster, file)
    cluster.do(DropWriter(session, [1, 2, 99], failed))
    assert version_of(cluster, file) == before + failed
    assert cluster.state.chunk(1).in_doubt is failed
    assert not cluster.state.writers.some(session)


@pytest.mark.parametrize("lost", [keys.WRITER, keys.WRITTEN, None])
def test_the_state_check_repairs_the_records(lost):
    cluster = Cluster()
    (session, file), tables = written(cluster), cluster.state.tables
    if lost is None:
        tables.writers.add(99, session, file)
    else:
        tables.kv.delete(next(iter(tables.kv.scan(lost)))[0])
    (finding,) = findings(tables)
    cluster.do(*finding.repair)
    assert not check(cluster.state)
