"""Entries and requests of the state on LMDB, with few and with many snapshots: CPU time.

python tests/bench/many_snapshots.py [SNAPSHOTS]

Before each snapshot of one directory, a small file and a chunk in it are rewritten, one file is
created and one is deleted.
"""

import gc
import sys
import tempfile
import time
from itertools import count

from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages import meta
from tidefs.fs.messages.snapshot_usage import ListSnapshotUsage
from tidefs.fs.messages.snapshots import CreateSnapshot, ListSnapshots, RemoveSnapshot, SetTrash
from tidefs.fs.messages.volumes import CreateVolume, RemoveVolume, Settings
from tidefs.fs.snapshot_inodes import DIRECTORY, inode_in
from tidefs.metaserver.sessions.orphan_reaper import REAPED_AT_ONCE
from tidefs.metaserver.state import entries
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.read_requests import READS
from tidefs.metaserver.state.snapshot_reads import chunks_of
from tidefs.metaserver.state.versions import NEWEST
from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue

FEW = 10


class Bench:
    """A state, and the longest time of each kind of work."""

    def __init__(self, kv):
        self.kv = kv
        self.state = State(kv)
        self.longest = {}
        self.do(entries.RaiseVersion(NEWEST))
        self.do(entries.FormatCluster("bench", 1, 0o755, 0, 0))
        self.do(SetTrash(0, 0))
        self.handles = count(self.do(entries.ReserveHandles(1 << 30)).first)

    def timed(self, what, call, *arguments):
        start = time.thread_time()
        result = call(*arguments)
        if what:
            self.longest[what] = max(self.longest.get(what, 0), time.thread_time() - start)
        return result

    def do(self, request, what="", payload=b""):
        index = self.state.totals.applied_index + 1
        fields = unpack(pack(request))
        entry = entries.Entry(index, 1, index, 0, 0, 0, request.METHOD, fields, payload)
        reply = self.timed(what, self.state.apply, entry).reply
        assert not isinstance(reply, Exception), reply
        if index % 1_000 == 0:
            self.kv.commit()
        return reply

    def ask(self, what, request):
        return self.timed(what, READS[type(request)], self.state, request).message

    def directory(self, parent, name):
        return self.do(meta.MakeDirectory(parent, name, 0o755, 0, 0)).attributes.inode

    def file(self, parent, name, what=""):
        made = self.do(meta.Create(parent, name, Kind.FILE, 0o644, 0, 0, 0, True, False), what)
        return made.attributes.inode

    def write(self, inode, what=""):
        self.do(meta.Commit(inode, 4, None, [meta.Patch(0, 4)], [], 0, True), what, b"data")

    def fill(self, inode, chunks):
        new = [meta.NewChunk(index, next(self.handles), 1) for index in range(chunks)]
        self.do(meta.Commit(inode, chunks * CHUNK_BYTES, None, [], new, 1, True))

    def settle(self, what):
        while self.state.has_leftovers():
            self.do(entries.Reap([]), what)


def measure(bench, snapshots):
    """Return the longest time of each operation with the given number of snapshots."""
    volume = bench.do(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings())).root
    inside, outside = bench.directory(volume, b"inside"), bench.directory(volume, b"outside")
    small, large = bench.file(inside, b"small"), bench.file(inside, b"large")
    bench.fill(large, 1)
    doomed = {"inside": bench.directory(inside, b"doomed"), "outside": outside}
    for directory in doomed.values():
        bench.fill(bench.file(directory, b"huge"), 500)
        for number in range(REAPED_AT_ONCE):
            bench.write(bench.file(directory, b"%d" % number))
    made = []
    for number in range(snapshots):
        bench.write(small, "write a small file")
        handle = bench.state.handles_of(large)[0]
        bench.timed("decide on copy-on-write", bench.state.is_in_snapshot, handle)
        bench.do(entries.CopyOnWrite(handle, next(bench.handles), 1, 9), "copy on write")
        bench.file(inside, b"%d" % number, "create a file")
        if number:
            bench.do(meta.Unlink(inside, b"%d" % (number - 1)), "unlink a file")
        made.append(bench.do(CreateSnapshot(inside, b"%d" % number), "create a snapshot"))
    for age, one in ("oldest", made[0]), ("middle", made[snapshots // 2]), ("newest", made[-1]):
        root = inode_in(one.number, inside)
        bench.ask(f"{age}: look up", meta.Lookup(root, b"small"))
        bench.ask(f"{age}: list", meta.ReadDirectory(root, 0, 1_024))
        bench.ask(f"{age}: read", meta.GetContent(inode_in(one.number, small), 0))
        bench.timed(f"{age}: layout", chunks_of, bench.state, inode_in(one.number, large), 0, 1)
    hidden = inode_in(DIRECTORY, inside)
    bench.ask(".snapshots: look up", meta.Lookup(hidden, b"0"))
    bench.ask(".snapshots: a page", meta.ReadDirectory(hidden, 0, 1_024))
    bench.ask("ListSnapshotUsage: a page", ListSnapshotUsage())
    bench.ask("ListSnapshots: all", ListSnapshots())
    for where, directory in doomed.items():
        huge = bench.state.resolve(directory, b"huge")
        bench.do(meta.SetAttributes(huge, size=0), f"drop 500 chunks {where}")
        names = [b"%d" % number for number in range(REAPED_AT_ONCE)]
        files = [bench.state.resolve(directory, name) for name in names]
        for name in names:
            bench.do(meta.Unlink(directory, name))
        bench.do(entries.Reap(files), f"reap {REAPED_AT_ONCE:,} files {where}")
    for one in made[0], made[snapshots // 2], made[-1]:
        bench.do(RemoveSnapshot(inside, one.name), "remove a snapshot")
        bench.settle("an entry of cleanup")
    bench.do(RemoveVolume(volume, force=True), "remove the volume")
    bench.settle("an entry of cleanup")
    return bench.longest


def main():
    many = int(sys.argv[1]) if sys.argv[1:] else 10_000
    gc.disable()
    results = []
    for snapshots in FEW, many:
        with tempfile.TemporaryDirectory() as directory:
            kv = LmdbKeyValue(directory)
            results.append(measure(Bench(kv), snapshots))
            kv.close()
    sys.stdout.write(f"{'the longest, in ms; snapshots:':32}{FEW:8,}{many:8,}\n")
    for what, seconds in results[0].items():
        sys.stdout.write(f"{what:32}{seconds * 1e3:8.2f}{results[1][what] * 1e3:8.2f}\n")


if __name__ == "__main__":
    main()
