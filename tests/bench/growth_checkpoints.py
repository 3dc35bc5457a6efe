"""What a checkpoint costs when few of many files have changed since the last one."""

import tempfile
import time
from pathlib import Path

import trio
from growth_state import CLUSTER, ROOT, Synthetic, apart
from tidefs.fs.limits import MIB
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.storage.checkpoint import Checkpoints
from tidefs.metaserver.storage.log import Log
from tidefs.metaserver.storage.store import Store
from tidefs.metaserver.storage.store_lmdb import LmdbStores

CHANGED = 1_000


def measure(counts: list[int]) -> list[str]:
    """The rows of the table."""
    rows = []
    for count in counts:
        with tempfile.TemporaryDirectory(prefix="tidefs-bench.") as name:
            found = apart(lambda count=count, name=name: trio.run(_checkpoint, name, count))
        what = f"checkpoint of {count:,} files, {CHANGED:,} changed"
        rows += [
            f"| {what} | s | {found['took_s']:,.2f} |",
            f"| {what} | CPU s | {found['cpu_s']:,.2f} |",
            f"| {what} | MiB written | {found['bytes'] / MIB:,.1f} |",
        ]
    return rows


async def _checkpoint(directory: str, count: int) -> dict[str, float]:
    disk = RealDisk(directory)
    store = await LmdbStores(disk, directory, CLUSTER).open_empty()
    state = State(store.kv)
    Synthetic(state, store.commit).add_files([b"file-%d" % number for number in range(count)])
    checkpoints = Checkpoints(disk, CLUSTER)
    await checkpoints.make(store, 1, 1)
    _change(store, state, count)
    oplog = await Log.open(disk, CLUSTER)
    began, used, written = time.perf_counter(), time.process_time(), _written()
    store.commit()
    if not await checkpoints.add_changes(store, 2, 1, oplog):  # most of a small state has changed
        await checkpoints.make(store, 2, 1)
    found = {
        "took_s": time.perf_counter() - began,
        "cpu_s": time.process_time() - used,
        "bytes": _written() - written,
    }
    store.close()
    oplog.close()
    return found


def _change(store: Store, state: State, count: int) -> None:
    """Change some files, spread evenly over the inode table."""
    inodes = state.tables.inodes
    for number in range(CHANGED):
        inode = inodes.require(ROOT + 1 + number * count // CHANGED)
        inode.changed(7)
        inodes.put(inode)


def _written() -> int:
    """The bytes that this process has passed to write(2) and related calls."""
    lines = Path("/proc/self/io").read_text().splitlines()
    return int(next(line.split()[1] for line in lines if line.startswith("wchar:")))
