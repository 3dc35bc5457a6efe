"""A metaserver as a separate process: start, kill, restart, and refusal to start."""

import json
import os
import resource
from contextlib import contextmanager

import pytest
import trio
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import MIB
from tidefs.fs.messages import meta
from tidefs.fs.ports import Ports
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.fs.ports.network_real import RealNetwork
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.releases import THIS_RELEASE
from tidefs.fs.rpc.handshake import PROTOCOL_VERSION, Identity
from tidefs.fs.rpc.peer import Mutation, connect, no_requests
from tidefs.tests.live_cluster import LiveServer
from tidefs.tests.patient_clock import PatientClock

from .live import TIMEOUT_S, eventually, until
from .storage.small_disk import small_disk

CONFIG = """
cluster = "cluster"
server = 7
data = "{directory}/data"
listen = ["unix:{directory}/meta.sock"]
ready_file = "{directory}/ready"
replicas = 1
checkpoint_entries = 300
session_lease = "10m"
"""


pytestmark = pytest.mark.timeout(400)


def start(directory, config=CONFIG):
    """Start a server, after formatting the data directory if it does not exist."""
    server = LiveServer("metaserver", directory)
    server.config.write_text(config.format(directory=directory))
    if not (directory / "data").exists():
        server.run("--format")
    server.start()
    return server


@contextmanager
def running(directory):
    server = start(directory)
    try:
        yield server
    finally:
        server.kill()


class Caller:
    """One session at a time over a real connection."""

    def __init__(self, directory, nursery):
        self.directory = directory
        self.nursery = nursery
        self.ports = Ports(
            PatientClock(), RealRandomness(), RealDisk(str(directory)), RealNetwork()
        )
        self.session = 0
        self.sequence = 0

    async def connect(self):
        address = f"unix:{self.directory}/meta.sock"
        hello = Identity("", "client", 0).hello()
        self.peer = await connect(self.ports, address, hello, no_requests, self.nursery)
        if self.session:
            await self.peer.call(meta.ResumeSession(self.session, [], []))
        else:
            opened = await self.peer.call(meta.OpenSession(os.urandom(16), "here", 1))
            self.session = opened.session

    async def change(self, request, payload=()):
        self.sequence += 1
        mutation = Mutation(self.session, 0, self.sequence)
        return await self.peer.call(request, payload=payload, mutation=mutation)

    async def create(self, name):
        request = meta.Create(1, name.encode(), Kind.FILE, 0o644, 0, 0, 0, True, False)
        return (await self.change(request)).attributes.inode

    async def names(self):
        found, cookie = set(), 0
        while True:
            listing = await self.peer.call(meta.ReadDirectory(1, cookie, 1_000))
            found |= {entry.name.decode() for entry in listing.entries}
            if listing.end:
                return found
            cookie = listing.entries[-1].cookie


async def test_nothing_acknowledged_is_lost_by_a_kill(tmp_path, nursery):
    caller = Caller(tmp_path, nursery)
    acknowledged = set()
    for life in range(4):
        with running(tmp_path) as server:
            await until(server.is_ready)
            await caller.connect()
            assert acknowledged <= await caller.names()
            async with trio.open_nursery() as tasks:
                tasks.start_soon(_create_until_killed, caller, f"life{life}", acknowledged)
                await until(lambda life=life: len(acknowledged) > 200 * (life + 1))
                server.process.kill()
        caller.sequence += 1  # the request in flight may have been applied
    with running(tmp_path) as server:
        await until(server.is_ready)
        await caller.connect()
        found = await caller.names()
        assert acknowledged <= found
        assert len(found) <= len(acknowledged) + 4, "at most the one in flight more, each time"
    text = (tmp_path / "log").read_text()
    assert "checkpoint at" in text


async def _create_until_killed(caller, prefix, acknowledged):
    number = 0
    while True:
        name = f"{prefix}-{number}"
        try:
            await caller.create(name)
        except TideError as error:
            if error.code is Code.DISCONNECTED:
                return
            raise
        acknowledged.add(name)
        number += 1


async def test_exits_cleanly_on_sigterm(tmp_path, nursery):
    with running(tmp_path) as server:
        await until(server.is_ready)
        told = json.loads((tmp_path / "ready").read_text())
        assert told == {
            "pid": server.process.pid,
            "addresses": [f"unix:{tmp_path}/meta.sock"],
            "protocol_version": PROTOCOL_VERSION,
            "release": THIS_RELEASE,
        }
        caller = Caller(tmp_path, nursery)
        await caller.connect()
        await caller.create("file")
        server.terminate()
        assert server.wait() == 0
    assert "listening on" in (tmp_path / "log").read_text()
    with running(tmp_path) as server:
        await until(server.is_ready)
        await caller.connect()
        assert await caller.names() == {"file"}


async def test_a_damaged_log_is_refused_with_file_and_index(tmp_path, nursery):
    with running(tmp_path) as server:
        await until(server.is_ready)
        caller = Caller(tmp_path, nursery)
        await caller.connect()
        for number in range(20):
            await caller.create(f"f{number}")
    path = tmp_path / "data" / "log" / f"{1:020d}.log"
    data = bytearray(path.read_bytes())
    data[700] ^= 1
    path.write_bytes(data)
    server = start(tmp_path)
    assert server.wait() == 6
    text = (tmp_path / "log").read_text()
    assert path.name in text
    assert "cannot be read, and it was acknowledged" in text


async def test_two_processes_do_not_share_a_directory(tmp_path):
    with running(tmp_path) as server:
        await until(server.is_ready)
        second = start(tmp_path)
        assert second.wait() == 4
        assert "in use by another metaserver" in (tmp_path / "log").read_text()
        assert server.process.poll() is None


@pytest.mark.parametrize(
    ("config", "code", "words"),
    [
        (CONFIG + "replikas = 3", 7, "there is no key 'replikas'"),
        (CONFIG.replace("server = 7", 'server = "x"'), 7, "'server'"),
        (CONFIG.replace("server = 7", "server = 0"), 7, "server must be between"),
        (CONFIG.replace("replicas = 1", "replicas = 100"), 7, "replicas must be 1 to"),
        (CONFIG.replace("unix:", "tcp:1.2.3.4.5:"), 7, ""),
    ],
)
def test_bad_configuration_is_refused_with_a_reason(tmp_path, config, code, words):
    server = start(tmp_path, config)
    assert server.wait() == code, (tmp_path / "log").read_text()
    assert words in (tmp_path / "log").read_text()


def test_foreign_directory_is_refused(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "thesis.tex").write_text("x")
    server = start(tmp_path)
    assert server.wait() == 6
    assert "thesis.tex" in (tmp_path / "log").read_text()
    assert sorted(os.listdir(tmp_path / "data")) == ["lock", "thesis.tex"]


async def test_descriptor_limit_is_raised_to_the_hard_limit(tmp_path):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    low = max(map(int, os.listdir("/proc/self/fd"))) + 64  # this process needs some, too
    assert low < hard
    resource.setrlimit(resource.RLIMIT_NOFILE, (low, hard))  # inherited by the server
    try:
        server = start(tmp_path)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    try:
        await until(server.is_ready)
        assert resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE) == (hard, hard)
    finally:
        server.kill()


async def test_a_full_disk_refuses_changes_and_recovers(tmp_path, nursery):
    with small_disk(tmp_path / "disk", "100m") as directory:
        try:
            await _fill_and_recover(directory, nursery)
        finally:
            nursery.cancel_scope.cancel()


async def _fill_and_recover(directory, nursery):
    with running(directory) as server:
        await until(server.is_ready)
        caller = Caller(directory, nursery)
        await caller.connect()
        inode = await caller.create("kept")
        ballast = directory / "ballast"
        free = os.statvfs(directory).f_bavail * os.statvfs(directory).f_frsize
        ballast.write_bytes(b"\1" * (free - 4 * MIB))
        error = await _refusal(caller)
        assert error.code is Code.NO_SPACE
        assert str(directory) in error.detail
        assert await caller.names() >= {"kept"}
        status = await caller.peer.call(meta.GetStatus())
        assert any("is full" in problem for problem in status.problems)
        await caller.change(meta.Unlink(1, b"kept"))
        assert inode
        ballast.unlink()
        await eventually(lambda: _accepted(caller))
        await caller.create("again")


async def _refusal(caller):
    """Create files until the server has rechecked its disk, and return the error."""
    with trio.fail_after(TIMEOUT_S):
        for number in range(10_000):
            try:
                await caller.create(f"more{number}")
            except TideError as error:
                return error
    raise AssertionError("nothing was refused")


async def _accepted(caller):
    try:
        await caller.create("probe")
    except TideError:
        return False
    return True
