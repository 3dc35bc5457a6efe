"""Which snapshots a schedule creates, and which it removes."""

from datetime import UTC, datetime

import pytest
from tidefs.fs.messages.snapshots import Schedule
from tidefs.metaserver.service.snapshot_schedule import due

HOUR_NS = 3_600 * 10**9
YEAR_H = 365 * 24
NOON_NS = int(datetime(2026, 3, 1, 12, 30, tzinfo=UTC).timestamp()) * 10**9


def test_first_snapshots_are_created_at_once():
    found = due(Schedule(5, 2, 1), [b"mine"], NOON_NS)
    assert found == ([b"hourly-2026-03-01T12Z", b"daily-2026-03-01Z"], [])
    assert due(Schedule(5, 2, 1), found.to_create, NOON_NS + HOUR_NS // 3) == ([], [])


def test_oldest_scheduled_snapshots_are_removed_and_others_stay():
    names, schedule = [b"mine", b"hourly"], Schedule(5, 3, 2)
    for hour in range(60):
        to_create, removed = due(schedule, names, NOON_NS + hour * HOUR_NS)
        names = [name for name in [*names, *to_create] if name not in removed]
    assert names[:2] == [b"mine", b"hourly"]
    assert sorted(names[2:]) == [
        b"daily-2026-03-02Z",
        b"daily-2026-03-03Z",
        b"hourly-2026-03-03T21Z",
        b"hourly-2026-03-03T22Z",
        b"hourly-2026-03-03T23Z",
    ]


def test_missed_snapshots_are_not_created_after_a_pause():
    names = due(Schedule(5, 24, 0), [], NOON_NS).to_create
    assert due(Schedule(5, 24, 0), names, NOON_NS + 10 * HOUR_NS).to_create == [
        b"hourly-2026-03-01T22Z"
    ]


def test_a_clock_that_was_set_back_removes_nothing():
    names = [b"hourly-2026-03-01T12Z"]
    assert due(Schedule(5, 1, 0), names, NOON_NS - 5 * HOUR_NS).removed == []


def after(schedule, names, hours):
    """The snapshots after a run at each of these hours, counted from noon."""
    for hour in hours:
        to_create, removed = due(schedule, names, NOON_NS + hour * HOUR_NS)
        names = [name for name in [*names, *to_create] if name not in removed]
    return names


@pytest.mark.parametrize("error_h", [YEAR_H, -YEAR_H])
@pytest.mark.parametrize("wrong_for_h", [1, 5, 6])
def test_wrongly_dated_snapshots_replace_no_good_ones(error_h, wrong_for_h):
    schedule = Schedule(5, 6, 1)
    good = after(schedule, [], range(-8, 0))
    names = after(schedule, good, range(error_h, error_h + wrong_for_h))
    assert {*good} < {*names}
    names = after(schedule, names, [wrong_for_h, 12])
    assert sorted(names) == sorted(after(schedule, good, [wrong_for_h, 12]))


@pytest.mark.parametrize("error_h", [YEAR_H, -YEAR_H, 50, -50])
def test_a_schedule_continues_after_a_clock_that_was_wrong_for_long(error_h):
    schedule = Schedule(5, 3, 0)
    names = after(schedule, [], [*range(5), *range(error_h + 5, error_h + 20)])
    assert due(schedule, names, NOON_NS + 100 * HOUR_NS).to_create == [b"hourly-2026-03-05T16Z"]
    assert after(schedule, names, range(100, 104)) == after(schedule, [], range(100, 104))


def test_a_cluster_that_runs_rarely_keeps_a_bounded_number():
    names = after(Schedule(5, 0, 3), [], range(0, 10 * YEAR_H, YEAR_H))
    assert [name[6:10] for name in names] == [b"2032", b"2033", b"2034", b"2035"]


def test_a_kind_that_is_not_scheduled_is_left_alone():
    hourly = after(Schedule(5, 3, 0), [], range(3))
    assert after(Schedule(5, 0, 1), hourly, [3]) == [*hourly, b"daily-2026-03-01Z"]


def test_names_without_a_date_are_left_alone():
    names = [b"hourly-", b"hourly-Z", b"hourly-\xffZ", b"hourly-2026-13-01T00Z"]
    assert after(Schedule(5, 1, 0), names, range(3))[:-1] == names
