"""Which snapshots a schedule makes, and which it removes."""

from datetime import UTC, datetime

from tidefs.fs.messages.snapshots import Schedule
from tidefs.metaserver.service.snapshot_schedule import due

HOUR_NS = 3_600 * 10**9
NOON_NS = int(datetime(2026, 3, 1, 12, 30, tzinfo=UTC).timestamp()) * 10**9


def test_the_first_ones_are_made_at_once():
    found = due(Schedule(5, 2, 1), [b"mine"], NOON_NS)
    assert found == ([b"hourly-2026-03-01T12Z", b"daily-2026-03-01Z"], [])
    assert due(Schedule(5, 2, 1), found.made, NOON_NS + HOUR_NS // 3) == ([], [])


def test_the_oldest_ones_go_and_others_stay():
    names, schedule = [b"mine", b"hourly"], Schedule(5, 3, 2)
    for hour in range(60):
        made, removed = due(schedule, names, NOON_NS + hour * HOUR_NS)
        names = [name for name in [*names, *made] if name not in removed]
    assert names[:2] == [b"mine", b"hourly"]
    assert sorted(names[2:]) == [
        *(b"daily-2026-03-02Z", b"daily-2026-03-03Z"),
        *(b"hourly-2026-03-03T21Z", b"hourly-2026-03-03T22Z", b"hourly-2026-03-03T23Z"),
    ]


def test_nothing_is_made_up_for_after_a_pause():
    names = due(Schedule(5, 24, 0), [], NOON_NS).made
    assert due(Schedule(5, 24, 0), names, NOON_NS + 10 * HOUR_NS).made == [b"hourly-2026-03-01T22Z"]


def test_a_clock_that_was_set_back_removes_nothing():
    names = [b"hourly-2026-03-01T12Z"]
    assert due(Schedule(5, 1, 0), names, NOON_NS - 5 * HOUR_NS) == ([], [])
