"""Which tests ``make test`` runs, and which only ``make test-full``.

A test that needs server processes is in the second tier unless it is marked ``smoke``, so new tests
of that kind do not lengthen ``make test``. The markers ``slow`` and ``full`` take precedence.
"""

import pytest
from tidefs.tests.depth import deep

SERVER_PROCESSES = "_clean_machine"
"""The fixture behind every cluster of processes."""


def is_full_only(item):
    """Whether ``make test`` leaves a test out."""
    if any(map(item.get_closest_marker, ("slow", "full", "exhaustive"))):
        return True
    return SERVER_PROCESSES in item.fixturenames and not item.get_closest_marker("smoke")


def full(value):
    """A parameter that only ``make test-full`` runs."""
    return pytest.param(value, marks=pytest.mark.full)


def exhaustive(value):
    """A parameter that only ``make test-exhaustive`` runs."""
    return pytest.param(value, marks=pytest.mark.exhaustive)


def seeds(count, *, quick):
    """The seeds as parameters; ``make test`` runs only the first ``quick``."""
    return [seed if seed < deep(quick) else full(seed) for seed in range(deep(count))]
