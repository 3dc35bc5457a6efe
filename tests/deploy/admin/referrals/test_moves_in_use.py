"""A volume moves between secured clusters beside programs on mounts, while leaders and the command
are killed. ``pytest -s`` prints the pauses, and all errors that the programs saw."""

import errno
import itertools
import os
import re
import signal
import time
from contextlib import contextmanager

import pytest
import tidefs
from tidefs import admin
from tidefs.deploy.terminal.console import echo
from tidefs.tests import tiers
from tidefs.tests.deploy.admin.referrals.paused import FORK, PausedMigration, fork
from tidefs.tests.deploy.several_clusters import migrate, states
from tidefs.tests.live_cluster import LiveCluster, call
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.mount, pytest.mark.slow, pytest.mark.timeout(600)]

MODES = ("strict", "nfs", "afs")
PACE_S = 1
FAULTS = {
    "none": [("begun", None), ("begun", None)],
    "leaders": [
        ("frozen", "source"),
        ("frozen", "target"),
        ("prepared", "target"),
        ("committed", "source"),
    ],
    "command": [(step, "command") for step in ("copying", "begun", "frozen", "prepared")],
}
"""The step and the victim of each move. The home is the source of the first and the third."""


def content(number):
    return b"%09d\n" % number * (10_000 if number % 4 == 0 else 10)


class Program:
    """Repeatedly saves a new file, replaces a document as editors do, and reads both."""

    def __init__(self, directory):
        directory.mkdir()
        self.directory = directory
        self.rounds = FORK.Value("i")
        self._stop, self._results = FORK.Event(), FORK.SimpleQueue()
        self._errors, self._longest_s = [], 0
        self._child = fork(self._work)

    def stop(self):
        """Returns the numbers that were saved, the errors, and the time of the longest step."""
        self._stop.set()
        found = self._results.get()
        self._child.join()
        return found

    def _work(self):
        saved, at = [], self.directory
        for number in itertools.count():
            with self._step("save"):
                (at / str(number)).write_bytes(content(number))
                (at / "new").write_bytes(content(number))
                (at / "new").rename(at / "document")
                saved.append(number)
            for name in (str(number), "document") if number in saved else ():
                with self._step("read"):
                    if (at / name).read_bytes() != content(number):
                        self._errors.append(("wrong data", 0, name))
            self.rounds.value += 1
            if self._stop.wait(PACE_S):
                break
        self._results.put((saved, self._errors, self._longest_s))

    @contextmanager
    def _step(self, what):
        began_s = time.monotonic()
        try:
            yield
        except OSError as error:
            self._errors.append((what, error.errno, error.filename))
        self._longest_s = max(self._longest_s, time.monotonic() - began_s)


def wait_for_work(programs):
    before = {one: one.rounds.value for one in programs}
    wait_until(lambda: all(one.rounds.value > before[one] + 1 for one in programs))


def move(home, source, target, step, victim, programs):
    """Returns the output of the command that has completed the move."""
    cluster = {"source": source, "target": target}.get(victim)
    leader = cluster and cluster.leader()
    paused = PausedMigration(step, home.directory, "v", "--to", target.directory, "--leave-history")
    if victim == "command":
        paused.kill()
        wait_for_work(programs)  # the servers end the pause without a command
        return migrate(home, "v", target, "--leave-history").stdout
    if cluster:
        os.kill(leader, signal.SIGKILL)
    code, said = paused.resume()
    assert code == 0, said
    if cluster:
        cluster.up()
    return said


@pytest.mark.parametrize("faults", [tiers.ci(name) if name == "none" else name for name in FAULTS])
def test_no_saved_file_is_lost(stage, faults):
    home, member = source, target = LiveCluster(stage / "home"), LiveCluster(stage / "member")
    for one in (home, member):
        one.up("--metaservers=3", "--chunkservers=1", "--address=127.0.0.1")
    call("volume", "create", home.directory, "v")
    points = [home.mount(mode, f"--mode={mode}") for mode in MODES]
    programs = [Program(point / "v" / point.name) for point in points]
    try:
        wait_for_work(programs)
        for step, victim in FAULTS[faults]:
            said = move(home, source, target, step, victim, programs)
            echo(f"{victim} killed when {step}: {re.search('paused for.*|already', said)[0]}")
            assert states(target)["v"] == "active"
            source, target = target, source
            wait_for_work(programs)
    finally:
        results = [one.stop() for one in programs]
    for point, (saved, errors, longest_s) in zip(points, results, strict=True):
        echo(f"{point.name}: {len(saved)} saves, longest step {longest_s:.1f} s, errors {errors}")
        home.umount(point)
    with tidefs.connect(home.directory) as fs:
        for mode, (saved, errors, _) in zip(MODES, results, strict=True):
            assert [n for n in saved if fs.read_bytes(f"/v/{mode}/{n}") != content(n)] == []
            assert fs.read_bytes(f"/v/{mode}/document") == content(saved[-1])
            # Only a file that is open during the switch may fail: such an error has no path.
            assert {*errors} <= {("read", errno.ESTALE, None)}
    assert {*states(member).values()} == {"retained"}
    for one in (home, member):
        with admin.connect(one.directory) as cluster:
            assert not cluster.list_snapshots()
