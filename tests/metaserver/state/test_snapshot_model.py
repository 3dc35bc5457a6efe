"""Each snapshot preserves its contents, and no more is held. SNAPSHOT_SEEDS=N runs more seeds."""

import os
import subprocess
import sys

import pytest
from tidefs.fs.codec import pack
from tidefs.metaserver.state import history
from tidefs.metaserver.state.earlier import migration
from tidefs.metaserver.state.entries import RaiseVersion
from tidefs.metaserver.state.snapshots import preserved, reach
from tidefs.metaserver.state.tables import chunks
from tidefs.tests.released.source import unpack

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
    model = Model(seed, 3, is_exact=True)
    for _ in range(3):
        model.run(150)
        model.verify_space()
    model.finish()
    model.verify_restarts()


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_is_lost_when_the_search_gives_up(seed, monkeypatch):
    monkeypatch.setattr(reach, "REACH_STEPS_MAX", 2 + 2 * (seed % 4))
    model = Model(seed, 3, is_exact=False)
    model.run(300)
    model.finish()
    model.verify_restarts()


@pytest.mark.full
@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_is_lost_in_the_migration(seed, monkeypatch):
    model = Model(seed, 2, is_exact=False)
    with monkeypatch.context() as patch:
        patch.setattr(chunks, "CHUNKS_DROPPED_MAX", 1_000)  # version 2 loses detached chunks
        model.run(150)
    model.do(RaiseVersion(3))
    model.run(200)
    while not model.state.totals.migrated_index:
        model.background()
    model.verify_space()
    model.run(100)
    model.finish()


REPLAY = """
import sys
from tidefs.fs.codec import unpack
from tidefs.metaserver.state import entries
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.state.machine import State
from tidefs.metaserver.state.tables import chunks
chunks.CHUNKS_DROPPED_MAX = 3
Entry = getattr(entries, "LogEntry", None) or entries.Entry  # its name in release 0.2
state = State(MemoryKeyValue())
for fields in unpack(sys.stdin.buffer.read()):
    state.apply(Entry(*fields))
    print(state.digest())
"""


def test_version_2_state_is_identical_to_that_of_release_0_2(tmp_path, monkeypatch):
    model = Model(0, 2, is_exact=False)
    monkeypatch.setattr(model, "verify", lambda number: None)
    model.run(400)

    def digests(**environment):
        command = [sys.executable, "-c", REPLAY]
        options = {"cwd": tmp_path, "env": os.environ | environment, "capture_output": True}
        return subprocess.run(command, input=pack(model.log), check=True, **options).stdout

    released = digests(PYTHONPATH=str(unpack("0.2")))
    assert released == digests()
    assert int(released.split()[-1]) == model.state.digest()
