"""Which tests each tier runs: ``pytest --tier quick``, ``full`` or ``exhaustive``.

The first rule that applies to a case decides:

1. The marker ``exhaustive``: only that tier, which also runs the other tests of the same file.
2. The marker ``full`` or ``slow``: the full tier, which includes the quick tier.
3. The marker ``smoke``: the quick tier.
4. The case needs server processes: the full tier.
5. The quick tier has as many cases of the function as fit into its budget: see ``costs.py``.
"""

from collections import defaultdict

import pytest
from tidefs.tests import costs
from tidefs.tests.depth import deep

TIERS = ("quick", "full", "exhaustive")
SERVER_PROCESSES = "_clean_machine"
"""The fixture behind every cluster of processes."""


def select(tier, items):
    """The set of the cases that a tier runs."""
    if tier == "exhaustive":
        files = {item.path for item in items if _has(item, "exhaustive")}
        return {item for item in items if item.path in files}
    if tier == "full":
        return {item for item in items if not _has(item, "exhaustive")}
    chosen = {item for item in items if _has(item, "smoke") and not _is_excluded(item)}
    functions = defaultdict(list)
    for item in filter(has_budget, items):
        functions[costs.function_of(item.nodeid)].append(item)
    table = costs.read()
    for function, cases in functions.items():
        chosen.update(costs.affordable(cases, table.get(function, 0)))
    return chosen


def has_budget(item):
    """Whether the cost of a case decides on its tier."""
    return not (_is_excluded(item) or _has(item, "smoke") or SERVER_PROCESSES in item.fixturenames)


def _is_excluded(item):
    return _has(item, "slow", "full", "exhaustive")


def _has(item, *markers):
    return any(marker.name in markers for marker in item.iter_markers())


def full(value):
    """A parameter that only ``make test-full`` runs."""
    return pytest.param(value, marks=pytest.mark.full)


def exhaustive(value):
    """A parameter that only ``make test-exhaustive`` runs."""
    return pytest.param(value, marks=pytest.mark.exhaustive)


def seeds(count, *, quick):
    """The seeds as parameters; ``make test`` runs at most the first ``quick``."""
    return [seed if seed < deep(quick) else full(seed) for seed in range(deep(count))]
