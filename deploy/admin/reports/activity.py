"""Computes the load of clients and volumes per interval from the leader's cumulative counters."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, NamedTuple

import trio
from msgspec.structs import replace

from ....fs.messages.monitoring import WATCH_MS, Activity, ActivityRow, Load

POLL_MAX_S = WATCH_MS / 1000 / 6
"""A longer interval consists of several polls, which keep the measurement alive."""


class Interval(NamedTuple):
    """The load during ``seconds``. ``interrupted``: the leader changed, and a part of the interval
    was not measured."""

    seconds: float
    rows: list[ActivityRow]
    interrupted: bool

    def as_builtins(self) -> dict[str, Any]:
        """Rates by client, by volume and by both, the busiest first."""
        return {
            "seconds": round(self.seconds, 3),
            "interrupted": self.interrupted,
            "unreported_sessions": [],  # a released key
            "clients": self._grouped(_client),
            "volumes": self._grouped(_volume),
            "client_volumes": self._grouped(lambda row: _client(row) | _volume(row)),
        }

    def total(self) -> dict[str, Any]:
        """The rates of the whole cluster."""
        return self._rates(self.rows)

    def _grouped(self, identify: Callable[[ActivityRow], dict[str, Any]]) -> list[dict[str, Any]]:
        groups: dict[tuple[tuple[str, Any], ...], list[ActivityRow]] = {}
        for row in self.rows:
            groups.setdefault(tuple(identify(row).items()), []).append(row)
        found = [dict(key) | self._rates(rows) for key, rows in groups.items()]
        return sorted(
            found, key=lambda rates: -rates["metadata_ops_per_s"] - rates["data_ops_per_s"]
        )

    def _rates(self, rows: list[ActivityRow]) -> dict[str, Any]:
        metadata = _sum(row.metadata for row in rows)
        data = _sum(row.data for row in rows)
        both = metadata.plus(data)
        return {
            "metadata_ops_per_s": round(metadata.operations / self.seconds, 3),
            "metadata_latency_ms": _mean_latency_ms(metadata),
            "data_ops_per_s": round(data.operations / self.seconds, 3),
            "data_latency_ms": _mean_latency_ms(data),
            "read_bytes_per_s": round(both.read_bytes / self.seconds),
            "written_bytes_per_s": round(both.written_bytes / self.seconds),
        }


def _client(row: ActivityRow) -> dict[str, Any]:
    return {"host": row.host, "session": row.session or None, "pid": row.pid or None}


def _volume(row: ActivityRow) -> dict[str, Any]:
    return {"volume": row.volume or None}


def _sum(loads: Iterable[Load]) -> Load:
    total = Load()
    for load in loads:
        total = total.plus(load)
    return total


def _mean_latency_ms(load: Load) -> float | None:
    return round(load.latency_us / load.operations / 1000, 3) if load.operations else None


class ActivityWatch:
    """Measures successive intervals. ``call`` sends ``GetActivity`` to the current leader."""

    def __init__(self, query: Callable[[], Awaitable[Activity]]) -> None:
        self._query = query
        self._last: Activity | None = None

    async def measure(self, seconds: float) -> Interval:
        """The next interval. It is extended until at least a part of it has been measured."""
        before = self._last or await self._query()
        rows: list[ActivityRow] = []
        measured_us = 0
        interrupted = False
        deadline = trio.current_time() + seconds
        while measured_us <= 0 or trio.current_time() < deadline:
            left_s = deadline - trio.current_time()
            await trio.sleep(min(POLL_MAX_S, left_s if left_s > 0 else seconds))
            now = await self._query()
            if now.measurement == before.measurement:
                rows = _merged([*rows, *_difference(now, before)])
                measured_us += now.elapsed_us - before.elapsed_us
            else:
                interrupted = True
            before = now
        self._last = before
        return Interval(measured_us / 1e6, rows, interrupted)


def _difference(now: Activity, before: Activity) -> Iterable[ActivityRow]:
    earlier = {(row.session, row.volume_root): row for row in before.rows}
    for row in now.rows:
        old = earlier.get((row.session, row.volume_root))
        if old != row:
            yield row if old is None else _plus(row, old, -1)


def _merged(rows: list[ActivityRow]) -> list[ActivityRow]:
    found: dict[tuple[int, int], ActivityRow] = {}
    for row in rows:
        key = row.session, row.volume_root
        found[key] = _plus(found[key], row, 1) if key in found else row
    return list(found.values())


def _plus(row: ActivityRow, other: ActivityRow, factor: int) -> ActivityRow:
    return replace(
        row,
        metadata=row.metadata.plus(other.metadata, factor),
        data=row.data.plus(other.data, factor),
    )
