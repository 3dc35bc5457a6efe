"""Which directories the leader reports as shared, to whom, and for how long."""

import pytest
from tidefs.fs.limits import SHARED_DIRECTORY_MS
from tidefs.metaserver.sessions.directory_changers import DirectoryChangers
from tidefs.metaserver.state.records import SessionRecord

MS = 10**6
FIRST = {"machine": 1, "host": "laptop", "mount": 7, "pid": 100}


def identify(changers, session, machine, host, mount, pid):
    changers.identify(SessionRecord(session, b"", host, pid, 0, True), machine, mount)


def two_clients(**options):
    changers = DirectoryChangers(**options)
    identify(changers, 1, **FIRST)
    identify(changers, 2, **FIRST | {"host": "server"})
    return changers


@pytest.mark.parametrize(
    ("first", "second", "is_another"),
    [
        ({}, {"pid": 101}, False),
        ({}, {"mount": 8}, True),
        ({}, {"host": "server"}, True),
        ({}, {"machine": 2}, True),
        ({"mount": 0}, {"mount": 0}, False),
        ({"mount": 0}, {"mount": 0, "pid": 101}, True),
    ],
)
def test_a_client_is_a_mount_point_or_else_a_process(first, second, is_another):
    changers = DirectoryChangers()
    identify(changers, 1, **FIRST | first)
    changers.changed(1, [5], 0)
    changers.end(1)
    identify(changers, 2, **FIRST | second)
    assert bool(changers.shared_ms(2, 5, 0)) == is_another


def test_own_changes_neither_hide_nor_prolong_the_change_of_another_client():
    changers = two_clients()
    changers.changed(2, [5], 0)
    changers.changed(1, [5], 10 * MS)
    changers.changed(1, [5], 20 * MS)
    assert changers.shared_ms(1, 5, 30 * MS) == SHARED_DIRECTORY_MS - 30
    assert changers.shared_ms(2, 5, 30 * MS) == SHARED_DIRECTORY_MS - 10
    assert changers.shared_ms(1, 5, (SHARED_DIRECTORY_MS + 1) * MS) == 0
    assert changers.shared_ms(1, 6, 30 * MS) == 0


def test_the_directory_with_the_oldest_change_is_forgotten():
    changers = two_clients(capacity=2)
    changers.changed(2, [5, 6, 5, 7], 0)
    assert [one for one in (5, 6, 7) if changers.shared_ms(1, one, 0)] == [5, 7]
