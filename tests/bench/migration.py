"""The migration to cluster version 3, and the longest entries of that version, on LMDB.

    python tests/bench/migration.py [FILES ...]

Times are CPU times of the thread that applies the entries, without Raft.
"""

import gc
import sys
import tempfile
import time
from pathlib import Path

from growth_state import apart, own_bytes
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import pack, unpack
from tidefs.fs.messages import meta
from tidefs.fs.messages.modlog import BatchedChange, BeginLog, Reintegrate
from tidefs.fs.messages.snapshots import SetTrash
from tidefs.fs.process.process import COLLECT_AFTER
from tidefs.fs.replicated_limits import REINTEGRATED_AT_ONCE_MAX
from tidefs.metaserver.sessions.orphan_reaper import REAPED_AT_ONCE
from tidefs.metaserver.state import entries
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue

DEPTH = 8
FILES_IN_DIRECTORY = 100
DELETED = 10_000
COMMIT_EVERY = 200


class Member:
    """Applies requests, and records the longest entry of each kind."""

    def __init__(self, directory):
        self.kv = LmdbKeyValue(directory)
        self.state = State(self.kv)
        self.longest_ms = {}

    def apply(self, request, session=0):
        index = self.state.totals.applied_index + 1
        fields = unpack(pack(request))
        entry = entries.Entry(index, 1, index, session, 0, index, request.METHOD, fields, b"")
        began_s = time.thread_time()
        reply = self.state.apply(entry).reply
        name, took_ms = type(request).__name__, (time.thread_time() - began_s) * 1000
        self.longest_ms[name] = max(self.longest_ms.get(name, 0), took_ms)
        assert not isinstance(reply, Exception), reply
        if index % COMMIT_EVERY == 0 or took_ms > 1:
            self.kv.commit()
        return reply

    def close(self):
        self.kv.commit()
        used_bytes = self.kv.used_bytes()
        self.kv.close()
        return used_bytes


def fill(directory, count):
    """Create a tree at cluster version 2; return the size of the state."""
    member = Member(directory)
    member.apply(entries.RaiseVersion(2))
    member.apply(entries.FormatCluster("bench", 1, 0o755, 0, 0))
    member.apply(SetTrash(0, 3_600))
    top = 1
    for _ in range(DEPTH - 2):
        top = member.apply(meta.MakeDirectory(top, b"level", 0o755, 0, 0)).attributes.inode
    tables = member.state.tables
    for number in range(count // FILES_IN_DIRECTORY):
        made = member.apply(meta.MakeDirectory(top, b"directory-%d" % number, 0o755, 0, 0))
        parent = tables.inodes.require(made.attributes.inode)
        for name in range(FILES_IN_DIRECTORY):
            inode = tables.inodes.new(Kind.FILE, 0o644, 0, 0, 0)
            inode.links = 1
            tables.names.add(parent, b"file-%d.txt" % name, inode, 0)
            tables.inodes.put(inode)
        tables.inodes.put(parent)
    tables.put_totals()
    return member.close()


def migrate(directory):
    member = Member(directory)
    before_bytes, began_s = own_bytes(), time.thread_time()
    member.apply(entries.RaiseVersion(3))
    while not member.state.totals.migrated_index:
        member.apply(entries.Migrate())
    while not member.state.tables.sizes.is_settled:
        member.apply(entries.PropagateSizes())
    found = {"s": time.thread_time() - began_s, "memory": own_bytes() - before_bytes}
    member.kv.commit()
    found["state"] = member.kv.used_bytes()
    delete_and_purge(member)
    member.close()
    return found | {"longest_ms": member.longest_ms}


def delete_and_purge(member):
    """Simulate ``rm -r`` with write-back, and the expiry of the hourly trash directory."""
    state = member.state
    session = member.apply(entries.StartSession(bytes(16), "bench", 1)).session
    log = member.apply(BeginLog(0), session).log
    files = (one for one in state.tables.names.all() if one[2].kind == Kind.FILE)
    changes = [
        BatchedChange(meta.Unlink.METHOD, [*one[:2]], 0)
        for _, one in zip(range(DELETED), files, strict=False)
    ]
    files.close()
    for batch, at in enumerate(range(0, len(changes), REINTEGRATED_AT_ONCE_MAX), 1):
        member.apply(Reintegrate(log, batch, changes[at : at + REINTEGRATED_AT_ONCE_MAX]), session)
    for _ in range(2):
        while state.has_orphans() or state.has_leftovers():
            member.apply(entries.Reap(state.orphans()[:REAPED_AT_ONCE]))
        for hour in [*state.tables.trash.tree.hours(1)]:
            member.apply(entries.PurgeHour(1, hour.number))


def main(counts):
    gc.set_threshold(*COLLECT_AFTER)  # as in a server's process
    for count in counts:
        with tempfile.TemporaryDirectory(prefix="tidefs-bench.") as name:
            directory = str(Path(name))
            before_bytes = apart(lambda count=count, directory=directory: fill(directory, count))
            found = apart(lambda directory=directory: migrate(directory))
        longest = ", ".join(
            f"{kind} {ms:.0f}" for kind, ms in found["longest_ms"].items() if ms > 2
        )
        sys.stdout.write(
            f"{count:,} files: {found['s']:.1f} s, {found['memory'] / 2**20:.0f} MiB of memory,"
            f" state from {before_bytes / 2**20:.0f} to {found['state'] / 2**20:.0f} MiB;"
            f" longest entries in ms: {longest}\n"
        )


if __name__ == "__main__":
    main([int(one) for one in sys.argv[1:]] or [100_000, 1_000_000])
