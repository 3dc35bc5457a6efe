"""Inodes created offline have a local and a remote number."""

import pytest
from tidefs.client.coda.disconnected.inode_numbers import InodeNumbers
from tidefs.client.coda.tree.records import FIRST_LOCAL_INODE as HERE
from tidefs.fs.messages.meta import GetAttributes, Release, Rename, Space, Unlink
from tidefs.fs.messages.modlog import Ancestor, BatchedChange, Reintegrate, Reintegrated
from tidefs.metaserver.state.kv_memory import MemoryKeyValue


@pytest.mark.parametrize(
    ("here", "there"),
    [
        (GetAttributes(HERE), GetAttributes(7)),
        (Release([HERE, 3]), Release([7, 3])),
        (Rename(HERE, b"a", HERE, b"b", 0), Rename(7, b"a", 7, b"b", 0)),
        (Space(7, 7, 7), Space(7, 7, 7)),
        (
            Reintegrate(7, 7, [BatchedChange(Unlink.METHOD, [HERE, b"a"], 7, 0, HERE)], [HERE]),
            Reintegrate(7, 7, [BatchedChange(Unlink.METHOD, [7, b"a"], 7, 0, 7)], [7]),
        ),
        (Reintegrated([], [(HERE, 7, 7)]), Reintegrated([], [(7, 7, 7)])),
    ],
)
def test_inode_numbers_in_messages_are_translated_for_the_receiver(here, there):
    numbers = InodeNumbers(MemoryKeyValue())
    numbers.add(HERE, 7)
    assert numbers.to_servers(here) == there
    assert numbers.from_servers(there) == here


def test_a_number_that_the_servers_have_reserved():
    """The inode is local only. If the servers later create it under that number, it has just
    one."""
    kv = MemoryKeyValue()
    InodeNumbers(kv).mark_local_only(7)
    numbers = InodeNumbers(kv)
    assert numbers.is_local_only(7)
    assert numbers.to_remote(7) == 7
    numbers.add(7, 7)
    assert not numbers.is_local_only(7)
    numbers.mark_local_only(8)
    numbers.add(8, 9)
    assert not numbers.is_local_only(8)
    assert [InodeNumbers(kv).to_remote(inode) for inode in (7, 8)] == [7, 9]


def test_the_ancestors_of_a_buffered_deletion_are_translated():
    numbers = InodeNumbers(MemoryKeyValue())
    numbers.add(100, 7)
    seen = Ancestor(5, 100, 0o755, 0, 0, None), Ancestor(100, 1, 0o700, 0, 0, None)
    sent = numbers.to_servers(BatchedChange(Unlink.METHOD, [5, b"f"], 0, ancestors=seen))
    assert [(one.inode, one.parent) for one in sent.ancestors] == [(5, 7), (7, 1)]
