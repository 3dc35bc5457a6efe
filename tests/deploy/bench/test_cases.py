"""The cases of the benchmark: their rows, time limits, verification and reaction to errors."""

import errno
import math
import os
from dataclasses import replace

import pytest
from tidefs.deploy.fstest.bench import contents, of_data, of_names, of_processes, of_tree, report
from tidefs.deploy.fstest.bench import rounds as bench_rounds
from tidefs.deploy.fstest.bench.caches import Caches, CacheState
from tidefs.deploy.fstest.bench.cases import CASES
from tidefs.deploy.fstest.bench.place import BenchDirectory
from tidefs.deploy.fstest.bench.rounds import BenchPlan, run_case, run_rounds
from tidefs.deploy.fstest.bench.sizes import QUICK, STANDARD
from tidefs.deploy.fstest.bench.timer import Timer
from tidefs.deploy.fstest.bench.trial import Missing, Sample
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.fs.ports.clock import RealClock

TINY = replace(QUICK, files=3, listed=3, tree_files=5, stream_mib=2, fsyncs=3, cycles=2)


class SteppingClock:
    """Advances at each reading, as if each operation were slow."""

    def __init__(self, step_s):
        self.step_s, self.now_s = step_s, 0.0

    def monotonic_ns(self):
        self.now_s += self.step_s
        return int(self.now_s * 1e9)


@pytest.fixture(autouse=True)
def _no_sync(monkeypatch):
    """Do not flush the disk, which other tests share."""
    monkeypatch.setattr("tidefs.deploy.fstest.bench.caches.syncfs", lambda descriptor: None)


@pytest.fixture
def place(tmp_path):
    yield BenchDirectory(tmp_path, None, Caches())
    assert not list(tmp_path.iterdir())


def measure(place, case):
    run_case([place], CASES[case], TINY, math.inf, RealClock())


def failing(number):
    def fail(*arguments):
        raise OSError(number, os.strerror(number))

    return fail


@pytest.mark.parametrize("case", CASES)
def test_every_row_has_a_figure(case, place):
    measure(place, case)
    assert list(place.samples) == list(CASES[case].rows)
    assert all(one.rate > 0 and not one.is_cut for (one,) in place.samples.values())


@pytest.mark.parametrize(
    ("case", "module"),
    [("small", of_names), ("tree", of_tree), ("append", of_data), ("mixed", of_processes)],
)
def test_wrong_data_ends_the_run(case, module, place, monkeypatch):
    monkeypatch.setattr(module, "read_whole", lambda path: b"something else")
    with pytest.raises(Failure, match="returned wrong data"):
        measure(place, case)


def test_a_wrong_byte_in_the_stream_ends_the_run(place, monkeypatch):
    def write(file, data):
        contents.write_all(file, data[:-1] + bytes([data[-1] ^ 1]))

    monkeypatch.setattr(of_data, "write_all", write)
    with pytest.raises(Failure, match="wrong data: MiB 0"):
        measure(place, "stream")


def test_an_unsupported_row_is_reported_and_the_case_continues(place, monkeypatch):
    monkeypatch.setattr(os, "rename", failing(errno.EOPNOTSUPP))
    measure(place, "files")
    assert place.missing == {"rename": Missing("not supported (Operation not supported)")}
    assert "unlink_empty" in place.samples
    assert "not supported" in report.as_text([place], report.rows_of([place], ["files"]), 1)


def test_a_missing_program_is_reported(place, monkeypatch):
    monkeypatch.setenv("PATH", "/nonexistent")
    measure(place, "tree")
    assert place.missing["untar"] == Missing("tar is not installed")


def test_git_ignores_the_users_repository(place, monkeypatch, tmp_path):
    monkeypatch.setenv("GIT_INDEX_FILE", str(tmp_path / "index"))
    measure(place, "tree")
    assert not place.missing


def test_a_full_disk_in_a_worker_process_is_explained(place, monkeypatch):
    monkeypatch.setattr(of_processes, "write_new", failing(errno.ENOSPC))
    with pytest.raises(Failure, match="free some space") as raised:
        measure(place, "mixed")
    assert raised.value.exit_code == Exit.MISSING_PREREQUISITE


@pytest.mark.parametrize("step_s", [0.002, 0.2])
def test_fast_and_slow_file_systems_take_about_the_duration(step_s, place):
    clock = SteppingClock(step_s)
    sizes = replace(STANDARD, files=300, directories=100, listed=300)
    rounds = run_rounds(
        [place], BenchPlan(["files", "directories", "listing"], sizes, 30, None), clock
    )
    assert 15 < clock.now_s < 40
    is_slow = step_s > 0.1
    assert place.samples["create_empty"][0].is_cut == is_slow
    assert (rounds == 1) == is_slow


def test_slow_removal_reduces_the_files_and_marks_the_rows(place, monkeypatch):
    created = []
    monkeypatch.setattr(of_names, "_create", lambda path: created.append(path.touch()))
    place.removals_per_s = 0.1
    run_case([place], CASES["files"], STANDARD, 50, SteppingClock(0))
    assert len(created) == 20
    assert place.samples["create_empty"][0].is_cut


def test_batches_fit_the_time_limit():
    clock = SteppingClock(0)
    timer = Timer(clock, 10)
    for batch in timer.batches(10_000):
        clock.now_s += len(batch) / 8
    assert (timer.done, timer.is_cut) == (80, True)


def test_ratios_compare_medians_of_rows_with_like_caches(tmp_path):
    places = [BenchDirectory(tmp_path, label, Caches()) for label in "ab"]
    places[0].samples = {
        "mkdir": [Sample(50), Sample(50), Sample(900)],
        "rmdir": [Sample(80)],
        "ls_l_first": [Sample(1, caches=CacheState.REMOUNTED)],
        "ls_l_again": [Sample(4, caches=CacheState.CACHED)],
    }
    places[1].samples = {
        "mkdir": [Sample(100)],
        "rmdir": [Sample(10)],
        "ls_l_first": [Sample(1000, caches=CacheState.CACHED)],
    }
    places[1].missing = {"ls_l_again": Missing("not supported")}
    rows = report.rows_of(places, ["directories", "listing"])
    assert [row.ratio for row in rows] == [0.5, 8, None, None]
    assert report.mean_ratio(rows) == pytest.approx(2)


@pytest.mark.parametrize("slow", ["first", "second"])
@pytest.mark.parametrize("case", CASES)
def test_both_directories_do_the_same_work_in_each_row(case, slow, tmp_path, monkeypatch):
    places = [BenchDirectory(tmp_path, label, Caches()) for label in ("first", "second")]
    clock, work, run_trial = SteppingClock(0), {}, bench_rounds._run_trial

    def begins(place):
        clock.step_s, clock.place = 0.4 if place.label == slow else 0.0001, place.label

    def recorded(case, trial):
        run_trial(case, trial)
        work[clock.place] = trial.work()

    monkeypatch.setattr(bench_rounds, "_run_trial", recorded)
    sizes = replace(QUICK, files=20, listed=20, tree_files=60, cycles=20, stream_mib=24)
    run_case(places, CASES[case], sizes, 1, clock, begins)
    assert work["first"] == work["second"]
    assert set(CASES[case].rows) <= set(work["first"])
    cuts = [{row: one.is_cut for row, (one,) in place.samples.items()} for place in places]
    assert cuts[0] == cuts[1]
    assert any(cuts[0].values())


def test_the_report_says_that_only_one_directory_was_remounted(tmp_path):
    places = [BenchDirectory(tmp_path, label, Caches()) for label in "ab"]

    def reports(*states):
        for place, state in zip(places, states, strict=True):
            place.samples = {row: [Sample(1, caches=state)] for row in CASES["listing"].rows}
        rows = report.rows_of(places, ["listing"])
        paths = report.as_json(places, rows, 1)["paths"]
        return report.as_text(places, rows, 1), [path["remounted"] for path in paths]

    assert "Only" not in reports(CacheState.DROPPED, CacheState.REMOUNTED)[0]
    places[1].device += 1  # one remount serves both directories of a file system
    text, remounted = reports(CacheState.DROPPED, CacheState.REMOUNTED)
    assert remounted == [False, True]
    assert "Only b was remounted" in text
    assert "remount a too, with --remount" in text
    assert "Only" not in reports(CacheState.REMOUNTED, CacheState.REMOUNTED)[0]
