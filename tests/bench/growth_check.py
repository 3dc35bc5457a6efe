"""The cost of checking a metaserver's state, and the delay that it causes in the event loop."""

import os
import tempfile
import time
from pathlib import Path

import trio
from growth_state import Synthetic, apart, own_bytes
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.metaserver.state.check.invariants import findings
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.tables.catalog import Tables
from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue
from tidefs.metaserver.storage.scan_view import ScanView
from tidefs.metaserver.storage.store_lmdb import LmdbStores

CALLS_PER_REQUEST = 5
"""The event loop releases the GIL at each system call, and must reacquire it."""
PAUSE_S = 0.001


def measure(counts: list[int]) -> list[str]:
    """The rows of the table."""
    rows = []
    for count in counts:
        with tempfile.TemporaryDirectory(prefix="tidefs-bench.") as name:
            apart(lambda count=count, name=name: _fill(Path(name), count))
            found = apart(lambda name=name: trio.run(_check, Path(name)))
        rows += [
            f"| check of the state, {count:,} files | s | {found['s']:,.0f} |",
            f"| memory for the check | MiB | {found['bytes'] / 2**20:,.0f} |",
            f"| longest event loop iteration during the check | ms | {found['turn_ms']:,.1f} |",
        ]
    return rows


def _fill(directory: Path, count: int) -> None:
    kv = LmdbKeyValue(str(directory))
    Synthetic(State(kv), kv.commit).add_files([b"file-%d" % number for number in range(count)])
    kv.close()


async def _check(directory: Path) -> dict[str, float]:
    store = await LmdbStores(RealDisk(str(directory)), str(directory), "bench").open_copy(
        "data.mdb"
    )
    turns_s = [0.0]
    before, began = own_bytes(), time.monotonic()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_serve, turns_s)
        assert not await store.examine(_look)
        nursery.cancel_scope.cancel()
    took_s, used = time.monotonic() - began, own_bytes() - before
    store.close()
    return {"s": took_s, "bytes": used, "turn_ms": max(turns_s) * 1000}


def _look(read: ScanView) -> int:
    return sum(1 for _ in findings(Tables(read)))


async def _serve(turns_s: list[float]) -> None:
    """Simulate the event loop of a leader that serves small requests."""
    while True:
        began = time.monotonic()
        for _ in range(CALLS_PER_REQUEST):
            os.sched_yield()
        turns_s.append(time.monotonic() - began)
        await trio.sleep(PAUSE_S)
