"""The workload ``reference``: its oracle, its shrinking and its script."""

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.fstest.stress.workloads.catalogue import REFERENCE, exclusion
from tidefs.deploy.fstest.stress.workloads.reference.calls import Omission, ProcessCalls
from tidefs.deploy.fstest.stress.workloads.reference.comparison import (
    Comparer,
    ComparisonSite,
    MountView,
    shrink,
)
from tidefs.deploy.fstest.stress.workloads.reference.descriptions import Times, describe_times
from tidefs.deploy.fstest.stress.workloads.reference.syntax import events_of, parse
from tidefs.tests.deploy.stress.outcomes import empty
from tidefs.tests.deploy.stress.reference_sites import program, random_programs
from tidefs.tests.deploy.stress.runs import stress, violations
from tidefs.tests.depth import deep
from tidefs.tests.tidy.packages import ROOT


@pytest.fixture
def comparer(tmp_path):
    for name in "local", "one", "other":
        (tmp_path / name).mkdir()
    with closing(Comparer(tmp_path / "local", None)) as opened:
        yield opened


def local_site(*directories):
    return ComparisonSite([MountView(one.name, one) for one in directories], is_foreign=True)


@pytest.mark.full
@pytest.mark.parametrize("mounts", [1, 2])
def test_the_local_disk_agrees_with_itself(comparer, tmp_path, mounts):
    site = local_site(*[tmp_path / "one"] * mounts)
    assert comparer.compare(site, random_programs(deep(60))) == []
    assert not [*tmp_path.glob("*/*")]


def test_a_difference_shrinks_to_its_cause(comparer, tmp_path):
    """The second mount shows other, empty directories, so any file is a difference."""
    for number in range(200):
        (tmp_path / "other" / str(number)).mkdir()
    site = local_site(tmp_path / "one", tmp_path / "other")
    text = """p0 mkdir d; p0 rmdir d; p0 stat a; p0 open f a O_RDWR|O_SYNC|O_CREAT|O_APPEND;
        p0 write f A*3; p0 fsync f; p1 get a; p0 close f"""
    (found,) = comparer.compare(site, [program(text)])
    assert found.describe() == "p1 get a:\n  local disk: A*3\n  other: ENOENT"
    found = shrink(found, lambda programs: comparer.compare(site, programs))
    assert found.program == ("p0 open f a O_RDWR|O_CREAT", "p1 get a")


def test_random_programs_use_every_call():
    used = {parse(line).method for one in random_programs(300) for line in one}
    assert used | {"tree", "close_all", "exit"} == {
        one for one in vars(ProcessCalls) if one[0] != "_"
    }


def test_a_program_retains_the_order_of_its_events():
    events = "disconnect", "takeover", "reconnect", "remount"
    assert {events_of(one) for one in random_programs(100, events)} == {events}


def test_timestamps_are_compared_by_their_relations():
    described = describe_times(Times(7, 10, 30), Times(7, 10, 20))
    assert described == "mtime < ctime, mtime = last mtime, ctime > last ctime"


def test_the_manual_lists_each_omission():
    page = " ".join((ROOT / "docs/spec/local-disk.md").read_text().split())
    assert [one.name for one in Omission if one.value not in page] == []


@pytest.mark.parametrize(
    ("call", "advice"),
    [
        ("", "begin with p0"),
        ("p0 _file f", "choose a call from access, "),
        ("p0 put a", "the form is p0 put NAME DATA"),
        ("p0 unlink ../a", "not a relative path"),
        ("p0 put a A*999999999999", "exceeds the limit"),
        ("p0 open f a O_READ", "not a number"),
        ("p0 write f A*1", "no earlier call"),
        ("disconnect", "needs --mode coda"),
    ],
)
def test_a_wrong_call_is_refused(call, advice):
    result = CliRunner().invoke(tidefs, ["stress", "--call", call])
    assert result.exit_code == 2
    assert advice in result.output


@pytest.mark.mount
@pytest.mark.slow
def test_the_script_repeats_a_difference(stage):
    options = "--mode nfs --as-if strict --workload reference --fault none --mounts 2 --seed 1"
    code, result = stress(stage, *options.split())
    (check,) = violations(result)
    difference, script = check["detail"].split("\nThis script repeats the calls:\n")
    assert code == 1
    assert 1 <= script.count("--call") <= 8
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    done = subprocess.run(
        ["sh", "-c", script],
        env={**os.environ, "PATH": path},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert " ".join(difference.split()) in " ".join(done.stdout.split())


@pytest.mark.mount
@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "event"),
    [
        ("--fault kill-client,kill-leader --duration 15s", ""),
        ("--mode coda --duration 2s", "remount;"),
    ],
)
def test_a_program_without_a_difference_passes(stage, options, event):
    calls = program(f"p0 put a A*70000; {event} p1 append a B*1; p0 rename a b; p1 get b")
    code, result = stress(
        stage, "--mounts", "2", *options.split(), *(f"--call={one}" for one in calls)
    )
    assert (code, violations(result)) == (0, [])


@pytest.mark.parametrize(
    ("plan", "is_default"),
    [({}, True), ({"mode": "afs"}, True), ({"source": "c"}, False), ({"paths": ["p"]}, False)],
)
def test_the_workload_is_a_default_only_where_it_must_pass(plan, is_default):
    assert (not exclusion(REFERENCE, empty(**plan).plan)) == is_default
