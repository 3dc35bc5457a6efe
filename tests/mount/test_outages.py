"""An outage is only a pause: programs on hard mounts get the results of a local disk."""

import os
import random
import shlex
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import cycle, product
from pathlib import Path

import pytest
from tidefs.deploy.fstest.stress.workloads.reference.comparison import (
    Comparer,
    ComparisonSite,
    MountView,
    spans,
)
from tidefs.deploy.fstest.stress.workloads.reference.generation import OTHER_USER, random_program
from tidefs.deploy.fstest.testbed.time_source import now_s
from tidefs.tests.capabilities import require
from tidefs.tests.depth import deep
from tidefs.tests.mount.outages import MODES, OUTAGES, open_office
from tidefs.tests.waiting import wait_until

pytestmark = [
    pytest.mark.mount,
    pytest.mark.slow,
    pytest.mark.requires("root", "networks"),
]

PYTHON = shlex.join([sys.executable, "-P", str(Path(__file__).with_name("outage_programs.py"))])
LOOP = "while read n; do {}; echo $n; done".format
COMMIT = "git add .; git -c user.name=u -c user.email=u@example.org commit -qm $n"
JOB = "seq $n 5000 >new; cp new part$n; mv new last"
SUMS = "sha256sum *"
PROGRAMS = {
    "hdf5": (f"{PYTHON} write_hdf5", f"{PYTHON} show_hdf5"),
    "sqlite": (f"{PYTHON} write_sqlite", f"ls; {PYTHON} show_sqlite"),
    "git": (
        "git init -qb main --template=; " + LOOP(f"seq $n >file; {COMMIT}"),
        "git fsck --full; git status --short; git log --format='%s %T'",
    ),
    "log": ("exec 3>>open.log; " + LOOP("seq $n 999 >>log; echo $n >&3"), SUMS),
    "flock": (f"flock lock sh -ec '{LOOP(JOB)}'", SUMS),
    "temporary": (f"{PYTHON} write_temporary", SUMS),
}
"""The command that writes, and the command that shows its results."""
AS_USER = [
    "setpriv",
    f"--reuid={OTHER_USER}",
    f"--regid={OTHER_USER}",
    "--clear-groups",
    # The interpreter can be in root's home directory.
    *(f"--{one}-caps=+dac_read_search" for one in ("inh", "ambient")),
    "--securebits=+no_setuid_fixup",
    "sh",
    "-ec",
]
OUTPUT = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
PACE_S = 0.2
HEAD_START_MAX = 40
"""How many calls the lanes make between their meeting and an outage, which then finds buffered
changes."""


@pytest.fixture(scope="module")
def office(request, _clean_machine):
    with open_office(metaservers=request.param) as opened:
        yield opened


def users_directory(path):
    path.mkdir(parents=True)
    os.chown(path, OTHER_USER, OTHER_USER)
    return path


def shell(command, directory, text=""):
    done = subprocess.run([*AS_USER, command], cwd=directory, input=text, check=False, **OUTPUT)
    return done.returncode, done.stdout


class Writer:
    """One of the PROGRAMS, which takes the ``allowed`` steps until ``over`` is set or it fails."""

    def __init__(self, program, directory, pool, over):
        self._write, self._show = PROGRAMS[program]
        self.directory, self.steps, self.allowed = users_directory(directory), 0, 0
        self.ending = pool.submit(self._run, over)

    def _run(self, over):
        command, said = [*AS_USER, self._write], ""
        with subprocess.Popen(command, cwd=self.directory, stdin=subprocess.PIPE, **OUTPUT) as run:
            while not (said or over.wait(PACE_S)) and run.poll() is None:
                if self.steps >= self.allowed:
                    continue
                os.write(run.stdin.fileno(), b"%d\n" % self.steps)
                said = run.stdout.readline().removeprefix(f"{self.steps}\n")
                self.steps += 1
            run.stdin.close()
            return said + run.stdout.read(), run.wait()

    def check(self, elsewhere, local):
        """Compare the results on both mounts with those of as many steps on the local disk."""
        numbers = "".join(f"{step}\n" for step in range(self.steps))
        assert shell(self._write, users_directory(local), numbers) == (0, numbers)
        _, expected = shell(self._show, local)
        for directory in elsewhere, self.directory:
            assert shell(self._show, directory) == (0, expected), directory


def allow(writers, steps):
    """Without a limit, the fast programs would take the processors from the slow ones."""
    for one in writers:
        one.allowed = one.steps + steps


def complete(writers):
    wait_until(lambda: all(one.steps >= one.allowed or one.ending.done() for one in writers))


def keep_listing(directories, over):
    """ls(1) exits with 1 if a file vanishes between readdir and stat."""
    while not over.wait(PACE_S):
        code, said = shell(shlex.join(["ls", "-l", *map(str, directories)]), "/")
        assert code in (0, 1), said


@pytest.mark.parametrize("outage", OUTAGES)
@pytest.mark.parametrize(
    ("office", "beside"), [(3, "failover"), (1, "nothing"), (1, "listings")], indirect=["office"]
)
def test_programs_continue(office, outage, beside):
    require(modules=["h5py"])
    names = {"-".join((outage, beside, *one)): one for one in product(MODES, PROGRAMS)}
    over = threading.Event()
    with ThreadPoolExecutor(len(names) + 1) as pool:
        try:
            writers = {
                name: Writer(program, office.points[mode] / name, pool, over)
                for name, (mode, program) in names.items()
            }
            allow(writers.values(), 1)
            complete(writers.values())
            if beside == "listings":
                listing = pool.submit(keep_listing, [office.other / one for one in names], over)
            allow(writers.values(), 1_000)
            wait_until(lambda: any(one.steps > 4 or one.ending.done() for one in writers.values()))
            with office.outage(outage, leases=3):
                if beside == "failover":  # one leader inherits live sessions, the next silent ones
                    office.fail_over()
                    office.wait_until_silent()
                    office.fail_over()
            allow(writers.values(), 2)  # the interrupted step, and another
            complete(writers.values())
        finally:
            over.set()
    endings = {name: writer.ending.result() for name, writer in writers.items()}
    assert {name: ending for name, ending in endings.items() if ending != ("", 0)} == {}
    if beside == "listings":
        listing.result()
    for name, writer in writers.items():
        writer.check(office.other / name, office.top / "local" / name)
    assert not office.silent()


class Lane(Comparer):
    """Runs batches of interleaved programs on one mount. Within each batch it waits for the other
    lanes, so that fast and slow modes meet the same outage."""

    BATCH = 10

    def __init__(self, office, mode, number):
        name = f"random-{mode}-{number}"
        super().__init__(users_directory(office.top / name), OTHER_USER)
        view = MountView(mode, users_directory(office.points[mode] / name))
        self._site = ComparisonSite([view], takes_turns=True, allocates=mode not in ("afs", "coda"))
        self._rng = random.Random(name)

    def run(self, meeting):
        """Describe the differences of one batch."""
        self._meeting = meeting
        self._calls_left = self._rng.randint(4 * self.BATCH, 12 * self.BATCH)
        try:
            found = self.compare(self._site, [random_program(self._rng) for _ in range(self.BATCH)])
        finally:
            if self._calls_left > 0:
                meeting.wait()
        return [
            "".join(f"{at.what} [{at.ended_s - at.began_s:.0f} s]; " for at in one.steps)
            + one.describe()
            for one in found
        ]

    def _call(self, site, view, run, line):
        if view in site.views:
            self._calls_left -= 1
            if not self._calls_left:
                self._meeting.wait()
        return super()._call(site, view, run, line)

    def calls_since_meeting(self):
        return max(0, -self._calls_left)


def wait_for_calls(lanes, batches, count):
    wait_until(
        lambda: (
            sum(lane.calls_since_meeting() for lane in lanes) >= count
            or all(batch.done() for batch in batches)
        )
    )


@pytest.mark.parametrize("office", [1], indirect=True)
def test_random_programs_continue(office, capsys):
    """A program counts if it was between its first and last call while its session was silent."""
    met, during, differences, outages = 0, 0, [], cycle(OUTAGES)
    rng = random.Random(0)
    with ExitStack() as stack, ThreadPoolExecutor(2 * len(MODES)) as pool:
        lanes = [stack.enter_context(closing(Lane(office, *at))) for at in product(MODES, (0, 1))]
        while met < deep(100):
            meeting = threading.Barrier(len(lanes) + 1)
            batches = [pool.submit(lane.run, meeting) for lane in lanes]
            meeting.wait()
            wait_for_calls(lanes, batches, rng.randint(0, HEAD_START_MAX))
            with office.outage(next(outages), leases=1):
                office.wait_until_silent()
                silent_s = now_s()
            found = [text for batch in batches for text in batch.result()]
            programs = [steps for lane in lanes for steps in lane.calls]
            met += sum(spans(steps, silent_s) for steps in programs)
            during += sum(spans([one], silent_s) for steps in programs for one in steps)
            differences += found
            summary = f"{met} programs have met an outage, {during} of them during a call"
            with capsys.disabled():
                sys.stdout.write("\n".join(["", *found, f"{summary}; {len(differences)} differ"]))
    assert not differences
    assert during
