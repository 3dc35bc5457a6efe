"""Which tests each tier runs: ``pytest --tier quick``, ``ci``, ``full`` or ``exhaustive``.

The first rule that applies to a case decides whether the quick tier runs it:

1. The marker ``exhaustive``: only that tier, which also runs the other tests of the same file.
2. The marker ``full`` or ``slow``: the full tier, which includes the CI tier.
3. The marker ``smoke``: the quick tier.
4. The case needs server processes: the full tier.
5. The quick tier has as many cases of the function as fit into its budget: see ``costs.py``.

The CI tier has the quick tier, the cases with the marker ``ci``, and each scene of each function in
``CORE``, whatever it costs.
"""

import random
from collections import defaultdict

import pytest
from tidefs.tests import costs
from tidefs.tests.depth import deep

TIERS = ("quick", "ci", "full", "exhaustive")
CORE = ("tests/chunkserver/", "tests/client/", "tests/fs/", "tests/metaserver/", "tests/sim/")
SEED_PARAMETERS = frozenset({"seed", "part"})
"""Cases that differ only in these parameters are the same scene. A part is a range of seeds."""
SERVER_PROCESSES = "_clean_machine"
"""The fixture behind every cluster of processes."""


def select(tier, items):
    """The set of the cases that a tier runs."""
    if tier == "exhaustive":
        files = {item.path for item in items if _has(item, "exhaustive")}
        return {item for item in items if item.path in files}
    items = [item for item in items if not _has(item, "exhaustive")]
    if tier == "full":
        return set(items)
    chosen = {item for item in items if _has(item, "smoke") and not _is_excluded(item)}
    table = costs.read()
    for function, cases in _by_function(filter(has_budget, items)).items():
        chosen.update(costs.affordable(cases, table.get(function, 0)))
    if tier == "ci":
        chosen.update(item for item in items if _has(item, "ci"))
        for function, cases in _by_function(items).items():
            if function.startswith(CORE):
                chosen.update(_for_missing_scenes(cases, chosen))
    return chosen


def _by_function(items):
    functions = defaultdict(list)
    for item in items:
        functions[costs.function_of(item.nodeid)].append(item)
    return functions


def _for_missing_scenes(cases, chosen):
    """A fixed sample of a function's cases, with the scenes that ``chosen`` lacks."""
    # The shuffle gives the scenes different seeds.
    scenes = {case: _scenes_of(case) for case in random.Random(0).sample(cases, len(cases))}
    missing = set().union(*scenes.values())
    missing.difference_update(*(scenes[case] for case in cases if case in chosen))
    sample = []
    while missing:
        sample.append(max(scenes, key=lambda case: len(scenes[case] & missing)))
        missing -= scenes[sample[-1]]
    return sample


def _scenes_of(case):
    """A scene is a combination of values. With the marker ``crossed``, it is a single value."""
    parameters = case.callspec.params if hasattr(case, "callspec") else {}
    if not _has(case, "crossed") and SEED_PARAMETERS.isdisjoint(parameters):
        return {case}
    values = {(name, repr(parameters[name])) for name in parameters.keys() - SEED_PARAMETERS}
    return values if _has(case, "crossed") else {frozenset(values)}


def has_budget(item):
    """Whether the cost of a case decides on its tier."""
    return not (_is_excluded(item) or _has(item, "smoke") or SERVER_PROCESSES in item.fixturenames)


def _is_excluded(item):
    return _has(item, "slow", "full", "exhaustive")


def _has(item, *markers):
    return any(marker.name in markers for marker in item.iter_markers())


def full(value):
    """A parameter that ``make test`` omits."""
    return pytest.param(value, marks=pytest.mark.full)


def ci(value):
    """A parameter that ``make test-ci`` runs, even outside ``CORE``."""
    return pytest.param(value, marks=pytest.mark.ci)


def exhaustive(value):
    """A parameter that only ``make test-exhaustive`` runs."""
    return pytest.param(value, marks=pytest.mark.exhaustive)


def seeds(count, *, quick):
    """The seeds as parameters; ``make test`` runs at most the first ``quick``."""
    return [seed if seed < deep(quick) else full(seed) for seed in range(deep(count))]
