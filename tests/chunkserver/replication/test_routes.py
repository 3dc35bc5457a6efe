"""The route of a chunk changes only while no write to it is in flight."""

from tidefs.chunkserver.replication.write_order import Routes


def test_a_write_chooses_its_route_when_none_is_in_flight():
    routes = Routes()
    for direct in (True, False, True):
        assert routes.begin(7, direct=direct) is direct
        routes.end(7)


def test_concurrent_writes_use_the_route_of_the_first():
    routes = Routes()
    for first in (True, False):
        assert routes.begin(7, direct=first) is first
        assert routes.begin(7, direct=not first) is first
        routes.end(7)
        assert routes.begin(7, direct=not first) is first
        assert routes.begin(8, direct=not first) is not first
        for handle in (7, 7, 8):
            routes.end(handle)
        assert routes.begin(7, direct=not first) is not first
        routes.end(7)
