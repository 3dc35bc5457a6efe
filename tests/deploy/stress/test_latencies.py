"""Histograms give close quantiles, and a series stays small however long a test runs."""

import pytest
from tidefs.deploy.fstest.stress.latencies import INTERVALS_MAX, Histogram, Series


def histogram_of(*seconds):
    histogram = Histogram()
    for one in seconds:
        histogram.observe(one, failed=False)
    return histogram


@pytest.mark.parametrize(("fraction", "exact"), [(0.5, 0.5), (0.99, 0.99), (1, 1)])
def test_a_quantile_is_at_most_one_bucket_too_high(fraction, exact):
    histogram = histogram_of(*(number / 1000 for number in range(1, 1001)))
    assert exact <= histogram.quantile_s(fraction) <= min(1, exact * 1.19)


def test_an_empty_histogram_and_a_zero_latency():
    assert Histogram().quantile_s(0.5) == histogram_of(0).quantile_s(0.5) == 0


def test_a_day_fits_into_the_intervals_and_loses_no_operation():
    series = Series(began_s=100)
    for second in range(0, 86_400, 7):
        series.add("data", 100 + second, histogram_of(30 if second == 700 else 0.001))
    intervals = series.workloads["data"]
    assert INTERVALS_MAX // 2 <= len(intervals) <= INTERVALS_MAX
    assert series.total("data").count == len(range(0, 86_400, 7))
    assert [at for at, one in intervals.items() if one.longest_s == 30] == [
        700 // series.interval_s
    ]
