"""A connected mount in mode coda is killed beside Git commits, and restarts offline."""

import json
import os
import random
import signal
import subprocess
from contextlib import contextmanager

import pytest
from tidefs.tests.live_cluster import call, clients
from tidefs.tests.mount.coda_sites import ENVIRONMENT, shell

pytestmark = pytest.mark.mount

COMMITS = """
while :; do
    for step in 'echo line >>log' 'date +%N >saved' 'git add -A' 'git commit -qm more'; do
        echo; eval "$step" || exit
    done
done
"""
"""Prints a line as each step begins."""


@contextmanager
def stopped(pids):
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def kill_beside_commits(pid, repository, chance):
    """Kill the mount within a step. A few calls on the mount vary the moment."""
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL, "env": ENVIRONMENT}
    with subprocess.Popen(["sh", "-c", COMMITS], cwd=repository, **options) as commits:
        try:
            for _ in range(chance.randint(5, 60)):
                assert commits.stdout.readline(), "a commit has failed"
            for _ in range(chance.randrange(6)):
                os.listdir(repository / ".git")
        finally:
            os.kill(pid, signal.SIGKILL)


@pytest.mark.timeout(3_600)
@pytest.mark.parametrize(
    "kills", [pytest.param(2, marks=pytest.mark.ci), pytest.param(50, marks=pytest.mark.slow)]
)
def test_the_repository_takes_another_commit_offline(make_cluster, stage, kills):
    cluster, laptop, chance = make_cluster(), stage / "laptop", random.Random(kills)
    office, repository = cluster.mount("office"), laptop / "r"
    servers = cluster.status()["servers"]
    (address,) = (server["addresses"][-1] for server in servers if server["role"] == "metaserver")
    mount = "mount", address, laptop, "--mode", "coda", "-o", f"cache_dir={stage}/cache"
    laptop.mkdir()
    call(*mount)
    shell(laptop, "git init -q --template= -b main r; cd r; git config gc.auto 0")
    shell(repository, "touch log saved; git add -A; git commit -qm first")
    call("hoard", "add", "--recursive", repository)
    for number in range(kills):
        call("hoard", "walk", laptop)
        (pid,), pids = clients(laptop), list(cluster.pids().values())
        kill_beside_commits(pid, repository, chance)
        with stopped(pids):
            call("umount", laptop, check=False)
            call(*mount)
            # Git asks for this after any crash.
            shell(repository, "find .git -name '*.lock' -delete; git fsck --no-dangling")
            shell(repository, f"echo train {number} >>log; git add -A; git commit -qm train")
            head = shell(repository, "git rev-parse HEAD")
        call("reconnect", laptop)
        assert json.loads(call("conflicts", "list", laptop, "--json").stdout)["conflicts"] == []
        assert shell(office / "r", "git fsck --no-dangling; git rev-parse HEAD") == head
    call("umount", laptop)
