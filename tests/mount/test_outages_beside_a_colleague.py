"""Sixteen programs share a default mount through an outage, while a colleague uses their files."""

import logging
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager

import pytest
from tidefs.tests.mount.colleagues import open_colleagues
from tidefs.tests.mount.sixteen_programs import COLLEAGUE, PROGRAMS, PYTHON
from tidefs.tests.waiting import wait_until

log = logging.getLogger(__name__)

pytestmark = [
    pytest.mark.mount,
    pytest.mark.slow,
    pytest.mark.timeout(900),
    pytest.mark.requires(
        "root",
        "networks",
        "tun",
        programs=["git", "logrotate", "ninja", "rsync", "vim"],
        modules=["h5py"],
    ),
]

OUTAGE_S = 25
PACE_S = 0.2
"""Without a pause, the fast programs would take the processors from the slow ones."""
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
DATABASES = "journal", "wal"
COMMANDS = {
    "reads": {
        **dict.fromkeys(DATABASES, f"{PYTHON} count_sqlite"),
        "h5py": f"{PYTHON} show_hdf5",
        "commit": "git log --oneline",
        "push": "git -C shared.git log --oneline",
    },
    "works": {
        **dict.fromkeys(DATABASES, f"{PYTHON} insert_sqlite"),
        "jobs": f"for n in $(seq $((n - 1)) $((n + 8))); do mkdir -p out/$n; : >out/$n/{COLLEAGUE};"
        f" done; echo {COLLEAGUE} >>log",
        "logrotate": f"echo {COLLEAGUE} >>app.log",
        "flock": "flock lock true",
    },
}
"""What the colleague runs in the directory of a program. ``n``: the step of that program."""
LOCKS_TAKEN = {"reads": (), "works": ("journal", "flock")}
MAY_OUTWAIT = "works", "journal"
"""The exclusive lock of a silent writer refuses the shared lock with which an insert begins."""


def shell(machine, directory, command, text=""):
    done = machine.user("sh", "-ec", f"cd {directory}; {command}", input=text, check=False)
    return done.returncode, done.stdout + done.stderr


class Run:
    """One program on the laptop's mount. It takes the ``allowed`` steps, until it fails."""

    def __init__(self, laptop, name, pool, over):
        self.steps, self.allowed = 0, 2
        self.is_in_step = False
        command = f"mkdir files/{name}; cd files/{name}; {PROGRAMS[name].work}"
        self.ending = pool.submit(self._run, laptop, command, over)

    def _run(self, laptop, command, over):
        said = ""
        with laptop.start("sh", "-ec", command, text=True, **PIPES) as process:
            while not (said or over.wait(PACE_S)) and process.poll() is None:
                if self.steps < self.allowed:
                    self.is_in_step = True
                    os.write(process.stdin.fileno(), b"%d\n" % self.steps)
                    said = process.stdout.readline().removeprefix(f"{self.steps}\n")
                    self.steps += not said and process.poll() is None
                    self.is_in_step = False
            process.stdin.close()
            return process.wait(), said + process.stdout.read()


def wait_for_steps(runs, steps):
    goals = {run: run.steps + steps for run in runs}
    wait_until(lambda: all(run.steps >= goals[run] or run.ending.done() for run in runs))


@contextmanager
def outage(pair, kind):
    """An outage that outlasts the block, and OUTAGE_S."""
    pid, timer = pair.client_pid(), threading.Timer(OUTAGE_S, lambda: None)

    def set_reachable(is_reachable):
        if kind == "dropped":
            pair.link.set(is_up=is_reachable)
        else:
            pair.laptop.root("sh", "-c", f"kill -{'CONT' if is_reachable else 'STOP'} {pid}")

    set_reachable(False)
    try:
        timer.start()
        yield
        timer.join()
    finally:
        set_reachable(True)


def run_through_outage(pair, kind, colleague):
    """Returns the ended runs, and the exit code and output of each command of the colleague."""
    over = threading.Event()
    with ThreadPoolExecutor(len(PROGRAMS) + len(COMMANDS[colleague])) as pool:
        try:
            runs = {name: Run(pair.laptop, name, pool, over) for name in PROGRAMS}
            wait_until(lambda: all(run.steps >= 2 or run.ending.done() for run in runs.values()))
            for run in runs.values():
                run.allowed = sys.maxsize
            wait_for_steps(runs.values(), 1)
            assert not {
                name: run.ending.result() for name, run in runs.items() if run.ending.done()
            }
            with outage(pair, kind):
                commands = {
                    name: pool.submit(
                        shell, pair.office, f"files/{name}", f"n={runs[name].steps}; {command}"
                    )
                    for name, command in COMMANDS[colleague].items()
                }
                wait(commands[name] for name in commands if (colleague, name) != MAY_OUTWAIT)
                wait_until(
                    lambda: all(run.is_in_step or run.ending.done() for run in runs.values())
                )
            for run in runs.values():
                run.allowed = run.steps + 2  # the interrupted step, and another
            wait_until(
                lambda: all(run.steps >= run.allowed or run.ending.done() for run in runs.values())
            )
        finally:
            over.set()
    return runs, {name: command.result() for name, command in commands.items()}


def difference(pair, name, run):
    """How a run differs from as many steps on the local disk; None if it does not."""
    if run.ending.result() != (0, ""):
        return run.ending.result()
    program, numbers = PROGRAMS[name], "".join(f"{step}\n" for step in range(run.steps))
    pair.laptop.user("mkdir", "-p", f"local/{name}")
    assert shell(pair.laptop, f"local/{name}", program.work, numbers) == (0, numbers)
    code, expected = shell(pair.laptop, f"local/{name}", program.show)
    assert (code, bool(expected)) == (0, True), expected
    for machine in pair.office, pair.laptop:
        code, shown = shell(machine, f"files/{name}", program.show)
        if (code, shown) != (0, expected):
            return code, sorted({*shown.splitlines()} ^ {*expected.splitlines()})
    return None


@pytest.mark.parametrize("kind", ["dropped", "stopped"])
@pytest.mark.parametrize("colleague", COMMANDS)
def test_only_a_program_whose_lock_is_taken_fails(kind, colleague):
    with open_colleagues() as pair:
        runs, results = run_through_outage(pair, kind, colleague)
        differences = {name: difference(pair, name, run) for name, run in runs.items()}
        failed = {name: found for name, found in differences.items() if found is not None}
        log.warning("steps: %s", {name: run.steps for name, run in runs.items()})
        log.warning("failed: %s\nthe colleague: %s\nrecord: %s", failed, results, pair.record())
        assert {name: failed[name] for name in failed.keys() - LOCKS_TAKEN[colleague]} == {}
        # In mode wal, an insert begins with the same calls as a select, so both are refused.
        assert "locking protocol" in results.pop("wal")[1]
        for name in DATABASES:
            notes = int(name in LOCKS_TAKEN[colleague])
            check = f"{PYTHON} check_sqlite {runs[name].steps} {notes}"
            for machine in pair.office, pair.laptop:
                assert shell(machine, f"files/{name}", check) == (0, ""), name
        if colleague == "reads":  # a lock of the silent writer may refuse the other readers
            assert (results["commit"][0], results["push"][0]) == (0, 0)
            assert not pair.record()
        else:
            assert results == dict.fromkeys(results, (0, ""))
            added = f"cat jobs/log logrotate/app.log* | grep -c {COLLEAGUE}"
            added += f"; find jobs -name {COLLEAGUE} | wc -l"
            assert shell(pair.laptop, "files", added) == (0, "2\n10\n")
