"""A colleague keeps committing to a hoarded Git repository while the laptop loses its link."""

import json
import logging
import os
import random
import subprocess
import time

import pytest
from tidefs.tests.mount.workday import FIXED, machines
from tidefs.tests.tiers import exhaustive, full

pytestmark = pytest.mark.mount

__all__ = ["machines"]

ENVIRONMENT = {**os.environ, **FIXED}
BEGIN = """
git init -q -b main .
git config maintenance.auto false
mkdir notes; seq 20000 > notes/numbers; echo 0 > log
git add . && git commit -qm begin
"""
COMMIT_UNTIL_END_OF_INPUT = """
while read -t $((2 + RANDOM % 3)); [ $? -gt 128 ]; do
    n=$((n + 1))
    echo $n >> log; sed -i 1d notes/numbers; rm -f note*.txt; echo $n > note$n.txt
    git add -A && git commit -qm "Commit $n"
done
"""


def git(directory, *words):
    done = subprocess.run(
        ["git", *words], cwd=directory, env=ENVIRONMENT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, (words, done.stdout, done.stderr)
    assert "error" not in done.stderr, (words, done.stderr)
    return done.stdout


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("cuts", [full(3), exhaustive(30)])
def test_git_works_offline_after_each_cut(machines, wait_until, cuts):
    office = machines.mount("home") / "project"
    point = machines.mount("laptop", "--mode", "coda")
    laptop, draw, commits = point / "project", random.Random(cuts), []
    office.mkdir()
    subprocess.run(["bash", "-ec", BEGIN], cwd=office, env=ENVIRONMENT, check=True)
    machines.tidefs("laptop", "hoard", "add", "--recursive", laptop)
    machines.tidefs("laptop", "hoard", "walk", point)

    def state():
        return json.loads(os.getxattr(point, "user.tidefs.stats"))["connection"]["state"]

    command = ["bash", "-c", COMMIT_UNTIL_END_OF_INPUT]
    with subprocess.Popen(command, cwd=office, env=ENVIRONMENT, stdin=subprocess.PIPE):
        for _ in range(cuts):
            cut_s = time.monotonic() + draw.uniform(0, 10)
            wait_until(lambda cut_s=cut_s: time.monotonic() >= cut_s)
            machines.net.set_plugged("laptop", False)
            try:
                wait_until(lambda: state() == "disconnected")
                git(laptop, "status")
                git(laptop, "fsck")
                commits.append(int(git(laptop, "rev-list", "--count", "HEAD")))
            finally:
                machines.net.set_plugged("laptop", True)
            machines.tidefs("laptop", "reconnect", point, check=False)
            wait_until(lambda: state() == "connected")
    logging.getLogger(__name__).info("commits shown offline: %s", commits)
    assert commits == sorted(commits)
    git(office, "fsck")
    wait_until(lambda: not missing(machines, point))
    machines.tidefs("laptop", "disconnect", point)
    git(laptop, "fsck")
    assert git(laptop, "log", "--oneline") == git(office, "log", "--oneline")
    assert "Commit 1\n" in git(laptop, "log", "--oneline")


def missing(machines, point):
    told = machines.tidefs("laptop", "hoard", "status", point, "--json", check=False)
    return json.loads(told)["missing"]
