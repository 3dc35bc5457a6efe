"""The conflict list: numbering, cost, and contents after a machine crash."""

from tidefs.client.coda.disconnected.conflicts import LOST, Conflict, Conflicts, Kind, RemoteEntry
from tidefs.client.coda.tree import records
from tidefs.fs.codec import pack
from tidefs.metaserver.state import keys
from tidefs.metaserver.state.kv_memory import MemoryKeyValue


def damaged(ours, detail):
    return Conflict(Kind.DAMAGED, "/f", ours, detail, 1)


def test_files_that_never_reached_the_disk_are_reported_as_lost():
    conflicts = Conflicts(MemoryKeyValue())
    lost, there = "aside/inode-7.1", "aside/inode-7.10"
    conflicts.add(damaged(lost, f"it is kept as {lost}"))
    conflicts.add(damaged(there, f"it is kept as {there}"))
    conflicts.add(damaged("", f"both are kept: {there}, {lost}"), also=[there, lost])
    conflicts.correct(conflicts.reported(), {there}.__contains__)
    assert [conflict for _, conflict in conflicts.all()] == [
        damaged("", f"it is kept as {LOST}"),
        damaged(there, f"it is kept as {there}"),
        damaged("", f"both are kept: {there}, {LOST}"),
    ]


def test_numbers_are_not_used_again_after_a_restart():
    """This also applies if release 0.2, which has no counter, wrote the last record."""
    kv = MemoryKeyValue()
    kv.put(keys.numbered(records.CONFLICT, 7), pack(("damaged", "/f", "", "old", 1, "")))
    assert Conflicts(kv).resolved(7)
    assert Conflicts(kv).add(damaged("aside/a", "")) == 8
    assert Conflicts(kv).resolved(8)
    assert Conflicts(kv).add(damaged("aside/a", "")) == 9


def test_recording_reads_no_other_conflict():
    class Counting(MemoryKeyValue):
        reads = 0

        def get(self, key):
            self.reads += 1
            return super().get(key)

        def scan(self, prefix, after=b""):
            for pair in super().scan(prefix, after):
                self.reads += 1
                yield pair

    kv = Counting()
    conflicts, costs = Conflicts(kv), set()
    for number in range(100):
        name, copy = RemoteEntry(1, b"%d" % number), RemoteEntry(1, b"copy %d" % number)
        kv.reads = 0
        conflicts.add(
            Conflict(Kind.NAME_NAME, f"/{number}", "/copy", "", 1, entry=name, our_entry=copy)
        )
        assert conflicts.has_version(f"/{number}")
        conflicts.moved(copy, None, "")
        costs.add(kv.reads)
    assert len(costs) == 1


def test_a_later_refusal_does_not_replace_the_record_of_quarantined_data():
    conflicts = Conflicts(MemoryKeyValue())
    for kept in ("", "aside/inode-7.1", "", "aside/inode-7.2", ""):
        conflicts.add(Conflict(Kind.REFUSED, "/f", kept, "quota", 1))
    assert [one.kept for _, one in conflicts.all()] == ["aside/inode-7.1", "aside/inode-7.2", ""]
