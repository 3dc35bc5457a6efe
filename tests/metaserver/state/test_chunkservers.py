"""The records of which chunkservers are draining."""

import pytest
from tidefs.fs.errors import Code
from tidefs.fs.messages.hello import CHUNKSERVER, METASERVER
from tidefs.metaserver.state.effects import ChunkserversChanged
from tidefs.metaserver.state.entries import AdmitServer, DrainServers, ForgetServers


@pytest.fixture
def served(cluster):
    cluster.do(AdmitServer(1, METASERVER, "h1", []))
    for server in (2, 3):
        cluster.do(AdmitServer(server, CHUNKSERVER, f"h{server}", []))
    return cluster


def test_chunkservers_drain_until_the_drain_is_undone(served):
    served.do(DrainServers([2, 3], draining=True))
    assert served.effects == [ChunkserversChanged()]
    served.do(DrainServers([3], draining=False))
    assert served.state.draining() == [2]
    served.check_twin()


def test_only_chunkservers_can_be_drained(served):
    for server in (1, 4):
        assert served.refused(DrainServers([2, server], draining=True)) is Code.NO_ENTRY


def test_forgotten_chunkserver_stops_draining(served):
    served.do(DrainServers([2], draining=True))
    served.do(ForgetServers([1, 2, 4]))
    assert [record.server for record in served.state.servers()] == [1, 3]
    served.do(AdmitServer(2, CHUNKSERVER, "h2", []))
    assert served.state.draining() == []
