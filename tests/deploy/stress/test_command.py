"""``tidefs stress`` as a user runs it: from a wheel, on other file systems, and with mistakes."""

import json
import os
import subprocess
import sys

import pytest
from click.testing import CliRunner
from tidefs.client.modes import DEFAULT_MODE, MODES
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.capabilities import require
from tidefs.tests.deploy.builds import build_wheel, copy_product
from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.deploy.stress.browser import check_in_browser
from tidefs.tests.deploy.stress.runs import TIDEFS, stress, violations


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    """The ``tidefs`` command of a new virtual environment, installed from a wheel."""
    directory = tmp_path_factory.mktemp("installed")
    wheel = build_wheel(copy_product(directory / "source"), directory)
    subprocess.run([sys.executable, "-m", "venv", directory / "venv"], check=True)
    subprocess.run([directory / "venv/bin/pip", "install", "-q", wheel], check=True)
    return [directory / "venv/bin/tidefs"]


@pytest.mark.full
@pytest.mark.mount
@pytest.mark.parametrize(
    ("mode", "duration", "kinds_min"),
    [
        *((mode, "20s", 1) for mode in MODES if mode != DEFAULT_MODE),
        *(pytest.param(mode, "60s", 2, marks=pytest.mark.exhaustive) for mode in MODES),
    ],
)
def test_each_mode_passes_from_a_wheel(mode, duration, kinds_min, installed, tmp_path):
    """tests/docs/test_readme.py has the short run of the default mode."""
    report = tmp_path / "report.html"
    code, result = stress(
        tmp_path, "--duration", duration, "--mode", mode, "--report", report, program=installed
    )
    assert [check for check in result["checks"] if check["verdict"] != "passed"] == []
    assert code == Exit.OK
    assert len({fault["kind"] for fault in result["faults"]}) >= kinds_min
    assert all(result["workloads"][name]["operations"] for name in result["plan"]["workloads"])
    for view in check_in_browser(report):
        assert "passed" in view["verdict"]["text"].lower()
        assert sum(len(lane["marks"]) for lane in view["faults"]) == len(result["faults"])


@pytest.mark.full
@pytest.mark.mount
def test_nfs_does_not_give_the_guarantees_of_strict(tmp_path):
    options = "--mode", "nfs", "--as-if", "strict", "--workload", "registers", "--fault", "none"
    code, result = stress(tmp_path, *options)
    assert code == Exit.FAILURE
    (violation,) = violations(result)
    assert 2 <= len(violation["steps"]) <= 6
    assert len({step["mount"] for step in violation["steps"]}) > 1


def test_a_local_directory_passes(tmp_path):
    (directory := tmp_path / "shared").mkdir()
    workloads = "--workload", "data,namespace,durability,registers,appends,counters,sqlite"
    paths = "--path", directory, "--path", directory
    code, result = stress(tmp_path, *paths, *workloads, "--duration", "4s")
    assert [check for check in result["checks"] if check["verdict"] != "passed"] == []
    assert (code, result["faults"], os.listdir(directory)) == (Exit.OK, [], [])


@pytest.mark.mount
@pytest.mark.smoke
def test_an_existing_cluster_gets_no_faults_and_is_left_as_it_was(make_cluster, stage):
    cluster = make_cluster(chunkservers=3, replicas=3)
    pids = cluster.pids()
    code, result = stress(stage, cluster.directory, "--duration", "10s")
    assert violations(result) == []
    assert (code, result["faults"], cluster.pids()) == (Exit.OK, [], pids)
    (point := stage / "mnt").mkdir()
    cluster.call("mount", cluster.directory, point)
    assert os.listdir(point) == []
    assert [*point.glob(".trash/*/*")] == []
    volumes = json.loads(cluster.call("volume", "list", cluster.directory, "--json").stdout)
    assert len(volumes["volumes"]) == 1


@pytest.mark.parametrize(
    ("options", "code", "message"),
    [
        ("--duration 60", Exit.USAGE, "is not a duration"),
        ("--duration 5ms", Exit.USAGE, "at least 1s"),
        ("--workload fsx", Exit.USAGE, "there is no workload 'fsx'; choose from data,"),
        ("--workload none", Exit.USAGE, "nothing to run"),
        ("--fault meteor", Exit.USAGE, "there is no fault 'meteor'"),
        ("--fault none,all", Exit.USAGE, "excludes other values"),
        ("--path . --mode nfs", Exit.USAGE, "--as-if selects the guarantees"),
        ("--path . --fault partition", Exit.MISSING_PREREQUISITE, "--fault partition: "),
        ("--path . --workload mixed", Exit.MISSING_PREREQUISITE, "needs TideFS mounts of its own"),
        ("--check true", Exit.USAGE, "give --run too"),
        ("--run true --check=", Exit.USAGE, "is empty"),
        ("--run true --check false --check true", Exit.USAGE, "give the option once"),
        ("--path . --fault-command true", Exit.USAGE, "give both"),
        ("--fault-command true --repair-command true", Exit.USAGE, "needs --path"),
        ("--path missing", Exit.USAGE, "does not exist"),
        ("--path . --report missing/r.html", Exit.MISSING_PREREQUISITE, "create it first"),
    ],
)
def test_a_mistake_is_refused_before_anything_is_created(
    options, code, message, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    result = CliRunner().invoke(tidefs, ["stress", *options.split()])
    assert (result.exit_code, os.listdir(tmp_path)) == (code, [])
    assert message in result.output


@pytest.fixture
def small_directory(tmp_path):
    """A file system of 200 KiB."""
    require("mounts")
    (point := tmp_path / "small").mkdir()
    subprocess.run(["mount", "-ttmpfs", "-osize=200k", "tmpfs", point], check=True)
    yield point
    subprocess.run(["umount", "-l", point], check=True)


@pytest.mark.full
@pytest.mark.mount
def test_a_full_file_system_is_no_violation(small_directory, tmp_path):
    code, result = stress(tmp_path, "--path", small_directory, "--workload", "durability")
    assert (code, violations(result), os.listdir(small_directory)) == (Exit.PARTIAL, [], [])
    assert any("free space" in check["detail"] for check in result["checks"])


@pytest.mark.mount
def test_a_small_temporary_directory_is_refused(small_directory):
    environment = {**os.environ, "TMPDIR": str(small_directory)}
    done = subprocess.run([*TIDEFS, "stress"], env=environment, capture_output=True, check=False)
    assert (done.returncode, os.listdir(small_directory)) == (Exit.MISSING_PREREQUISITE, [])
    assert b"set TMPDIR" in done.stderr


@pytest.mark.full
def test_a_closed_pipe_changes_neither_exit_code_nor_report(tmp_path):
    reader, writer = os.pipe()
    os.close(reader)
    options = "--path", tmp_path, "--run", "true", "--duration", "1s", "--report", tmp_path / "page"
    code = subprocess.call([*TIDEFS, "stress", *options], stdout=writer, stderr=writer)
    os.close(writer)
    assert (code, os.listdir(tmp_path)) == (Exit.OK, ["page"])


@pytest.mark.parametrize("name", ["missing", "file"])
def test_an_unusable_temporary_directory_is_refused(name, tmp_path, monkeypatch):
    (tmp_path / "file").touch()
    monkeypatch.setenv("TMPDIR", str(tmp_path / name))
    options = "--path", str(tmp_path), "--run", "true", "--duration", "1s"
    result = CliRunner().invoke(tidefs, ["stress", *options])
    assert result.exit_code == Exit.MISSING_PREREQUISITE
    assert "set TMPDIR" in result.output


@pytest.mark.full
def test_one_path_is_no_cluster_and_only_runs_are_operations(tmp_path, capfd):
    log = tmp_path / "runs"
    code, result = stress(tmp_path, "--path", tmp_path, "--run", f"echo >> {log}", "--duration=1s")
    assert (code, result["workloads"]["run"]["operations"]) == (Exit.OK, len(log.read_text()))
    output = json.dumps(result) + capfd.readouterr().err
    output = output.replace(str(tmp_path), "")
    assert [
        word for word in ("cluster", "server", "same tree", "comparing") if word in output
    ] == []


@pytest.mark.full
@pytest.mark.mount
def test_a_temporary_directory_that_is_too_long_for_sockets_is_refused():
    machine = Machine()
    try:
        machine.user("mkdir", directory := machine.directory / ("long" * 25))
        variables = "env", "-u", "XDG_RUNTIME_DIR", f"TMPDIR={directory}"
        options = "--workload", "counters", "--fault", "delay"
        done = machine.user(*variables, *TIDEFS, "stress", *options, check=False)
    finally:
        machine.close()
    assert done.returncode == Exit.MISSING_PREREQUISITE
    assert "too long for the sockets of the servers: set XDG_RUNTIME_DIR" in done.stderr
