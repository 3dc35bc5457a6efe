"""What the list of conflicts says when the machine has stopped."""

from tidefs.client.coda.disconnected.conflicts import LOST, Conflict, Conflicts, Kind
from tidefs.metaserver.state.kv_memory import MemoryKeyValue


def damaged(ours, detail):
    return Conflict(Kind.DAMAGED, "/f", ours, detail, 1)


def test_files_that_never_were_on_the_disk_are_told_of_as_lost():
    conflicts = Conflicts(MemoryKeyValue())
    lost, there = "aside/inode-7.1", "aside/inode-7.10"
    conflicts.add(damaged(lost, f"it is kept as {lost}"))
    conflicts.add(damaged(there, f"it is kept as {there}"))
    conflicts.add(damaged("", f"both are kept: {there}, {lost}"), also=[there, lost])
    conflicts.correct(conflicts.told(), {there}.__contains__)
    assert [conflict for _, conflict in conflicts.all()] == [
        damaged("", f"it is kept as {LOST}"),
        damaged(there, f"it is kept as {there}"),
        damaged("", f"both are kept: {there}, {LOST}"),
    ]
