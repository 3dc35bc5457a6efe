"""A stop of the client, or an unmount, loses no store to a shared mapping."""

import mmap
import signal
import subprocess
import sys

import pytest
from tidefs.client.fuse.mountinfo import mount_at
from tidefs.tests.capabilities import require
from tidefs.tests.live_cluster import TIDEFS, kill_and_wait

pytestmark = [pytest.mark.mount, pytest.mark.full]

PAGES = 256
MAPPER = """
import mmap, os, sys
descriptor = os.open(sys.argv[1], os.O_RDWR)
pages = mmap.mmap(descriptor, 0)
os.close(descriptor)
pages[:]
pages[:: 2 * mmap.PAGESIZE] = b"x" * (len(pages) // 2 // mmap.PAGESIZE)
print("stored", flush=True)
input()
os._exit(0)
"""
AS_BEFORE_6_16 = """
import runpy
from tidefs.client.fuse import dirty_pages
dirty_pages.WRITES_COPIES = True
runpy.run_module("tidefs.deploy", run_name="__main__")
"""


@pytest.mark.parametrize(
    ("options", "stop"),
    [
        pytest.param("mode=strict", "signal", marks=pytest.mark.ci),
        ("mode=uncached", "signal"),
        ("mode=afs", "signal"),
        ("mode=coda", "signal"),
        ("driver=pyfuse3", "signal"),
        ("mode=strict", "signal, as before Linux 6.16"),
        ("mode=strict", "lazy unmount and signal"),
        ("mode=strict", "exit and unmount"),
    ],
)
def test_scattered_stores_reach_the_servers(standing, options, stop):
    require(modules=["pyfuse3"] if "pyfuse3" in options else [])
    cluster = standing.cluster
    _, there = standing.pair()
    (there / "file").write_bytes(bytes(2 * PAGES * mmap.PAGESIZE))
    command = [sys.executable, "-Pc", AS_BEFORE_6_16] if "6.16" in stop else TIDEFS
    with cluster.foreground_mount(command, "-o", options, cwd="/") as (point, client):
        program = [sys.executable, "-c", MAPPER, point / there.name / "file"]
        with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as mapper:
            assert mapper.stdout.readline() == b"stored\n"
            if stop == "exit and unmount":
                mapper.communicate(b"\n")
            if "unmount" in stop:
                subprocess.run(["fusermount3", "-uz", point], check=True)
            if "signal" in stop:
                client.send_signal(signal.SIGTERM)
            assert client.wait() == 0
            mapper.kill()
    assert (there / "file").read_bytes().count(b"x") == PAGES


def test_a_second_signal_reports_the_pages_that_it_gives_up(make_cluster):
    cluster = make_cluster()
    with cluster.foreground_mount(TIDEFS, "--mode=uncached", cwd="/") as (point, client):
        (point / "file").write_bytes(bytes(2 * PAGES * mmap.PAGESIZE))
        program = [sys.executable, "-c", MAPPER, point / "file"]
        with subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as mapper:
            assert mapper.stdout.readline() == b"stored\n"
            kill_and_wait(*cluster.pids().values())
            client.send_signal(signal.SIGTERM)
            client.send_signal(signal.SIGINT)
            client.wait()
            mapper.kill()
    assert not mount_at(str(point))
    assert " lost: " in cluster.directory.with_name("client.log").read_text()
