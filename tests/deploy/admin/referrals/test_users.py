"""The programs and mounts that refuse `tidefs volume migrate`, on real mounts."""

import mmap
import os
import re
import shutil
import signal
import subprocess
from contextlib import contextmanager

import pytest
from tidefs.deploy.admin.referrals import switch
from tidefs.tests.deploy.admin.referrals.volume_v import migrate, states
from tidefs.tests.live_cluster import call

pytestmark = pytest.mark.mount


@pytest.fixture(autouse=True)
def _one_attempt(monkeypatch):
    monkeypatch.setattr(switch, "FREEZE_ATTEMPTS", 1)


@contextmanager
def running(*words):
    """A program that has printed its first line."""
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        try:
            assert program.stdout.readline()
            yield program
        finally:
            program.send_signal(signal.SIGKILL)


def check_named(said, *uses):
    for use in uses:
        assert re.search(rf"{use}.*: client process \d+ on {os.uname().nodename}", said), said


def test_programs_mappings_and_directories_refuse_by_name(clusters, sites):
    home, one, _ = sites
    point = clusters[0].mount("nfs", "--mode=nfs")
    shutil.copy(shutil.which("sh"), point / "v/shell")
    with open(point / "v/d/file", "rb") as file:
        mapping = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
    with mapping, running(point / "v/shell", "-c", "echo; read line"), os.scandir(point / "v/d"):
        said = migrate(home, one, code=4, says="has not moved").output
    check_named(said, "shell is open for reading", "d/file is open for reading", " d is open for")
    migrate(home, one)
    clusters[0].umount(point)


def test_a_program_that_reads_one_file_after_the_other_refuses(clusters, sites):
    home, one, _ = sites
    point = clusters[0].mount("strict")
    script = 'cd "$0"; echo; while :; do : <file; sleep 0.02; done'
    with running("sh", "-c", script, point / "v/d"):
        check_named(migrate(home, one, code=4).output, "d/file was just opened")
    for number in range(200):
        (point / f"v/d/{number:0200}").touch()
    with os.scandir(point / "v/d") as abandoned:
        next(abandoned)
    migrate(home, one)
    clusters[0].umount(point)


def test_a_hoard_refuses_until_it_is_removed(clusters, sites):
    home, one, _ = sites
    point = clusters[0].mount("coda", "--mode=coda")
    call("hoard", "add", point / "v/d", "--recursive")
    call("hoard", "walk", point)
    check_named(migrate(home, one, code=4, says="tidefs hoard remove").output, " d is hoarded")
    assert states(home) == {"v": "active"}
    call("hoard", "remove", point / "v/d")
    migrate(home, one)
    clusters[0].umount(point)
