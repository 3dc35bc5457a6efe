"""`medians.py` produces the figures of the manual."""

import click
import pytest
from tidefs.tests.bench.medians import merge


def test_each_figure_gets_its_own_median_with_two_digits():
    rounds = [
        "| 128 KiB, shuffled-8 | 999 | 0.0456 | 3.04 | -1 |",
        "| 128 KiB, shuffled-8 | 1,260 | 0.01 | 2 | -3 |",
        "| 128 KiB, shuffled-8 | 90,000 | 0.9 | 7 | 5 |",
    ]
    assert merge(rounds) == "| 128 KiB, shuffled-8 | 1,300 | 0.046 | 3.0 | -1.0 |"


def test_rounds_with_different_rows_are_refused():
    with pytest.raises(click.ClickException, match="differ"):
        merge(["read 1, write 2", "write 2, read 1"])
