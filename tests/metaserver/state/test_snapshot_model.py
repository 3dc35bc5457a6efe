"""Each snapshot preserves its contents, and no more is held. SNAPSHOT_SEEDS=N runs more seeds."""

import os

import pytest
from tidefs.metaserver.state import history
from tidefs.metaserver.state.snapshots import preserved, reach
from tidefs.metaserver.state.tables import chunks
from tidefs.metaserver.upgrade import migration

from .snapshot_model import Model

SEEDS = range(int(os.environ.get("SNAPSHOT_SEEDS", "4")))


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    """Chunks are detached, background work takes many entries, and scans use the index."""
    monkeypatch.setattr(chunks, "CHUNKS_DROPPED_MAX", 3)
    monkeypatch.setattr(history, "VERSIONS_AT_ONCE", 3)
    monkeypatch.setattr(migration, "MIGRATED_AT_ONCE", 10)
    monkeypatch.setattr(preserved, "_MERGED_MAX", 1)
    monkeypatch.setattr(preserved, "_SKIPPED_MAX", 2)


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_snapshots_hold_exactly_what_they_contain(seed):
    model = Model(seed, is_exact=True)
    for _ in range(3):
        model.run(150)
        model.verify_space()
    model.finish()
    model.verify_restarts()


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_is_lost_when_the_search_gives_up(seed, monkeypatch):
    monkeypatch.setattr(reach, "REACH_STEPS_MAX", 2 + 2 * (seed % 4))
    model = Model(seed, is_exact=False)
    model.run(300)
    model.finish()
    model.verify_restarts()


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_is_lost_in_the_migration(seed):
    model = Model(seed, 2, is_exact=False)
    model.run(150)
    model.upgrade()
    model.run(200)
    model.verify_space()
    model.run(100)
    model.finish()
