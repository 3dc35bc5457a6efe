"""Discovery of the members of the metaserver group."""

from tidefs.fs.discovery.members import MemberContact, Members
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.raft import Configuration, MemberStatus

TOLD = ["tcp:one:1", "tcp:two:1"]


def place(server: int, host: str = "there", *addresses: str) -> ServerAddress:
    return ServerAddress(server, host, list(addresses) or [f"tcp:{server}:1"])


def status(
    server: int,
    *places: ServerAddress,
    role: str = "follower",
    term: int = 1,
    leader: int = 0,
    commit_index: int = 1,
) -> MemberStatus:
    servers = [place.server for place in places]
    configuration = Configuration(servers, [], [], list(places), [])
    leader = server if role == "leader" else leader
    numbers = (term, leader, commit_index, 0, 0, 0, 0, 0, 0)
    return MemberStatus("c", server, "", 1, role, *numbers, configuration=configuration, lag=[])


def test_the_initial_contacts_are_the_configured_addresses() -> None:
    members = Members([*TOLD, TOLD[0]], "here", None)
    assert members.contacts() == [MemberContact(0, (TOLD[0],)), MemberContact(0, (TOLD[1],))]


def test_a_configured_address_is_merged_into_the_member_that_answers_there() -> None:
    members = Members(TOLD, "here", None)
    members.record_address("tcp:one:1", 7)
    members.record_status(status(7, place(7), place(8)))
    assert members.contacts() == [
        MemberContact(7, ("tcp:one:1", "tcp:7:1")),
        MemberContact(8, ("tcp:8:1",)),
        MemberContact(0, ("tcp:two:1",)),
    ]
    members.record_address("tcp:7:1", 7)
    assert members.contact(7) == MemberContact(7, ("tcp:7:1", "tcp:one:1"))


def test_the_configured_addresses_can_be_replaced() -> None:
    members = Members(TOLD, "here", None)
    members.record_address("tcp:one:1", 7)
    members.record_status(status(7, place(7)))
    members.configure(["unix:/x", "tcp:7:1", "unix:/x"])
    assert members.contacts() == [MemberContact(7, ("tcp:7:1",)), MemberContact(0, ("unix:/x",))]
    assert members.any_unix


def test_removed_members_are_dropped_and_configured_addresses_are_kept() -> None:
    members = Members(TOLD, "here", None)
    members.record_address("tcp:one:1", 7)
    members.record_status(status(7, place(7), place(8)))
    members.record_status(status(8, place(8), commit_index=2))
    assert members.contacts() == [
        MemberContact(8, ("tcp:8:1",)),
        MemberContact(0, ("tcp:one:1",)),
        MemberContact(0, ("tcp:two:1",)),
    ]


def test_the_configuration_of_a_lagging_member_is_ignored() -> None:
    members = Members(TOLD, "here", None)
    members.record_status(status(8, place(8), commit_index=5))
    members.record_status(status(7, place(7), term=9, commit_index=4))
    assert members.contact(7) is None
    members.record_status(status(8, place(9), role="leader", commit_index=5))
    members.record_status(status(7, place(7), commit_index=5))
    assert members.contact(9) is not None
    assert members.contact(7) is None


def test_the_status_of_a_joining_member_is_ignored() -> None:
    members = Members(TOLD, "here", None)
    members.record_status(status(8, place(8)))
    members.record_status(status(9, role="joining", commit_index=7))
    assert members.contact(8) is not None


def test_unix_sockets_come_first_on_the_same_machine_and_nowhere_else() -> None:
    members = Members(TOLD, "here", None)
    both = ("tcp:x:1", "unix:/x")
    members.record_status(status(1, place(1, "here", *both), place(2, "there", *both)))
    members.record_address("tcp:x:1", 1)
    assert members.contact(1) == MemberContact(1, ("unix:/x", "tcp:x:1"))
    assert members.contact(2) == MemberContact(2, ("tcp:x:1",))
    told = Members(["unix:/x"], "here", None)
    told.record_status(status(2, place(2, "there", *both)))
    assert told.contact(2) == MemberContact(2, ("unix:/x", "tcp:x:1"))


def test_only_the_leader_of_the_latest_term_with_a_leader_counts() -> None:
    members = Members(TOLD, "here", None)
    old = status(1, role="leader", term=3)
    members.record_status(old)
    assert members.leads(old)
    members.record_status(status(2, term=5))  # a term that has no leader yet
    assert members.leads(old)
    members.record_status(status(2, term=5, leader=3))
    assert not members.leads(old)
    assert members.leads(status(3, role="leader", term=5))
    assert not members.leads(status(2, term=5, leader=3))
