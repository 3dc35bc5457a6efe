"""`tidefs bench` as users run it: output, mistakes, signals, full disks and TideFS mounts."""

import json
import os
import shlex
import signal
import subprocess
import sys

import pytest
from click.testing import CliRunner
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.fstest.bench.cases import CASES
from tidefs.deploy.terminal.exits import Exit

TIDEFS = [sys.executable, "-m", "tidefs.deploy"]


def bench(*words):
    return CliRunner().invoke(tidefs, ["bench", *map(str, words)], catch_exceptions=False)


def test_a_comparison_alternates_and_has_ratios(tmp_path, tidefs_command):
    one, other = tmp_path / "one", tmp_path / "other"
    one.mkdir()
    other.mkdir()
    words = "--quick", "--only", "append,small", "--only", "append", "--json"
    done = tidefs_command("bench", one, "--compare", other, *words)
    result = json.loads(done.stdout)
    assert [row["name"] for row in result["rows"]] == [*CASES["small"].rows, "append_1k"]
    assert result["geometric_mean"] > 0
    caches = [row["figures"][0]["caches"] for row in result["rows"]]
    assert caches == [None, "evicted", "cached", None, None]
    turns = [line.rpartition("/")[2] for line in done.stderr.splitlines() if "round 1" in line]
    assert turns == ["one", "other"] * 2
    assert not list(tmp_path.glob("*/*"))


def test_the_table_says_that_no_read_was_cold(tmp_path):
    assert "No read was cold" in bench(tmp_path, "--quick", "--only", "listing").output


def test_a_command_that_remounts_nothing_makes_no_read_cold(tmp_path):
    output = bench(tmp_path, "--quick", "--only", "small,listing", "--remount", "true").output
    assert output.count("did not remount") == 1
    assert "No read was cold" in output


def test_only_a_generated_name_is_from_another_run(tmp_path):
    names = [f"tidefs-bench-{suffix}" for suffix in ("results", "20260301", "0123456789abcdef")]
    for name in names:
        (tmp_path / name).mkdir()
    output = bench(tmp_path, "--quick", "--only", "directories").output
    assert [name for name in names if name in output] == names[-1:]


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("none", Exit.MISSING_PREREQUISITE, "none: No such file or directory; give an existing"),
        (". --compare /dev/null", Exit.MISSING_PREREQUISITE, "/dev/null: Not a directory"),
        (". --only none", Exit.USAGE, "there is no case 'none'"),
        (". --duration 5", Exit.USAGE, "is not a duration"),
        (". --quick --long", Exit.USAGE, "either"),
        (". --compare-remount true", Exit.USAGE, "needs --compare"),
        (". --quick --remount 'echo busy; false'", Exit.FAILURE, "exit code 1: busy"),
    ],
)
def test_mistakes_are_explained(words, code, message, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    done = bench(*shlex.split(words))
    assert done.exit_code == code
    assert message in done.output
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("case", "pattern", "number"),
    [
        ("mixed", "*/worker*", signal.SIGTERM),
        ("tree", "*/tree/*", signal.SIGINT),
        ("listing", "*/entry0", signal.SIGHUP),
    ],
)
def test_signals_leave_nothing(case, pattern, number, tmp_path, wait_until):
    def is_working():
        try:
            return any(tmp_path.glob(pattern))
        except FileNotFoundError:
            return False

    command = [*TIDEFS, "bench", tmp_path, "--only", case]
    with subprocess.Popen(command, stderr=subprocess.PIPE, start_new_session=True) as process:
        wait_until(is_working)
        process.send_signal(number)
        assert b"Traceback" not in process.communicate()[1]
    assert process.returncode == Exit.INTERRUPTED
    assert not list(tmp_path.iterdir())
    with pytest.raises(ProcessLookupError):
        os.killpg(process.pid, 0)


def test_signals_during_the_removal_do_not_stop_it(tmp_path, monkeypatch):
    def unlink(*arguments, unlink=os.unlink, **options):
        signal.raise_signal(signal.SIGINT)
        unlink(*arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", unlink)
        assert bench(tmp_path, "--quick", "--only", "listing").exit_code == Exit.INTERRUPTED
    assert not list(tmp_path.iterdir())


@pytest.mark.mount
@pytest.mark.parametrize(
    ("options", "code", "message"),
    [
        ("ro", Exit.MISSING_PREREQUISITE, "Read-only file system"),
        ("size=1m", Exit.MISSING_PREREQUISITE, "1 MiB free, and the benchmark needs 8 MiB"),
        ("nr_inodes=100", Exit.MISSING_PREREQUISITE, "free inodes"),
        ("size=10m", Exit.OK, "limited to 5 MiB"),
    ],
)
@pytest.mark.requires("mounts")
def test_the_file_system_is_checked_first(options, code, message, tmp_path):
    script = 'mount -t tmpfs -o "$1" none "$2" && shift 2 && exec "$@"'
    command = [*TIDEFS, "bench", tmp_path, "--quick", "--only", "stream"]
    done = subprocess.run(
        ["unshare", "-m", "sh", "-c", script, "sh", options, tmp_path, *command],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == code, done.stderr
    assert message in done.stderr


@pytest.mark.mount
def test_on_tidefs_only_the_benchmarks_files_leave_the_trash(make_cluster, tidefs_command):
    cluster = make_cluster()
    point = cluster.mount()
    with open(point / "mine", "wb") as file:
        os.fsync(file.fileno())
    (point / "mine").unlink()
    remount = " && ".join(
        shlex.join([*TIDEFS, *map(str, words)])
        for words in (["umount", point], ["mount", cluster.directory, point])
    )
    words = "--quick", "--only", "small,durable", "--remount", remount
    assert "| remounted |" in tidefs_command("bench", point, *words).stdout
    assert not os.listdir(point)
    deleted = json.loads(tidefs_command("trash", "list", point, "--json").stdout)["deleted"]
    assert [one["path"] for one in deleted] == [str(point / "mine")]


@pytest.mark.full
@pytest.mark.mount
def test_an_offline_mount_is_named_and_nothing_remains(make_cluster, tidefs_command):
    point = make_cluster().mount("laptop", "--mode", "coda")
    assert not os.listdir(point)
    tidefs_command("disconnect", point)
    done = tidefs_command("bench", point, "--quick", "--only", "small,durable")
    assert "is offline" in done.stderr.splitlines()[0]
    assert "trash" not in done.stderr
    tidefs_command("reconnect", point)
    assert not os.listdir(point)
    assert json.loads(tidefs_command("trash", "list", point, "--json").stdout)["deleted"] == []
