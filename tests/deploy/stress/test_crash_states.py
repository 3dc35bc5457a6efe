"""``tidefs crash-test`` and ``tidefs stress --crash-states``, as a user runs them."""

import json
import os
import re
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest
from click.testing import CliRunner
from tidefs.deploy.cli.commands.stress import stress as stress_command
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.deploy.stress import crash_programs as programs
from tidefs.tests.deploy.stress.crash_programs import BUGS, OUTPUT, Program, python
from tidefs.tests.deploy.stress.liveness import is_alive
from tidefs.tests.deploy.stress.runs import TIDEFS, stress
from tidefs.tests.waiting import wait_until

PASSED, VIOLATED = "passed", "violated"
NEEDS_GIT = pytest.mark.requires(programs=["git"])


def mounts(test):
    return pytest.mark.full(pytest.mark.mount(test))


@pytest.fixture
def crash_test(tmp_path, monkeypatch):
    """Returns the result of a program. Retained states are in ``tmp_path``."""
    monkeypatch.setenv("TMPDIR", str(tmp_path))

    def run(program, *options, command="crash-test"):
        code, result = stress(tmp_path, *program.options(), *options, command=command)
        exits = {PASSED: Exit.OK, VIOLATED: Exit.FAILURE, "unknown": Exit.PARTIAL}
        assert code == exits[result["verdict"]]
        return result

    return run


@pytest.fixture
def redis_directory(monkeypatch):
    """The path of a socket must be short."""
    with tempfile.TemporaryDirectory() as directory:
        programs.provide_redis_server(Path(directory), monkeypatch)
        yield Path(directory)


def verdicts(result):
    assert result["obstacle"] is None
    return [one["verdict"] for one in result["crash_states"]]


@mounts
@pytest.mark.parametrize("name", BUGS)
def test_a_classic_bug_is_caught_and_its_correction_passes(name, crash_test):
    bug = BUGS[name]
    result = crash_test(bug.program)
    assert verdicts(result) == [VIOLATED if bug.in_strict else PASSED, VIOLATED]
    assert not any(one["sampled"] for one in result["crash_states"]), "no seed can miss the bug"
    failure = result["crash_states"][1]["failure"]
    assert bug.crash in failure["detail"]
    assert bug.remedy in failure["remedy"]
    state = Path(failure["directory"])
    variables = {**os.environ, "TIDEFS_STRESS_OUTPUT": str(state / "output")}
    line = ["sh", "-c", bug.program.check]
    assert subprocess.run(line, cwd=state / "files", env=variables, check=False).returncode != 0
    assert verdicts(crash_test(bug.program._replace(run=bug.corrected))) == [PASSED, PASSED]


@mounts
@pytest.mark.parametrize(
    ("run", "note"),
    [("touch f; echo saved >&2", "Warning: the check"), ("touch f; sync; echo saved", "syncfs(2)")],
)
def test_the_report_names_what_it_cannot_see(run, note, tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    check = '! grep -q saved "$TIDEFS_STRESS_OUTPUT" || test -f f'
    line = [*TIDEFS, "crash-test", "--run", run, "--check", check]
    assert note in subprocess.run(line, capture_output=True, text=True, check=False).stdout


@mounts
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("program", "expected"),
    [
        pytest.param(programs.sqlite("delete", "extra"), [PASSED] * 2, id="SQLite"),
        pytest.param(programs.sqlite("wal", "extra"), [PASSED] * 2, id="SQLite, WAL"),
        pytest.param(programs.sqlite("delete", "off"), [VIOLATED] * 2, id="SQLite, OFF"),
        pytest.param(programs.sqlite("wal", "off"), [VIOLATED] * 2, id="SQLite, WAL, OFF"),
        pytest.param(programs.lmdb(), [PASSED] * 2, id="LMDB"),
        pytest.param(programs.lmdb("writemap=True"), [PASSED] * 2, id="LMDB, mapped"),
        pytest.param(programs.lmdb("sync=False"), [VIOLATED] * 2, id="LMDB, no sync"),
        pytest.param(programs.git(), [PASSED, VIOLATED], id="Git", marks=NEEDS_GIT),
        pytest.param(programs.SED, [PASSED, VIOLATED], id="sed"),
    ],
)
def test_real_programs_agree_with_their_manuals(program, expected, crash_test):
    assert verdicts(crash_test(program, "--seed=1")) == expected


@mounts
def test_the_mode_decides_the_first_verdict(crash_test):
    program = BUGS["a rewrite in place"].program
    result = crash_test(program, "--crash-states", "--mode=session", command="stress")
    assert verdicts(result) == [PASSED, VIOLATED]


@mounts
@pytest.mark.timeout(600)
def test_a_redis_daemon_without_syncs_is_caught(crash_test, redis_directory):
    result = crash_test(programs.redis("no", redis_directory))
    assert verdicts(result) == [VIOLATED] * 2
    assert "Call fsync(2) on appendonlydir/" in result["crash_states"][1]["failure"]["remedy"]
    assert not is_alive((redis_directory / "pid").read_text().strip())


@mounts
@pytest.mark.timeout(600)
def test_a_redis_daemon_that_syncs_fails_only_on_a_tail_of_zeros(crash_test, redis_directory):
    result = crash_test(programs.redis("always", redis_directory), "--keep-going")
    assert verdicts(result) == [PASSED, VIOLATED]
    (failure,) = result["crash_states"][1]["failures"]
    assert "Bad file format" in failure["check_output"]
    (log,) = Path(failure["directory"]).glob("files/appendonlydir/*.incr.aof")
    assert log.read_bytes().endswith(b"\0")


PARTIAL_SYNCS = """import ctypes, mmap, os
def mapped(name):
    mapping = mmap.mmap(os.open(name, os.O_RDWR), 2 * 4096, offset=4096)
    mapping[0] = mapping[4096] = ord(name)
    os.chmod(name, os.stat(name).st_mode), os.chmod(".", os.stat(".").st_mode)
    return mapping
def written(name, flags=0):
    os.pwrite(os.open(name, os.O_WRONLY), name.encode(), 4096)
    page = mmap.mmap(-1, 4096)
    page[:] = name.encode().ljust(4096, b".")
    os.pwrite(file := os.open(name, os.O_WRONLY | flags), page, 8192)
    return file
mapped("a").flush(4096, 1)
written("b", os.O_DSYNC | {flags})
whole = mapped("c")
os.fdatasync(os.open("c", os.O_RDWR))
offset = ctypes.c_int64(0)
assert ctypes.CDLL(None).sync_file_range(written("d"), offset, offset, 7) == 0
print("done")"""


@pytest.mark.mount
@pytest.mark.requires("system calls")
@pytest.mark.parametrize(
    ("mode", "flags"),
    [
        pytest.param("strict", "0", marks=pytest.mark.ci),
        pytest.param("nfs", "0", marks=pytest.mark.full),
        pytest.param("nfs", "os.O_DIRECT", marks=pytest.mark.full),
        pytest.param("afs", "os.O_SYNC", marks=pytest.mark.full),
    ],
)
def test_each_sync_covers_its_own_range(mode, flags, crash_test, tmp_path):
    """Each file gets its letter in two pages. The chmod makes the kernel send both stores."""
    program = Program(
        python(PARTIAL_SYNCS.format(flags=flags), "-S"),
        f"test ! -s {OUTPUT} || {{ cat a b c d | tr -d .; echo; }} >> {tmp_path}/seen",
        r"for f in a b c d; do printf %12288s | tr ' ' . > $f; done",
    )
    result = crash_test(program, "--crash-states", "--mode", mode, command="stress")
    assert verdicts(result) == [PASSED] * 2
    assert not any("range" in warning for warning in result["warnings"])
    *seen, _without_files, _garbled = (tmp_path / "seen").read_bytes().splitlines()
    counts = [{state.count(letter) for state in seen} for letter in b"abcd"]
    assert counts == [{1, 2}, {1, 2}, {2}, {0, 1, 2}]


EVERYTHING = """mkdir -p a/b
for n in 1 2; do (echo $n > a/b/$n; sync a/b/$n) & done; wait
ln a/b/1 hard; ln -s "$PWD"/a/b/2 absolute; mkfifo fifo; cp -p old copy; chmod 0 copy
truncate -s 9000 old; fallocate -p -l 2 old; mv a/b moved; mv moved a/b; rm fifo
sync a/b a .; echo done > /dev/stdout"""


@mounts
def test_directories_processes_links_and_absolute_paths(crash_test):
    complete = "test hard -ef a/b/1 && grep -qx 2 absolute"
    check = f"test -f old && if grep -q done {OUTPUT}; then {complete}; fi"
    assert verdicts(crash_test(Program(EVERYTHING, check, "echo old > old"))) == [PASSED, PASSED]


STORE_AND_WRITE = """import mmap, os
flag, data = mmap.mmap(os.open("flag", os.O_RDWR), 1), os.open("data", os.O_WRONLY | os.O_SYNC)
{}
{}
flag.flush()"""


@mounts
@pytest.mark.parametrize("mode", ["strict", "nfs"])
def test_a_store_to_a_mapping_is_recorded_before_later_calls(mode, crash_test):
    steps = 'flag[:] = b"1"', 'os.write(data, b"1")'
    for order, verdict in (steps, VIOLATED), (steps[::-1], PASSED):
        run = python(STORE_AND_WRITE.format(*order), "-S")
        program = Program(run, "grep -q 0 flag || test -s data", "echo 0 > flag; touch data")
        assert verdicts(crash_test(program, "--mode", mode)) == [verdict] * 2


@mounts
def test_many_states_are_sampled_and_the_verdict_says_so(tmp_path):
    program = Program("for n in $(seq 8); do echo $n > $n; done", "true")
    done = subprocess.run(
        [*TIDEFS, "crash-test", *program.options()], capture_output=True, check=True
    )
    assert re.search(rb"certain +passed +checked 1,000 of 1,000 sampled\n", done.stdout)
    assert done.stdout.endswith(b"Passed: the check succeeds in a sample of the crash states.\n")


SET_ACL = """import os, struct
entries = (1, 6, -1), (2, 4, 0), (4, 4, -1), (16, 4, -1), (32, 4, -1)
value = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
os.setxattr(".", "system.posix_acl_default", value)"""


@mounts
@pytest.mark.parametrize(
    ("program", "reason"),
    [
        (Program("true", "true"), "has changed nothing"),
        (Program("touch f ../g", "true"), "outside the working directory"),
        (Program(python(SET_ACL, "-S"), "true"), "posix_acl_default of . is not modelled"),
        (Program("touch f; expr 6 + 1 >&2; false", "true"), "(exit code 1) without a crash"),
        (Program("touch f", "gti"), "did not find a program"),
        (Program("touch f", "sleep 1000"), "did not end within 10 s without a crash"),
    ],
)
def test_what_cannot_be_judged_is_unknown(program, reason, crash_test):
    result = crash_test(program, "--duration=10s")
    assert [one["verdict"] for one in result["crash_states"]] == ["unknown"] * 2
    assert reason in result["obstacle"]


@mounts
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
@pytest.mark.parametrize("option", ["run", "check"])
def test_an_interrupted_test_is_unknown_and_leaves_nothing(option, number, tmp_path):
    (temporary := tmp_path / "tmp").mkdir()
    command = f"{programs.daemon(tmp_path / 'pid')}; sleep 1000"
    program = Program("touch f", "true")._replace(**{option: command})
    line = [*TIDEFS, "crash-test", "--json", *program.options()]
    variables = {**os.environ, "TMPDIR": str(temporary)}
    with subprocess.Popen(line, stdout=subprocess.PIPE, env=variables) as process:
        wait_until((tmp_path / "pid").exists)
        process.send_signal(number)
        output = process.stdout.read()
    if number == signal.SIGINT:
        assert (process.returncode, json.loads(output)["verdict"]) == (Exit.INTERRUPTED, "unknown")
        assert os.listdir(temporary) == []
    wait_until(lambda: not is_alive((tmp_path / "pid").read_text().strip()))
    wait_until(lambda: os.listdir(temporary) == [])


@mounts
def test_an_ordinary_user_tests_on_an_existing_cluster():
    machine = Machine()
    try:
        cluster = machine.directory / "cluster"
        machine.tidefs("up", cluster, "--metaservers=1", "--chunkservers=1")
        pid = machine.directory / "pid"
        program = Program(
            f"mkdir d; echo new > d/f; chmod 0 d/f d; {programs.daemon(pid)}",
            f"! kill -0 $(cat {pid}) && rm {pid} && {programs.daemon(pid)}",
        )
        machine.tidefs("crash-test", cluster, *program.options())
        assert machine.tidefs("ls", "--cluster", cluster, "tidefs:///").stdout == ""
    finally:
        machine.close()


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--crash-states --run true", "needs --check"),
        ("--crash-states --run true --run true --check true", "exactly one --run"),
        ("--crash-states --run a --check b --fault kill --mounts 2", "omit --fault, --mounts"),
        ("--crash-states --run a --check b --report page.html", "omit --report"),
        ("--prepare true --run true", "--prepare needs --crash-states"),
    ],
)
def test_options_that_do_not_fit_are_refused(options, message):
    result = CliRunner().invoke(stress_command, options.split())
    assert (result.exit_code, message in result.output) == (Exit.USAGE, True)
