"""Decides which snapshots a schedule creates and deletes. Pure.

The name of a scheduled snapshot contains its date in UTC: ``hourly-2026-12-22T17Z``. So the leader
needs no other record. Periods without a leader get no snapshot afterwards.

Dates come from a clock that may be wrong now or may have been wrong earlier, and the two cases are
indistinguishable. So snapshots are counted only against the *current series*: those whose dates
lead up to the present without a long gap. The others are deleted when the current series overflows.
By then the clock has been steady for the whole retention period, so each of them is older than that
period, whatever its date.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from ...fs.messages.snapshots import Schedule

GAP_MAX = timedelta(days=30)
"""A longer gap between two dates ends a series."""
_EPOCH = datetime(1970, 1, 1)

HOURLY, DAILY = b"hourly-", b"daily-"
_FORMATS = {HOURLY: "%Y-%m-%dT%HZ", DAILY: "%Y-%m-%dZ"}


class Due(NamedTuple):
    """The names of snapshots to create, and of those to delete afterwards."""

    to_create: list[bytes]
    removed: list[bytes]


def due(schedule: Schedule, names: Sequence[bytes], wall_ns: int) -> Due:
    """The work for a directory whose scheduled snapshots have these names, in order of creation."""
    now = _date(wall_ns)
    current = [kind + now.strftime(_FORMATS[kind]).encode() for kind, _ in _kinds(schedule)]
    to_create = [name for name in current if name not in names]
    return Due(to_create, expired(schedule, [*names, *to_create], wall_ns))


def expired(schedule: Schedule, names: Sequence[bytes], wall_ns: int) -> list[bytes]:
    """The snapshots to delete, in order. Snapshots of a kind that is not scheduled are
    preserved."""
    found: list[bytes] = []
    for kind, most in _kinds(schedule):
        dates = _dates(kind, names)
        series = _current_series(dates, _date(wall_ns))
        members = set(series)
        others = [name for name in dates if name not in members]
        found += others + series[:-most] if len(series) > most else others[:-most]
    return found


def _kinds(schedule: Schedule) -> list[tuple[bytes, int]]:
    kinds = (HOURLY, schedule.hourly), (DAILY, schedule.daily)
    return [(kind, most) for kind, most in kinds if most]


def _date(wall_ns: int) -> datetime:
    return _EPOCH + timedelta(seconds=wall_ns // 10**9)


def _dates(kind: bytes, names: Iterable[bytes]) -> dict[bytes, datetime]:
    dates = {}
    for name in names:
        if name.startswith(kind) and name.endswith(b"Z"):
            try:
                date = datetime.fromisoformat(name[len(kind) : -1].decode())
            except ValueError:
                continue
            dates[name] = date.replace(tzinfo=None)
    return dates


def _current_series(dates: dict[bytes, datetime], now: datetime) -> list[bytes]:
    """The names in the current series, the oldest first."""
    series, later = [], now
    for name in sorted(dates, key=dates.__getitem__, reverse=True):
        if dates[name] <= now:
            if later - dates[name] > GAP_MAX:
                break
            series.append(name)
            later = dates[name]
    return series[::-1]
