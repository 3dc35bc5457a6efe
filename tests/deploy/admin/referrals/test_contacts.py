"""The addresses that a referral records."""

import pytest
from tidefs.deploy.admin.leader.member_clusters import contact_of, reach_limit
from tidefs.deploy.admin.leader.target import Target
from tidefs.fs.messages.hello import CHUNKSERVER, METASERVER
from tidefs.fs.messages.meta import ServerStatus, Status


@pytest.mark.parametrize(
    ("given", "known", "name", "is_local"),
    [
        ("localhost:1", ["tcp:b:1", "tcp:a:1"], "a:1,b:1", False),
        ("alias:1", ["tcp:a:1"], "a:1,alias:1", False),
        ("0.0.0.0:1", ["tcp:0.0.0.0:1", "tcp:[::]:2"], "host-0:1,host-1:2", False),
        ("unix:/s", ["tcp:127.0.0.1:1", "tcp:[::1]:2"], "127.0.0.1:1,[::1]:2", True),
        ("unix:/s", ["unix:/t"], "unix:/s,unix:/t", True),
    ],
)
def test_a_contact_has_the_addresses_that_reach_furthest(given, known, name, is_local):
    servers = [
        ServerStatus(role, at, f"host-{at}", ["unix:/s", address], 0, "up", 0, 0, 0)
        for role, addresses in ((METASERVER, known), (CHUNKSERVER, ["tcp:chunks:1"]))
        for at, address in enumerate(addresses)
    ]
    contact = contact_of(Target(given), Status("id", *[0] * 8, servers, []))
    assert (contact.name, bool(reach_limit(contact))) == (name, is_local)
