"""The ring of the flight recorder."""

import os
import signal
import subprocess
import sys
from itertools import count
from mmap import mmap

from tidefs.fs.flight_recorder import (
    DIRECTORY_VARIABLE,
    RecordedEvent,
    Recorder,
    events_in,
    events_since,
)

KILLED = """
import os
from tidefs.fs.flight_recorder import recorder
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.process.process import start_flight_recorder
start_flight_recorder(RealClock())
recorder.record_name(7, 1, b"a\\n\\xff")
os.kill(os.getpid(), 9)
"""


def test_a_full_ring_has_the_latest_events_and_no_damaged_one():
    recorder, ring, written = Recorder(), mmap(-1, 1000), []
    recorder.start(ring, count().__next__)
    for at in range(500):
        written.append(RecordedEvent(at, 5, "kind", {"text": "x" * (at * 7 % 23)}))
        recorder.record(5, "kind", **written[-1].details)
        found = sorted(events_in(ring[:]))
        assert found[-15:] == written[-15:]
        assert all(one == written[one.at_ns] for one in found)


def test_the_latest_events_are_found_wherever_the_ring_has_wrapped():
    recorder, ring = Recorder(), mmap(-1, 128 << 10)
    recorder.start(ring, count().__next__)
    assert events_since(ring, 0) == []
    for at in range(1500):
        recorder.record(5, "kind", text="x" * (200 + at * 7 % 23))
        since = max(0, at + 1 - at * 13 % 300)
        assert sorted(one.at_ns for one in events_since(ring, since)) == [*range(since, at + 1)]


def test_nothing_is_recorded_before_the_start_or_in_a_pause():
    recorder, ring = Recorder(), mmap(-1, 1000)
    recorder.set_paused(False)
    assert not recorder.is_on
    recorder.record(1, "early")
    recorder.start(ring, count().__next__)
    for is_paused in True, False:
        recorder.set_paused(is_paused)
        recorder.record(1, "kind", paused=is_paused)
    assert [one.details for one in events_in(ring[:])] == [{"paused": False}]


def run_killed(directory):
    environment = {**os.environ, DIRECTORY_VARIABLE: str(directory)}
    command = [sys.executable, "-Pc", KILLED]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == -signal.SIGKILL, done.stderr
    return done.stderr


def test_the_ring_survives_its_process(tmp_path):
    run_killed(tmp_path)
    [event] = events_in(next(tmp_path.iterdir()).read_bytes())
    assert (event.inode, event.details) == (7, {"parent": 1, "name": r"a\n\xff"})


def test_a_process_runs_without_its_ring(tmp_path):
    assert "the flight recorder is off" in run_killed(tmp_path / "missing")
