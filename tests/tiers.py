"""Which tests each tier runs: ``pytest --tier quick``, ``ci``, ``full`` or ``exhaustive``.

The first rule that applies to a case decides whether it is *basic*:

1. The marker ``exhaustive``: only that tier runs it, with the other tests of the same file.
2. The marker ``full``, ``slow`` or ``outside_ci``: it is not basic.
3. The marker ``smoke``: it is basic.
4. Any other case is basic unless it needs server processes.

The quick tier has the basic cases. ``make test`` collects only the paths in ``quick.txt``. The CI
tier has all basic cases, those with the marker ``ci``, and each scene of each function in ``CORE``.
It has no case with the marker ``outside_ci``.
"""

import random
from collections import defaultdict

import pytest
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
    chosen = set(filter(_is_basic, items))
    if tier == "ci":
        items = [item for item in items if not _has(item, "outside_ci")]
        chosen.update(item for item in items if _has(item, "ci"))
        for function, cases in _by_function(items).items():
            if function.startswith(CORE):
                chosen.update(_for_missing_scenes(cases, chosen))
    return chosen


def function_of(case):
    """A node id of pytest without its parameters."""
    return case.partition("[")[0]


def _by_function(items):
    functions = defaultdict(list)
    for item in items:
        functions[function_of(item.nodeid)].append(item)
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


def _is_basic(item):
    if _has(item, "slow", "full", "outside_ci"):
        return False
    return _has(item, "smoke") or SERVER_PROCESSES not in item.fixturenames


def _has(item, *markers):
    return any(marker.name in markers for marker in item.iter_markers())


def full(value):
    """A parameter that is not basic."""
    return pytest.param(value, marks=pytest.mark.full)


def ci(value):
    """A parameter that ``make test-ci`` runs, even outside ``CORE``."""
    return pytest.param(value, marks=pytest.mark.ci)


def exhaustive(value):
    """A parameter that only ``make test-exhaustive`` runs."""
    return pytest.param(value, marks=pytest.mark.exhaustive)


def seeds(count, *, quick):
    """The seeds as parameters; only the first ``quick`` are basic."""
    return [seed if seed < deep(quick) else full(seed) for seed in range(deep(count))]
