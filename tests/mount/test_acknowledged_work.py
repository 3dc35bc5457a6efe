"""What a call has acknowledged survives a kill of the client, and after `sync` a power loss of its
machine. Nothing is applied twice (`docs/design/journal.md`).

The state directory is on an ext4 image, in the private mount namespace of the test run.
"""

import os
import random
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager

import pytest
import trio
from tidefs.client.journal.directory import JOURNALS
from tidefs.client.modes import MODES
from tidefs.deploy.fstest.testbed.disks import Disk
from tidefs.tests import isolation
from tidefs.tests.live_cluster import TIDEFS, kill_and_wait
from tidefs.tests.mount.acknowledged_work import COLLEAGUE, PROGRAMS, Steps, script_of
from tidefs.tests.mount.coda_sites import ENVIRONMENT
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.mount, pytest.mark.requires("loop", programs=["git", "mkfs.ext4"])]

KILLS_PER_MODE, CUTS_PER_MODE = 40, 6
STEPS_MAX = 60
END = "end"
"""The line of ``done`` before which all steps must survive."""


class Laptop:
    """A mount whose client can be killed, and whose disk can lose power."""

    def __init__(self, cluster, stack):
        stage = cluster.directory.parent
        self.point, self.log = stage / "laptop", stage / "laptop.log"
        self.client = None
        self._cluster, self._state = cluster, stage / "state"
        self._disk = Disk(stage / "disk", self._state)
        self.point.mkdir()
        self.log.touch()
        trio.run(self._disk.create)
        stack.callback(subprocess.run, ["umount", "--lazy", stage / "disk"], check=False)
        stack.callback(self.crash)
        stack.callback(lambda: sys.stderr.write(self.log.read_text()[-4_000:]))

    def mount(self, mode):
        command = "mount", self._cluster.directory, self.point, "--foreground", "--mode", mode
        mounts = self._said("mounted on")
        with self.log.open("a") as log:
            environment = os.environ | {"XDG_STATE_HOME": str(self._state)}
            self.client = subprocess.Popen([*TIDEFS, *command], stderr=log, env=environment)

        def has_mounted():
            assert self.client.poll() is None, self.log.read_text()
            return self._said("mounted on") > mounts

        wait_until(has_mounted, pause_max_s=0.05)

    def _said(self, words):
        return self.log.read_text().count(words)

    def unmount(self):
        self.client.terminate()
        assert self.client.wait() == 0, self.log.read_text()

    def crash(self):
        """Make sure that the client is dead, and remove its mount."""
        if self.client is not None:
            self.client.kill()
            self.client.wait()
            isolation.unmount(self.point)

    def lose_power(self):
        self._disk.cut_power()
        trio.run(self._disk.reboot)

    def has_journal(self):
        return any(self._state.glob(f"**/{JOURNALS}/*.*.*[0-9]"))

    def salvage(self):
        """The files that TideFS has set aside."""
        return list(self._state.glob("**/aside/*"))


@contextmanager
def running(directory, script, errors):
    with (
        errors.open("a") as output,
        subprocess.Popen(
            ["bash", "-c", script], cwd=directory, env=ENVIRONMENT, stderr=output
        ) as process,
    ):
        yield process


class Rounds:
    """Each round has a directory of its own. ``office`` is a second mount, which never crashes."""

    def __init__(self, cluster, stack, seed):
        self.counts = Counter()
        self._cluster, self._chance = cluster, random.Random(seed)
        self._laptop, self._office = Laptop(cluster, stack), cluster.mount("office")
        self._played = []

    @contextmanager
    def in_mode(self, mode):
        """After the unmount, the servers must have all that the laptop has shown."""
        self._mode = mode
        self._laptop.mount(mode)
        yield
        self._laptop.unmount()
        while self._played:
            self._check(self._office, *self._played.pop())
        assert not self._laptop.salvage()

    def play(self, last, beside=(), *, has_colleague=False, sync=""):
        """The program ``last`` ends the round with a kill, at once after one of its steps. With a
        ``sync`` command it runs that instead, and then the laptop loses power."""
        laptop, name = self._laptop, f"round{self.counts['kills'] + self.counts['power cuts']}"
        local = self._cluster.directory.parent / name
        local.mkdir()
        (laptop.point / name).mkdir()
        programs = {who: PROGRAMS[who] for who in (last, *beside)}
        crash = f'echo {END} >>"$local/done"; {sync or f"kill -9 {laptop.client.pid}"}'
        count = self._chance.randint(1, 3 if last == "git" else 12)
        with ExitStack() as stack:

            def start(point, who, program, *ending):
                script = script_of(who, program, local, *ending)
                return stack.enter_context(running(point / name, script, local / "errors"))

            if has_colleague:
                programs["colleague"] = COLLEAGUE
                (laptop.point / name / "shared").touch()
                wait_until((self._office / name / "shared").exists)  # coda may still reintegrate
                colleague = start(self._office, "colleague", COLLEAGUE, STEPS_MAX)
            for who in beside:
                start(laptop.point, who, PROGRAMS[who], STEPS_MAX)
            status = start(laptop.point, last, PROGRAMS[last], count, crash).wait()
            kill_and_wait(laptop.client.pid, missing_ok=True)
            (local / "stop").touch()
        assert status == 0, (local / "errors").read_text()
        assert not has_colleague or colleague.returncode == 0, (local / "errors").read_text()
        laptop.crash()
        if sync:
            laptop.lose_power()
        self.counts["power cuts" if sync else "kills"] += 1
        self.counts["journals"] += laptop.has_journal()
        laptop.mount(self._mode)
        results = self._steps(programs, local, is_current=not sync)
        self._played.append((name, results))
        # On a busy machine, a coda mount is weakly connected, and shows the office's work late.
        self._check(laptop.point, name, [one for one in results if one[0] is not COLLEAGUE])

    def _steps(self, programs, local, *, is_current):
        """A shell ignores the errors of close(2), so no step counts that ends after the crash."""
        lines = (local / "done").read_text().split()
        before = lines[: lines.index(END)]
        done = {who: (lines if who == "colleague" else before).count(who) for who in programs}
        self.counts["steps"] += sum(done.values())
        return [
            (program, Steps(done[who], lines.count(who) + 1, local, is_current))
            for who, program in programs.items()
        ]

    def _check(self, point, name, results):
        assert not list((point / name).rglob("*(conflict, *"))
        for program, steps in results:
            program.check(point / name, steps)

    def play_any(self, sync=""):
        """Each request to the servers sends the buffered changes, so few programs risk the most."""
        chance = self._chance
        last, *beside = chance.sample([*PROGRAMS], chance.choice((1, 2, 4, len(PROGRAMS))))
        self.play(last, beside, has_colleague=chance.random() < 0.4, sync=sync)


@pytest.fixture
def rounds(make_cluster, request):
    with ExitStack() as stack:
        yield Rounds(make_cluster(session_lease="4s"), stack, request.node.name)


@pytest.mark.ci
def test_a_few_crashes_lose_nothing(rounds, stage):
    """sync(2) would also wait for the mounts of other tests, so this syncs only one disk."""
    with rounds.in_mode("strict"):
        rounds.play("mv", ["logger", "git", "daemon"])
        rounds.play("cat", ["sharer"], has_colleague=True, sync=f"sync -f {stage}/disk")
    with rounds.in_mode("afs"):
        rounds.play("empty", ["cat", "logger"])
    assert rounds.counts["journals"]


@pytest.mark.slow
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize("mode", MODES)
def test_kills_and_power_cuts_lose_nothing(rounds, mode):
    syncs = [""] * KILLS_PER_MODE + ["sync"] * CUTS_PER_MODE
    with rounds.in_mode(mode):
        for sync in random.Random(mode).sample(syncs, len(syncs)):
            rounds.play_any(sync)
    sys.stdout.write(f"{mode}: {dict(rounds.counts)}\n")
    assert rounds.counts["journals"] or not MODES[mode].write_back
