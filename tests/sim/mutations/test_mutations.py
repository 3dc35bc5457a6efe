"""The simulator detects each deliberately broken product of ``catalog.py``.

A seed detects a mutation if it fails with the expected message, and passes in its control run: with
the same options and set-up, but without the defect. Any change of the product alters what a seed
replays, so the search starts at a known seed, and continues with the following ones.
"""

import json
import re
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
from tidefs.deploy.fstest.stress.checkers.appended import COMPLETE, INTACT
from tidefs.deploy.fstest.stress.checkers.locked_counter import NO_LOST_UPDATE
from tidefs.tests.sim.mutations.catalog import MUTATIONS

RUN = Path(__file__).parents[1] / "run.py"
SEEDS = 200

LOST_ENTRY = r"applied another entry than|log/\d+\.log .*: stored data is damaged"
EARLY_EXPIRY = "is ended for its silence"
NO_ORDER = "the history is not linearizable"
NOWHERE = r"update \d+ of c\d is nowhere"
WRONG_TREE = "the tree is not what it must be"
STUCK = "waits for a stuck file"
UNREPORTED = "is lost, and salvage has not received it|is neither in place"
OUTDATED = "but since its last sync"
UNSYNCED = rf"{COMPLETE}|but \d+ are synced"

CAUGHT_BY = {
    "metaserver-replies-early": (1, LOST_ENTRY),
    "metaserver-never-syncs": (1, LOST_ENTRY),
    "chunkserver-replies-early": (3, r"nothing new of: w\d fsync|byte \d+ is|its data is lost"),
    "calls-streams-synced": (29, "do not match their checksum"),
    "applies-the-first-patch-only": (11, r"byte \d+ is"),
    "serves-suspect-replicas": (1, "which may have lost writes"),
    "trusts-the-end-of-the-journal": (2, r"byte \d+ is"),
    "verifies-no-unsynced-block": (40, r"byte \d+ is"),
    "reports-no-damage": (6, "nothing new of|do not come to an end"),
    "needs-its-hints": (1, "reading boot"),
    "client-closes-early": (1, r"the size is \d+, allowed is"),
    "votes-twice": (1, r"assert .* stored.vote in"),
    "commits-old-terms": (3, "could lead without it"),
    "votes-before-sync": (1, "could vote twice"),
    "reads-without-lease": (6, NO_ORDER),
    "forgets-replies": (1, NO_ORDER),
    "checks-no-write-back": (1, f"STALE_HANDLE|{NO_ORDER}"),
    "sends-unchecked-reads": (1, f"STALE_HANDLE|{NO_ORDER}"),
    "trusts-unsynced-copies": (1, f"STALE_HANDLE|{NO_ORDER}"),
    "needs-the-whole-log": (3, "tidefs cluster replace"),
    "locks-outlive-sessions": (1, "the lock table: (the state has also|.* for a silent session)"),
    "forgets-waiters": (1, "nothing is in its way"),
    "serves-anybody": (1, "is served before"),
    "sees-no-circle": (1, "for its own owner: a deadlock"),
    "old-tokens": (1, "grants .* with the token"),
    "short-leases": (1, EARLY_EXPIRY),
    "unlocks-before-flush": (1, NO_LOST_UPDATE),
    "believes-its-cache": (1, NO_LOST_UPDATE),
    "forgets-no-locks": (1, NO_LOST_UPDATE),
    "takes-late-writes": (1, NO_LOST_UPDATE),
    "hears-no-notice": (1, "nothing new of: l.* waits"),
    "appends-without-turn": (1, f"{COMPLETE}|{INTACT}"),
    "reads-its-cache": (3, NO_ORDER),
    "writes-later": (2, NO_ORDER),
    "shows-its-own": (2, NO_ORDER),
    "believes-attributes": (1, NO_ORDER),
    "opens-what-it-knows": (1, NO_ORDER),
    "closes-without-flush": (3, NO_ORDER),
    "trusts-for-an-hour": (2, NO_ORDER),
    "shows-old-pages": (1, r"for mount \d+, which wrote"),
    "waits-for-stranded-reads": (1, "waits for another mount's stranded call"),
    "never-parks": (1, STUCK),
    "reports-no-stuck-file": (1, STUCK),
    "reads-past-stuck-files": (2, "reads a stuck file without its last writes"),
    "snapshots-everything": (1, STUCK),
    "retains-removed-names": (1, NO_ORDER),
    "retains-absent-names": (4, NO_ORDER),
    "logs-declined-leases": (1, "nothing new of: c0 is reintegrating"),
    "ignores-recalls": (1, NO_ORDER),
    "lets-go-while-it-reads": (1, NO_ORDER),
    "believes-after-its-lease": (2, NO_ORDER),
    "clocks-drift-too-far": (2, EARLY_EXPIRY),
    "keeps-promises": (2, NO_ORDER),
    "writes-without-claim": (3, NO_ORDER),
    "recalls-nothing": (1, NO_ORDER),
    "recalls-late": (1, NO_ORDER),
    "forgets-who-goes": (1, NO_ORDER),
    "awaits-nobody": (1, NO_ORDER),
    "syncs-nothing": (4, NO_ORDER),
    "tells-bytes-first": (3, NO_ORDER),
    "publishes-in-two-steps": (1, NO_ORDER),
    "forgets-to-publish": (1, NO_ORDER),
    "reads-the-newest": (2, "again: it was .*, and is"),
    "believes-its-disk": (1, NO_ORDER),
    "breaks-no-callback": (1, NO_ORDER),
    "removes-after-a-loss": (4, "is applied after the loss of"),
    "loses-unrelated-changes": (11, "without a revocation or a conflict"),
    "salvages-no-data": (4, "is applied after the loss of|is neither in place"),
    "leaves-copies-empty": (9, "a copy of .* has version 0|is neither in place"),
    "removes-unseen-versions": (12, "no call that saw it has replaced it"),
    "forgets-who-was-idle": (1, "was taken by .*, and is None"),
    "closes-under-locks-without-a-word": (5, COMPLETE),
    "syncs-folders-without-a-word": (1, r"is taken by \d+ and by"),
    "counts-turns-as-openings": (1, "nobody has these files open"),
    "truncates-without-turn": (5, "at offset 0 of /journal are no record"),
    "reads-lost-copies": (1, f"again: it was .*, and is|{NO_ORDER}"),
    "publishes-lost-writes": (1, NO_ORDER),
    "trusts-closed-copies": (1, NO_ORDER),
    "repairs-no-unsent-file": (4, NOWHERE),
    "rewrites-no-log": (4, NOWHERE),
    "believes-the-disk-cache": (1, NO_ORDER),
    "answers-before-it-logs": (1, NOWHERE),
    "syncs-no-log": (3, f"{NOWHERE}: .* synced=True"),
    "believes-torn-files": (24, NOWHERE),
    "takes-lost-requests-for-done": (1, WRONG_TREE),
    "forgets-what-is-being-sent": (3, "NO_ENTRY.*should have succeeded"),
    "sends-its-log-backwards": (4, WRONG_TREE),
    "ignores-versions": (3, NOWHERE),
    "takes-all-bytes-for-equal": (1, "see different things"),
    "open-files-overwrite": (1, r"version \d+ is lost"),
    "knows-no-file-sets": (1, "is mixed with the main file"),
    "drops-references": (1, r"which inode \d+ shares, is gone|it is missing, but index"),
    "keeps-references": (1, "it counts the alias .*, which does not share it"),
    "never-drains": (1, "has not connected .* it is reintegrating"),
    "never-revalidates": (1, "has not seen a colleague's changes .* it is weakly connected"),
    "fixed-handshake-timeout": (1, "has not mounted"),
    "ages-for-an-hour": (1, "has not sent its changes .* it is weakly connected"),
    "replays-no-last-change": (1, NO_ORDER),
    "replays-no-last-move": (1, UNREPORTED),
    "journals-no-data": (1, UNREPORTED),
    "replays-applied-changes": (1, "without a revocation or a conflict"),
    "replays-no-journal": (1, "has not sent a journal"),
    "assumes-leases-ahead": (2, OUTDATED),
    "believes-it-is-inline": (4, "it is not inline any more"),
    "uploads-repeat-batches": (1, f"uploads/.* holds None, {OUTDATED}"),
    "seals-wrong-parity": (1, "is wrong parity"),
    "rebuilds-zeros": (1, r"byte \d+ is|differs from|is wrong parity"),
    "recovers-no-end": (1, UNSYNCED),
    "shows-the-logged-size": (5, UNSYNCED),
    "cuts-open-tails": (1, UNSYNCED),
    "appends-synced-data-again": (1, r"record \d+ is in .* twice"),
    "reports-synced-data": (1, "the loss of synced data"),
    "conflicts-with-its-recovery": (1, "without a revocation or a conflict"),
}
"""The first seed, and a pattern for the violation."""


@pytest.fixture(scope="module")
def violation():
    """A function from a seed and fields of ``How`` to the violation, or an empty string. All runs
    share one process, whose start costs as much as a run."""
    with subprocess.Popen(
        [sys.executable, RUN, "--worker"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as worker:

        def run(seed, **how):
            print(seed, json.dumps(how), file=worker.stdin, flush=True)
            try:
                return json.loads(worker.stdout.readline())["violation"]
            except BaseException:
                worker.kill()  # or the next test would read this outcome
                raise

        yield run


def detecting_seed(seeds, expected, mutated, control):
    """The first seed with the expected violation. Each seed that fails in any way must pass its
    control run."""
    others = {}
    for seed in seeds:
        found = mutated(seed)
        if found:
            without = control(seed)
            assert not without, f"seed {seed} fails without the mutation: {without}"
        assert not re.search(r"(Attribute|Import|Name|Type)Error", found), f"outdated: {found}"
        if re.search(expected, found):
            return seed
        if found:
            others[seed] = found[-300:]
    raise AssertionError(f"no seed of {seeds} fails with {expected!r}; other violations: {others}")


def test_the_search_needs_the_message_and_skips_no_failing_control_run():
    mutated = ["", "another failure", "an update is lost"].__getitem__
    assert detecting_seed(range(3), "lost", mutated, lambda _: "") == 2
    with pytest.raises(AssertionError, match="another failure"):
        detecting_seed(range(2), "lost", mutated, lambda _: "")
    for seed in 1, 2:
        with pytest.raises(AssertionError, match=f"seed {seed} fails without"):
            detecting_seed(range(3), "lost", mutated, {seed: "a real bug"}.get)


def test_each_mutation_has_a_seed():
    assert set(CAUGHT_BY) == set(MUTATIONS)


@pytest.mark.parametrize("mutation", sorted(MUTATIONS))
def test_the_patch_of_a_mutation_applies(mutation):
    with MUTATIONS[mutation].set_up(), MUTATIONS[mutation].patched():
        pass


@pytest.mark.full
@pytest.mark.timeout(600)
@pytest.mark.parametrize("mutation", sorted(CAUGHT_BY))
def test_a_mutation_is_caught(violation, mutation):
    """`pytest -rP` shows the seed at which the next search should start."""
    first, expected = CAUGHT_BY[mutation]
    mutated = partial(violation, mutation=mutation, explains=False)
    control = partial(violation, mutation=mutation, control=True)
    seed = detecting_seed(range(first, first + SEEDS), expected, mutated, control)
    sys.stdout.write(f"{mutation}: seed {seed}\n")
