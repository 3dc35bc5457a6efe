"""The records of which machines may use the cluster."""

from hashlib import sha256

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.access import Access, AddAccess, ListAccess, RemoveAccess
from tidefs.fs.messages.hello import METASERVER
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.raft import Configuration
from tidefs.fs.replicated_limits import ACCESSES_MAX
from tidefs.metaserver.state.effects import AccessChanged, Context
from tidefs.metaserver.state.entries import SecureCluster, SetMembers, UseToken
from tidefs.metaserver.state.operations.registry import decide
from tidefs.metaserver.state.read_requests import READS

TOKEN = sha256(b"secret").digest()
LAPTOP = Access(7, "laptop", token=TOKEN)


@pytest.fixture
def secured(cluster):
    cluster.do(SecureCluster(b"certificate", b"key"))
    return cluster


def test_machine_is_enrolled_uses_its_token_once_and_is_removed(secured):
    secured.do(AddAccess(LAPTOP))
    assert secured.effects == [AccessChanged()]
    assert secured.do(UseToken(TOKEN)) == Access(7, "laptop")
    assert secured.state.access(7) == Access(7, "laptop")
    assert secured.refused(UseToken(TOKEN)) is Code.ACCESS_DENIED
    assert secured.refused(UseToken(b"")) is Code.ACCESS_DENIED, "nobody has an empty one"
    secured.do(RemoveAccess("laptop"))
    assert secured.effects == [AccessChanged()]
    assert secured.state.access(7) is None
    assert secured.refused(RemoveAccess("laptop")) is Code.NO_ENTRY


def test_names_and_numbers_of_accesses_are_unique(secured):
    secured.do(AddAccess(LAPTOP))
    secured.do(AddAccess(Access(8, "laptop")))
    assert secured.state.accesses() == [Access(8, "laptop")]
    assert secured.refused(AddAccess(Access(8, "other"))) is Code.EXISTS


@pytest.mark.parametrize("name", ["", ".hidden", "a/b", "../up", "a b", "x" * 65, "\n", "é"])
def test_invalid_names_are_refused(secured, name):
    assert secured.refused(AddAccess(Access(9, name))) is Code.INVALID


def test_number_of_accesses_is_limited(new_cluster):
    secured = new_cluster()
    secured.do(SecureCluster(b"certificate", b"key"))
    for number in range(1, ACCESSES_MAX + 1):
        secured.state.tables.accesses.put(Access(number, f"machine-{number}"))
    assert secured.refused(AddAccess(Access(10**6, "one-more"))) is Code.NO_SPACE
    secured.do(AddAccess(Access(10**6, "machine-1")))


def test_the_first_authority_stays(secured):
    secured.do(SecureCluster(b"another", b"key"))
    assert secured.state.authority() == (b"certificate", b"key")
    assert secured.state.accesses() == []


def test_only_a_secured_cluster_takes_an_access(cluster):
    assert cluster.refused(AddAccess(LAPTOP)) is Code.UNAVAILABLE, "everybody may use it"
    cluster.do(SecureCluster(b"certificate", b"key"))
    cluster.do(AddAccess(LAPTOP))
    assert cluster.state.access(7).token == TOKEN


def test_an_empty_list_means_that_no_machine_has_access(cluster):
    """An empty list must not mean that every machine has access."""

    def listed():
        return READS[ListAccess](cluster.state, ListAccess()).message.accesses

    with pytest.raises(TideError, match="is not secured"):
        listed()
    cluster.do(SecureCluster(b"certificate", b"key"))
    assert listed() == []


def test_a_machine_keeps_access_while_its_metaserver_is_a_member(secured):
    office = Access(9, "office", servers=[(METASERVER, 77)])
    secured.do(AddAccess(office))
    places = [ServerAddress(77, "office", ["tcp:office:1"])]
    secured.do(SetMembers(Configuration([77], [], [], places, [])))
    assert secured.refused(RemoveAccess("office")) is Code.IN_USE
    assert secured.refused(AddAccess(Access(10, "office"))) is Code.IN_USE
    secured.do(SetMembers(Configuration([1], [], [], [], [77])))
    secured.do(RemoveAccess("office"))


def test_the_servers_of_a_machine_change_only_while_its_member_stays_listed(cluster):
    cluster.do(SecureCluster(b"certificate", b"key"))
    cluster.do(AddAccess(Access(9, "office", servers=[(METASERVER, 77)])))
    places = [ServerAddress(77, "office", ["tcp:office:1"])]
    cluster.do(SetMembers(Configuration([77], [], [], places, [])))
    both = [(METASERVER, 77), (METASERVER, 78)]
    updated, invited = Access(9, "office", servers=both), Access(10, "office", servers=both)
    assert cluster.refused(AddAccess(Access(9, "office", servers=both[1:]))) is Code.IN_USE
    assert cluster.refused(AddAccess(Access(9, "office", 5, servers=both))) is Code.EXISTS
    for access in (updated, invited):
        cluster.do(AddAccess(access))
        assert cluster.state.accesses() == [access]


def test_a_token_expires_with_its_access(secured):
    secured.do(AddAccess(Access(7, "guest", until_s=5_000, token=TOKEN)))
    perform = decide(secured.state.tables, UseToken(TOKEN), b"")
    assert "has expired" in str(perform(Context(1, 5_000 * 10**9, [])))
    assert secured.do(UseToken(TOKEN)).name == "guest"
