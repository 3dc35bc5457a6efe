"""`tidefs semantics`: litmus tests on a real cluster, and the clean-up afterwards."""

import json
import os
import re
import signal
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import pytest
from click.testing import CliRunner
from tidefs.client.fuse.mountinfo import mounts
from tidefs.client.wholefile.cache_dir import ELSEWHERE
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.fstest.semantics.mounts import DIRECTORY_PREFIX
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.local_cluster.mount_refs import live_refs
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.live_cluster import TIDEFS

pytestmark = pytest.mark.timeout(400)
"""These tests start dozens of processes, and each start takes seconds on a busy machine."""

CLEAN_UP = "unmounting, and removing the test files ..."
OFFLINE = [name for name, test in CATALOGUE.items() if test.uses("disconnect")]
QUICK = ["own-write", "read-after-close", "last-close", "store-buffering", "locked-update"]


def only(*names):
    return ["--only", ",".join(names)]


def refused(exit_code, *arguments):
    """Return the one-line error of a command that must fail with ``exit_code``."""
    result = CliRunner().invoke(tidefs, ["semantics", *map(str, arguments)])
    assert result.exit_code == exit_code, result.output
    (sentence,) = [line for line in result.output.splitlines() if line.startswith("tidefs: ")]
    return sentence


def processes_that_name(text):
    """The command lines that contain the text."""
    lines = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            lines.append(os.fsdecode(path.read_bytes()))
    return [line for line in lines if text in line]


@pytest.fixture
def nothing_is_left(tmp_path, monkeypatch):
    """Put the mount points below the test's directory; return a check that all were removed."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "own-cache"))

    def check(cluster):
        assert not processes_that_name(f"{tmp_path}/{DIRECTORY_PREFIX}")
        assert not list(tmp_path.glob(f"own-cache/tidefs/{ELSEWHERE}/*"))
        assert not [
            mount for mount in mounts() if mount.point.startswith(f"{tmp_path}/{DIRECTORY_PREFIX}")
        ]
        assert not list(tmp_path.glob(f"{DIRECTORY_PREFIX}*"))
        assert not [
            one for one in live_refs(cluster.directory) if DIRECTORY_PREFIX in one.mount_point
        ]
        point = cluster.mount("look")
        assert os.listdir(point) == []
        assert not list(point.glob(".trash/*/*"))
        cluster.umount(point)

    return check


@pytest.mark.mount
def test_both_modes(make_cluster, tidefs_command, nothing_is_left, wait_until):
    cluster = make_cluster()
    report = cluster.directory.parent / "report.html"
    chosen = [*only(*QUICK), *only("create-seen"), "--modes=nfs", "--modes=uncached", "--rounds=1"]
    found = {}

    def typical():
        """Return whether the outcomes that depend on fast steps occurred; assert all the others."""
        done = tidefs_command(
            "semantics", cluster.directory, *chosen, "--json", "--report", report, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        found.update(
            {(one["test"], one["mode"]): one for one in json.loads(done.stdout)["results"]}
        )
        assert len(found) == 2 * (len(QUICK) + 1)
        for one in found.values():
            assert one["observed"]
            assert set(one["observed"]) <= set(one["allowed"])
            assert one["round_trips"] is not None
        assert found["create-seen", "uncached"]["stale_us"] == 0
        assert found["last-close", "nfs"]["observed"] == {"A's": 1}
        assert found["last-close", "uncached"]["observed"] == {"B's": 1}
        return (
            found["create-seen", "nfs"]["observed"] == {"not yet": 1}
            and found["create-seen", "nfs"]["stale_us"] > 1_000_000
            and found["store-buffering", "nfs"]["round_trips"] == 0
        )

    wait_until(typical)
    text = report.read_text()
    assert text.count("<svg") == len(found) + text.count('"diagram narrow"')  # a second layout
    assert str(cluster.directory) in text
    nothing_is_left(cluster)


@pytest.mark.mount
def test_an_outcome_allowed_in_one_mode_is_forbidden_in_another(make_cluster, tidefs_command):
    """The stale data of mode `nfs` is detected, which shows that an expectation can fail."""
    cluster = make_cluster()
    done = tidefs_command(
        "semantics",
        cluster.directory,
        *only("already-open", "store-buffering"),
        "--modes",
        "nfs",
        "--rounds",
        "3",
        "--as-if",
        "strict",
        check=False,
    )
    assert done.returncode == Exit.FAILURE
    for name in ("already-open", "store-buffering"):
        assert f"FORBIDDEN: nfs, {name}: " in done.stdout
    assert [line.split() for line in done.stdout.splitlines()[:3]] == [
        ["TEST", "nfs"],
        ["already-open", "NO"],
        ["store-buffering", "NO"],
    ]
    assert "Guaranteed by strict" in " ".join(done.stdout.split())
    assert max(map(len, done.stdout.splitlines())) <= 100


@pytest.mark.mount
def test_offline_litmus_tests_run_only_in_mode_coda(embedded, tidefs_command, nothing_is_left):
    """The report states that. The cluster is stopped, and runs only during the command."""
    cluster = embedded
    cluster.umount(cluster.mount())
    report = cluster.directory.parent / "report.html"
    done = tidefs_command(
        "semantics",
        cluster.directory,
        *only("own-write", *OFFLINE),
        "--modes",
        "uncached,coda",
        "--rounds",
        "1",
        "--json",
        "--report",
        report,
    )
    found = {(one["test"], one["mode"]): one for one in json.loads(done.stdout)["results"]}
    assert {name for name, mode in found if mode == "uncached"} == {"own-write"}
    assert found["cut-off-both-write", "coda"]["observed"] == {"both": 1}
    assert found["slow-link", "coda"]["observed"] == {"later": 1}
    does = [step["does"] for step in found["cut-off-both-write", "coda"]["steps"]]
    assert does.index("disconnects") < does.index("reconnects")
    assert report.read_text().count("waits for its servers") == len(OFFLINE)
    assert cluster.pids() == {}
    nothing_is_left(cluster)


@pytest.mark.mount
def test_the_leader_dies(stage, tidefs_command, make_cluster, nothing_is_left):
    cluster = make_cluster(metaservers=3)
    chosen = ["--modes", "nfs", "--rounds", "2", "--steps", "--kill-leader"]
    before = cluster.pids("metaserver")
    done = tidefs_command("semantics", cluster.directory, *only("leader-dies"), *chosen)
    assert "the leader is killed" in done.stdout
    count = re.search(r"the leader was killed (\d+) times", done.stderr)
    assert count, done.stderr
    kills = int(count[1])  # one in each round, and on a slow machine some between the steps
    assert kills >= 2
    after = cluster.pids("metaserver")
    assert after.keys() == before.keys(), "all run again"
    assert 1 <= sum(after[name] != before[name] for name in after) <= kills
    nothing_is_left(cluster)


@pytest.mark.mount
@pytest.mark.parametrize(
    ("lines", "number"),
    [(1, signal.SIGINT), (2, signal.SIGTERM)],
    ids=["while it mounts", "while it tries"],
)
def test_interrupted(lines, number, make_cluster, nothing_is_left):
    cluster = make_cluster()
    chosen = [*only("own-write", "iriw"), "--modes", "uncached,strict"]
    words = ["semantics", str(cluster.directory), "--rounds", "30", "--verbose", *chosen]
    with subprocess.Popen(
        [*TIDEFS, *words], stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True
    ) as running:
        assert running.stderr.readline().startswith("mounting")
        assert lines == 1 or "own-write" in running.stderr.readline()
        running.send_signal(number)
        said = running.stderr.read()
    assert running.returncode == Exit.INTERRUPTED
    assert "interrupted" in said
    assert "Traceback" not in said
    nothing_is_left(cluster)


@pytest.mark.mount
def test_an_interruption_prints_the_results_before_the_clean_up(make_cluster, nothing_is_left):
    """Both modes wait in vain in read-after-write, while their other pairs of mounts finish a test.
    The clean-up cannot proceed while the leader is paused."""
    cluster = make_cluster()
    leader, report = cluster.leader(), cluster.directory.parent / "report.html"
    chosen = [*only("read-after-write", "create-seen"), "--modes", "afs,coda", "--rounds", "1"]
    with subprocess.Popen(
        [*TIDEFS, "semantics", cluster.directory, *chosen, "--verbose", "--report", report],
        stderr=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as running:
        _, *first = (running.stderr.readline() for _ in range(3))
        os.kill(leader, signal.SIGSTOP)
        try:
            running.send_signal(signal.SIGINT)
            table = [running.stdout.readline().split() for _ in range(3)]
        finally:
            os.kill(leader, signal.SIGCONT)
        said = running.stderr.read()
    assert {line.split(" ", 1)[1] for line in first} == {
        f"{mode}, create-seen: there x1\n" for mode in ("afs", "coda")
    }
    assert table == [["TEST", "afs", "coda"], ["create-seen", "ok", "ok"], []]
    assert running.returncode == Exit.INTERRUPTED
    assert said.splitlines() == ["only 2 of 4 tests have finished", CLEAN_UP, "tidefs: interrupted"]
    assert not report.exists()
    nothing_is_left(cluster)


@pytest.mark.full
@pytest.mark.mount
@pytest.mark.requires("root")
def test_an_ordinary_user_tests_the_servers_at_an_address():
    with closing(Machine()) as machine:
        top = machine.directory
        line = ["env", f"TMPDIR={top}", f"HOME={top}", sys.executable, "-m", "tidefs.deploy"]
        machine.user(*line, "up", f"{top}/cluster", "--metaservers", "1", "--chunkservers", "1")
        try:
            cluster = open_cluster(top / "cluster")
            address = cluster.addresses(cluster.file.of("metaserver")[0])[-1]
            chosen = [*only("own-write"), "--modes", "coda", "--rounds", "1"]
            done = machine.user(*line, "semantics", address, "--verbose", *chosen)
        finally:
            machine.user(*line, "down", f"{top}/cluster")
        assert done.stderr.splitlines()[1:] == ["1/1 coda, own-write: new x1", CLEAN_UP]
        assert not list(top.glob(f"{DIRECTORY_PREFIX}*"))
        assert "fuse.tidefs" not in machine.root("cat", "/proc/self/mounts").stdout


def test_invalid_arguments(tmp_path):
    assert re.search("no cluster in .* Without SOURCE", refused(Exit.FOREIGN, tmp_path / "none"))
    assert not (tmp_path / "none").exists()
    address = "127.0.0.1:1"
    assert "give the cluster directory" in refused(Exit.USAGE, address, "--kill-leader")
    assert "there is no mode 'telepathic'" in refused(
        Exit.USAGE, address, "--modes", "nfs,telepathic"
    )
    cut_off = only("cut-off-cached")
    for limited in (["--modes", "nfs,strict"], ["--as-if", "afs"]):
        assert "only mode coda can do that" in refused(Exit.USAGE, address, *cut_off, *limited)
    missing = tmp_path / "none" / "report.html"
    assert "create it first" in refused(Exit.MISSING_PREREQUISITE, address, "--report", missing)
    assert "there is no test 'telepathy'; choose from own-write," in refused(
        Exit.USAGE, address, *only("own-write", "telepathy")
    )


@pytest.mark.mount
def test_unreachable_servers(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    sentence = refused(Exit.UNREACHABLE, "127.0.0.1:1", *only("own-write"))
    assert "tcp:127.0.0.1:1" in sentence
    assert not list(tmp_path.iterdir())


@pytest.mark.mount
def test_tests_that_cannot_run_are_named(make_cluster):
    cluster = make_cluster()
    chosen = "--only=leader-dies,cut-off-lock", "--modes=strict"
    done = cluster.call("semantics", cluster.directory, *chosen)
    assert "cut-off-lock is left out: it needs mode coda" in done.stderr
    assert done.stdout.endswith("no test has run\n")


@pytest.mark.full
@pytest.mark.mount
@pytest.mark.requires("root")
def test_an_ordinary_user_gets_the_lesson():
    with closing(Machine()) as machine:
        top = machine.directory
        line = ["env", f"TMPDIR={top}", f"HOME={top}", sys.executable, "-m", "tidefs.deploy"]
        done = machine.user(*line, "semantics")
        assert not list(top.glob(f"{DIRECTORY_PREFIX}*"))
        assert not processes_that_name(f"{top}/{DIRECTORY_PREFIX}")
    lines = (done.stderr + done.stdout).splitlines()
    assert len(lines) < 24
    assert max(map(len, lines)) <= 80
    assert re.search(r"sequential +close-to-open +session\n", done.stdout)
    assert re.search(r"both +both +only A's \*\n", done.stdout)
    sequential, close_to_open, session = map(int, re.findall(r"(\d+) requests", done.stdout))
    assert sequential > close_to_open > session


@pytest.mark.full
@pytest.mark.mount
@pytest.mark.parametrize("sign", ["cluster/*/log", "clients/*/log", "strict-A/*"])
def test_an_interrupted_lesson_leaves_nothing(sign, tmp_path, monkeypatch, wait_until):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    line = [*TIDEFS, "semantics", "--rounds=1000", "--modes=sequential"]
    with subprocess.Popen(line, stderr=subprocess.PIPE, text=True, process_group=0) as running:
        try:
            wait_until(lambda: list(tmp_path.glob(f"{DIRECTORY_PREFIX}*/{sign}")))
        finally:
            os.killpg(running.pid, signal.SIGINT)
        said = running.stderr.read()
    assert running.returncode == Exit.INTERRUPTED
    assert said.splitlines()[1:] == ["tidefs: interrupted"]
    assert not list(tmp_path.glob(f"{DIRECTORY_PREFIX}*"))
    assert not processes_that_name(f"{tmp_path}/{DIRECTORY_PREFIX}")


def outcomes_of(texts, directory, tidefs_command, *options):
    """Run experiment files on a temporary cluster. Their expectations must be met."""
    for at, text in enumerate(texts):
        (directory / f"{at}.txt").write_text(text)
        options += ("--file", directory / f"{at}.txt")
    results = json.loads(tidefs_command("semantics", "--json", *options).stdout)["results"]
    return [outcome for one in results for outcome in one["observed"]]


@pytest.mark.full
@pytest.mark.mount
def test_faults_as_steps(tmp_path, tidefs_command):
    """The first experiment leaves A offline, which must not affect the second."""
    steps = "file x contains old\nA opens x to write\nA writes new to x\n{}\nB opens x\nB reads x"
    faults = ["A disconnects\nA closes x", "the leader is killed\nA closes x", "A crashes"]
    texts = map(steps.format, faults)
    assert outcomes_of(texts, tmp_path, tidefs_command, "--modes=coda") == ["old", "new", "old"]


@pytest.mark.full
@pytest.mark.mount
def test_paths_tell_the_three_semantics_apart(make_cluster, tidefs_command):
    cluster = make_cluster()
    fitting = {
        "strict": ["sequential", "close-to-open"],
        "nfs": ["close-to-open"],
        "afs": ["session"],
    }
    for mode, fits in fitting.items():
        points = [cluster.mount(f"{mode}-{name}", "--mode", mode) for name in "ab"]
        paths = [f"--path={point}" for point in points]
        found = json.loads(tidefs_command("semantics", *paths, "--rounds=1", "--json").stdout)
        assert found["fits"] == fits
        assert len(found["ruled_out"]) == len(fitting) - len(fits)
        for point in points:
            assert os.listdir(point) == []
            cluster.umount(point)
