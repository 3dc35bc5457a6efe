"""The phases of replacing the certificate authority, in the state."""

import pytest
from tidefs.fs.errors import Code
from tidefs.fs.messages.access import Access, AddAccess, RemoveAccess
from tidefs.fs.messages.authority import KeyRecord, Phase
from tidefs.fs.messages.hello import CHUNKSERVER, CLIENT, METASERVER
from tidefs.metaserver.state.effects import AccessChanged
from tidefs.metaserver.state.entries import (
    AdvanceReplacement,
    BeginReplacement,
    ForceReplacement,
    RecordKey,
    SecureCluster,
)
from tidefs.metaserver.state.tables.accesses import ROLES

MEMBER = KeyRecord(METASERVER, 1, b"m" * 16)
LAPTOP = KeyRecord(CLIENT, 7, b"l" * 16)
FORGED = KeyRecord(CLIENT, 7, b"f" * 16)
OFFICE = Access(8, "office", servers=[(METASERVER, 2), (CHUNKSERVER, 3)])


@pytest.fixture
def secured(cluster):
    cluster.do(SecureCluster(b"old", b"old key"))
    for access in (Access(7, "laptop"), OFFICE, Access(9, "guest", token=b"unused")):
        cluster.do(AddAccess(access))
    return cluster


def records(cluster):
    return list(cluster.state.tables.key_records.of(*ROLES))


def rotation(cluster):
    return cluster.state.tables.key_records.rotation()


def finish(cluster):
    cluster.do(AdvanceReplacement(Phase.PINNING, b"new", b"new key", b"signature"))
    cluster.do(AdvanceReplacement(Phase.TRUSTING, b"", b"", b""))
    assert cluster.state.authority() == (b"old", b"old key")
    cluster.do(AdvanceReplacement(Phase.REISSUING, b"", b"", b""))


def test_only_approved_keys_survive_the_start_of_a_replacement(secured):
    for record in (FORGED, KeyRecord(METASERVER, 2, b"r" * 16)):
        secured.do(RecordKey(record, False))
    secured.do(BeginReplacement([MEMBER, LAPTOP], [1], False))
    assert secured.effects == [AccessChanged()]
    assert records(secured) == [MEMBER, LAPTOP]
    assert rotation(secured).pins == (MEMBER.key,)
    assert [(one.name, one.is_owner) for one in secured.state.accesses()] == [
        ("laptop", False),
        ("office", False),
    ]
    for request in (
        RecordKey(FORGED, False),
        AddAccess(Access(10, "other")),
        BeginReplacement([FORGED], [1], False),
    ):
        assert secured.refused(request) is Code.IN_USE
    secured.do(RecordKey(KeyRecord(CHUNKSERVER, 3, b"c" * 16), True))
    assert rotation(secured).pins == (MEMBER.key, b"c" * 16)


def test_the_phases_follow_in_order_and_once(secured):
    secured.do(BeginReplacement([MEMBER], [1], False))
    secured.do(ForceReplacement())
    assert secured.refused(AdvanceReplacement(Phase.REISSUING, b"", b"", b"")) is Code.INVALID
    finish(secured)
    assert secured.effects == [AccessChanged()]
    assert secured.state.authority() == (b"new", b"new key")
    after = rotation(secured)
    assert (after.phase, after.generation, after.is_forced, after.pins) == (0, 1, False, ())
    assert secured.refused(AdvanceReplacement(Phase.STEADY, b"", b"", b"")) is Code.INVALID


def test_a_removed_machine_loses_its_keys_and_is_remembered_until_a_replacement(secured):
    for record in (LAPTOP, KeyRecord(CHUNKSERVER, 3, b"c" * 16)):
        secured.do(RecordKey(record, False))
    for name in ("laptop", "office"):
        secured.do(RemoveAccess(name))
    assert records(secured) == []
    assert rotation(secured).exposed_to == ("office",)
    secured.do(BeginReplacement([MEMBER], [1], False))
    finish(secured)
    assert rotation(secured).exposed_to == ()


@pytest.mark.parametrize(
    "record",
    [KeyRecord("other", 1, b"k" * 16), KeyRecord(CLIENT, -1, b"k" * 16), KeyRecord(CLIENT, 1, b"")],
)
def test_a_malformed_record_is_refused(secured, record):
    assert secured.refused(RecordKey(record, True)) is Code.INVALID
    assert secured.refused(BeginReplacement([record], [], False)) is Code.INVALID
