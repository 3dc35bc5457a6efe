"""The simulator detects each deliberately broken product of ``mutations.py``.

The search for each mutation starts at a seed that is known to detect it. After a change of the
product, a later seed may be needed: ``python tests/sim/run.py --seeds 500 --mutation NAME``.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from tidefs.tests.sim.mutations import MUTATIONS

RUN = Path(__file__).with_name("run.py")
SEEDS = 200

CAUGHT_BY = {
    "metaserver-replies-early": 12,
    "metaserver-never-syncs": 2,
    "chunkserver-replies-early": 1,
    "client-closes-early": 85,
    "votes-twice": 39,
    "commits-old-terms": 73,
    "votes-before-sync": 2,
    "reads-without-lease": 4,
    "forgets-replies": 122,
    "locks-outlive-sessions": 2,
    "forgets-waiters": 1,
    "serves-anybody": 3,
    "sees-no-circle": 1,
    "old-tokens": 2,
    "short-leases": 3,
    "unlocks-before-flush": 1,
    "believes-its-cache": 2,
    "forgets-no-locks": 14,
    "takes-late-writes": 9,
    "hears-no-notice": 10,
    "appends-without-turn": 2,
    "reads-its-cache": 5,
    "writes-later": 10,
    "shows-its-own": 39,
    "believes-attributes": 6,
    "opens-what-it-knows": 5,
    "closes-without-flush": 4,
    "trusts-for-an-hour": 15,
    "shows-old-pages": 1,
    "ignores-recalls": 3,
    "lets-go-while-it-reads": 13,
    "believes-after-its-lease": 70,
    "clocks-drift-too-far": 9,
    "keeps-promises": 4,
    "writes-without-claim": 6,
    "recalls-nothing": 3,
    "recalls-late": 12,
    "forgets-who-goes": 36,
    "awaits-nobody": 2,
    "syncs-nothing": 74,
    "tells-bytes-first": 72,
    "publishes-in-two-steps": 6,
    "forgets-to-publish": 2,
    "reads-the-newest": 2,
    "believes-its-disk": 8,
    "breaks-no-callback": 9,
    "forgets-who-was-idle": 1,
    "closes-under-locks-without-a-word": 5,
    "syncs-folders-without-a-word": 56,
    "counts-turns-as-openings": 1,
    "truncates-without-turn": 22,
    "answers-before-it-logs": 1,
    "syncs-no-log": 6,
    "believes-torn-files": 105,
    "takes-lost-requests-for-done": 1,
    "forgets-what-is-being-sent": 3,
    "sends-its-log-backwards": 1,
    "ignores-versions": 8,
    "takes-all-bytes-for-equal": 1,
    "open-files-overwrite": 1,
    "knows-no-file-sets": 1,
}


def violations(mutation, seeds):
    """Yield the violation of each seed, or an empty string. The seeds run lazily in one process."""
    command = [sys.executable, RUN, "--worker", "--mutation", mutation]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as worker:
        for seed in seeds:
            print(seed, file=worker.stdin, flush=True)
            yield json.loads(worker.stdout.readline())["violation"]


def test_each_mutation_has_a_seed():
    assert set(CAUGHT_BY) == set(MUTATIONS)


@pytest.mark.parametrize("mutation", sorted(MUTATIONS))
def test_the_patch_of_a_mutation_applies(mutation):
    with MUTATIONS[mutation].patched():
        pass


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("mutation", sorted(CAUGHT_BY))
def test_a_mutation_is_caught(mutation):
    first = CAUGHT_BY[mutation]
    found = next(filter(None, violations(mutation, range(first, first + SEEDS))), "")
    assert found, f"{SEEDS} seeds did not detect the mutation"
    assert not re.search(r"(Attribute|Import|Name|Type)Error", found), "the mutation is outdated"
