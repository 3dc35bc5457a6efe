"""The CPU time and memory that an idle leader spends on chunks.

The leader's chunk management runs in isolation, on a virtual clock that jumps from one deadline to
the next, so idle time costs nothing.
"""

import tempfile
import time
from pathlib import Path
from typing import Any

import trio
import trio.testing
from growth_state import CLUSTER, SERVERS, Synthetic, apart, own_bytes, reports
from tidefs.fs.limits import TIB
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.metaserver.chunks.chunk_manager import ChunkManager
from tidefs.metaserver.chunks.maintenance import Maintenance
from tidefs.metaserver.config import MetaserverConfig
from tidefs.metaserver.replication.pause_aware_clock import PauseAwareClock
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue

CHUNKS_PER_FILE = 100
SETTLING_S = 5
WATCHED_S = 22
"""Two polling intervals of the maintenance task."""


class LoneDriver:
    """A fake driver that is always the leader and receives no proposals."""

    async def confirm(self) -> None:
        await trio.lowlevel.checkpoint()

    def has_lease(self, term: int) -> bool:
        return True


class JumpingClock:
    """The virtual time of trio."""

    def monotonic_ns(self) -> int:
        return int(trio.current_time() * 1e9)


def measure(counts: list[int]) -> list[str]:
    """The rows of the table."""
    rows = []
    for count in counts:
        with tempfile.TemporaryDirectory(prefix="tidefs-bench.") as name:
            apart(lambda count=count, name=name: _fill(Path(name), count))
            found = apart(lambda count=count, name=name: _watch(Path(name), count))
        rows += [
            f"| leader idle, {count:,} chunks | CPU ms/s | {found['idle_ms']:,.2f} |",
            f"| scan of all {count:,} chunks after a failover | CPU s | {found['first_s']:,.2f} |",
            f"| memory for {count:,} chunks | bytes each | {found['bytes'] / count:,.0f} |",
        ]
    return rows


def _fill(directory: Path, count: int) -> None:
    kv = LmdbKeyValue(str(directory))
    names = [b"file-%d" % number for number in range(count // CHUNKS_PER_FILE)]
    Synthetic(State(kv), kv.commit).add_files(names, CHUNKS_PER_FILE)
    kv.close()


def _watch(directory: Path, count: int) -> dict[str, float]:
    return trio.run(_idle, directory, count, clock=trio.testing.MockClock(autojump_threshold=0))


async def _idle(directory: Path, count: int) -> dict[str, float]:
    kv = LmdbKeyValue(str(directory))
    state = State(kv)
    config = MetaserverConfig(cluster=CLUSTER, server=1, data="", listen=["unix:/nowhere"])
    clock = PauseAwareClock(JumpingClock(), 10**12)  # type: ignore[arg-type]
    driver: Any = LoneDriver()
    randomness = RealRandomness()
    chunks = ChunkManager(config, state, driver, clock, randomness, 1)
    before = own_bytes()
    for server in SERVERS:
        place = ServerAddress(server, f"host{server}", [])
        chunks.servers.register(place, 1, 100 * TIB, 50 * TIB, clock.now_ns())
        for report in reports(iter(range(1, count + 1))):
            chunks.report(server, report.chunks, last=report.last)
    taken = own_bytes() - before
    maintenance = Maintenance(
        config,
        state,
        driver,
        chunks,
        clock,
        randomness,
        reservations_known=lambda: True,
        sites=dict,
    )
    async with trio.open_nursery() as nursery:
        began = time.process_time()
        nursery.start_soon(chunks.run)
        nursery.start_soon(maintenance.run, lambda: None)
        await trio.sleep(SETTLING_S)
        settled = time.process_time()
        await trio.sleep(WATCHED_S)
        idle_s = time.process_time() - settled
        assert maintenance.summary.chunks == 0, maintenance.summary
        nursery.cancel_scope.cancel()
    kv.close()
    return {
        "first_s": settled - began,
        "idle_ms": 1000 * idle_s / WATCHED_S,
        "bytes": taken,
    }
