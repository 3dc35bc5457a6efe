"""The members that a machine remembers, and the identity that it uses for their addresses."""

import pytest
import trio
from tidefs.fs.access.keyring import Keyring
from tidefs.fs.discovery.members import MemberContact, Members
from tidefs.fs.discovery.members_file import MembersFile, read_known_members
from tidefs.fs.messages.access import Enrolled
from tidefs.fs.messages.known_members import FILE, KnownMembers
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.ports.disk_real import RealDisk


def view(*servers, removed=(), moved=None, port=1):
    places = [ServerAddress(one, f"host{one}", ["unix:/s", f"tcp:{one}:{port}"]) for one in servers]
    return KnownMembers(places, list(removed), moved or {})


def store(directory, *views, configured=()):
    for writer, one in enumerate(views):
        trio.run(MembersFile(RealDisk(str(directory)), writer, configured).add, one)
    return read_known_members([directory])


def test_an_outdated_writer_neither_drops_nor_revives_a_member(tmp_path):
    found = store(tmp_path, view(1, 2, 3), view(2, 3, 4, removed=[1]), view(1))
    assert found.addresses() == ["tcp:2:1", "tcp:3:1", "tcp:4:1"]
    assert [path.name for path in tmp_path.iterdir()] == [FILE]


def test_a_new_address_is_kept_until_the_group_reports_it(tmp_path):
    found = store(tmp_path, view(1, moved={"tcp:1:1": "tcp:1:2"}), view(1))
    assert found.addresses() == ["tcp:1:2", "tcp:1:1"]
    assert store(tmp_path, view(1, port=2)) == view(1, port=2)


@pytest.mark.parametrize(
    "content", [b"", b"\xff\0", b'{"places": 1}', b'{"places": [[1, "\xff", []]]}']
)
def test_a_damaged_file_is_empty_and_is_replaced(tmp_path, content):
    (tmp_path / FILE).write_bytes(content)
    assert read_known_members([tmp_path, tmp_path / "missing"]) == KnownMembers()
    assert store(tmp_path, view(1)) == view(1)


def test_nothing_is_written_while_the_configuration_lists_all_members(tmp_path):
    store(tmp_path, view(1), configured=["tcp:1:1"])
    assert not list(tmp_path.iterdir())
    assert store(tmp_path, view(1, 2, 3), configured=["tcp:1:1"]) == view(1, 2, 3)


def test_a_file_that_cannot_be_written_is_only_logged(tmp_path, caplog):
    assert not trio.run(MembersFile(RealDisk(str(tmp_path / "missing")), 1).save, view(1))
    assert "cannot be remembered" in caplog.text


def test_remembered_addresses_are_contacts_but_are_not_configured():
    members = Members(["tcp:1:1"], "here", None)
    members.remembered = ["tcp:2:1", "tcp:1:1"]
    assert members.contacts() == [MemberContact(0, ("tcp:1:1",)), MemberContact(0, ("tcp:2:1",))]
    assert members.configured == ("tcp:1:1",)


def test_a_learned_address_selects_an_identity_unless_a_token_of_another_cluster_had_it(tmp_path):
    keyring = Keyring(tmp_path)
    keyring.store(Enrolled("other", b""), b"", b"", ["tcp:3:1"])
    keyring.store(Enrolled("own", b""), b"", b"", ["tcp:1:1"])
    store(tmp_path / "own", view(1, 2, 3))
    assert keyring.directory_for(["tcp:9:1", "tcp:2:1"]) == tmp_path / "own"
    assert keyring.directory_for(["tcp:3:1"]) == tmp_path / "other"
    assert keyring.directory_for(["tcp:9:1"]) is None
