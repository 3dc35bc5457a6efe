"""What clones cost and free, and how they survive faults, with real processes."""

import itertools
import os
import random
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
import tidefs
from tidefs import admin
from tidefs.chunkserver.storage.chunk_format import DATA_START
from tidefs.client.servers.counters import Counters
from tidefs.deploy.admin.leader.session import in_session
from tidefs.deploy.admin.leader.target import Target
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.fs.messages.clones import UNFINISHED
from tidefs.fs.messages.meta import GetStatus
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.fs.rpc.peer import Peer
from tidefs.tests.deploy.recovery_steps import chunk_files
from tidefs.tests.live_cluster import call
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.full

MIB = 1 << 20
FILES = {
    str(number): random.Random(number).randbytes(20_000 if number < 3 else 9)
    for number in range(200)
}
"""More than two batches."""


def stored(servers):
    """The size of each chunk file."""
    return {path: path.stat().st_size for path in servers.directory.glob("chunk-*/data/chunks/*/*")}


def log_index(servers):
    status = in_session(Target(str(servers.directory)), lambda session: session.call(GetStatus()))
    return status.applied_index


def put_files(servers, files=FILES):
    with tidefs.connect(servers.directory) as fs, ThreadPoolExecutor(8) as pool:
        fs.mkdir("/source")
        list(pool.map(fs.put, [f"/source/{name}" for name in files], files.values()))


def contents(fs, path):
    return {name: fs.read_bytes(f"{path}/{name}") for name in fs.listdir(path)}


def assert_only_the_clone(servers):
    with tidefs.connect(servers.directory) as fs:
        assert sorted(fs.listdir("/")) == ["copy", "source"]
        assert contents(fs, "/copy") == FILES
    assert admin.list_snapshots(servers.directory) == []


@pytest.fixture
def requests(monkeypatch):
    """The requests that sessions in this process send."""
    sent, count = [], Counters.count_request

    def counted(self, request):
        sent.append(request)
        count(self, request)

    monkeypatch.setattr(Counters, "count_request", counted)
    return sent


@pytest.mark.slow
def test_a_tree_of_401_files_costs_few_entries_and_no_data(make_cluster):
    servers, large = make_cluster(), random.Random(1).randbytes(MIB) * 128
    put_files(servers, {"large": large, **{str(at): large[at : at + 52_429] for at in range(400)}})
    # A small synced write is in the journal at first, and enters its chunk file a little later.
    wait_until(
        lambda: sum(stored(servers).values()) == 402 * DATA_START + len(large) + 400 * 52_429
    )
    before, entries = stored(servers), []
    with admin.connect(servers.directory) as cluster:
        cluster.create_volume("empty", detached=True)
        cluster.create_snapshot("/source", "one")
        for work in (
            partial(cluster.copy_snapshot, "/source", "one", to_volume="empty"),
            partial(cluster.clone, "/source", "/copy"),  # last: its snapshot is swept afterwards
        ):
            first = log_index(servers)
            assert work().files == 402
            entries.append(log_index(servers) - first - 2)  # the session of log_index
    assert (max(entries) <= 30, stored(servers)) == (True, before), entries
    with tidefs.connect(servers.directory, volume="empty") as fs:
        assert fs.read_bytes("/399") == large[399 : 399 + 52_429]
    with tidefs.connect(servers.directory) as fs:
        assert sum(fs.stat(f"/copy/{name}").st_size for name in fs.listdir("/copy")) >> 20 == 148
        with fs.open("/copy/large", "r+b") as file:
            file.seek(CHUNK_BYTES)
            file.write(b"new")
        assert len(stored(servers).keys() - before.keys()) == 1
        assert fs.read_bytes("/source/large") == large
        assert (
            fs.read_bytes("/copy/large") == large[:CHUNK_BYTES] + b"new" + large[CHUNK_BYTES + 3 :]
        )


def test_ten_times_the_bytes_cost_at_most_twice_the_requests(make_cluster, requests):
    servers, counts = make_cluster(), []
    with tidefs.connect(servers.directory) as fs, admin.connect(servers.directory) as cluster:
        for chunks in (1, 10):
            fs.mkdir(f"/{chunks}")
            for name in range(12):
                with fs.open(f"/{chunks}/{name}", "wb") as file:
                    for index in range(chunks):
                        file.seek(index * CHUNK_BYTES + 20_000)
                        file.write(b"x")
                    file.truncate(chunks * CHUNK_BYTES)
        for chunks in (1, 10):
            requests.clear()
            assert (
                cluster.clone(f"/{chunks}", f"/copy{chunks}").size_bytes
                == 12 * chunks * CHUNK_BYTES
            )
            counts.append(len(requests))
    assert 0 < counts[1] <= 2 * counts[0]


@pytest.mark.slow
def test_source_snapshot_and_clone_are_deleted_in_any_order(make_cluster):
    servers, files = make_cluster(), {name: FILES[name] for name in "0123"}
    paths = {"source": "/source", "snapshot": "/source/.snapshots/one", "clone": "/copy"}
    with tidefs.connect(servers.directory) as fs, admin.connect(servers.directory) as cluster:
        cluster.set_trash_retention("root", 0, yes=True)
        for order in itertools.permutations(paths):
            put_files(servers, files)
            cluster.create_snapshot("/source", "one")
            cluster.clone("/source", "/copy", snapshot="one")
            for at, deleted in enumerate(order):
                if deleted == "snapshot":
                    cluster.remove_snapshot("/source", "one", yes=True)
                for name in files if deleted != "snapshot" else ():
                    fs.remove(f"{paths[deleted]}/{name}")
                call("fsck", servers.directory)
                for other in order[at + 1 :]:
                    assert contents(fs, paths[other]) == files, order
            wait_until(lambda: not chunk_files(servers.directory))
            fs.rmdir("/source")
            fs.rmdir("/copy")
    call("fsck", servers.directory)


@pytest.mark.slow
def test_a_batch_whose_reply_is_lost_in_a_failover_is_applied_once(make_cluster, monkeypatch):
    servers = make_cluster(metaservers=3)
    put_files(servers)
    leader, exchange, numbers = servers.leader(), Peer.exchange, []

    async def losing(self, request, **options):
        reply = await exchange(self, request, **options)
        if isinstance(request, Reintegrate):
            numbers.append(request.batch)
            if len(numbers) == 2:
                os.kill(leader, signal.SIGKILL)
                return await exchange(self, request, **options)  # fails with the connection
        return reply

    monkeypatch.setattr(Peer, "exchange", losing)
    assert admin.clone(servers.directory, "/source", "/copy").files == 201
    assert numbers[:4] == [1, 2, 2, 3]
    assert_only_the_clone(servers)


PAUSING = """if True:
    import os, signal, sys
    from tidefs.deploy.admin.progress import ProgressLines
    from tidefs.deploy.cli import main

    def show(self, line):
        if line.startswith("cloned"):
            ProgressLines.show = lambda self, line: None
            print("stopping", flush=True)
            os.kill(os.getpid(), signal.SIGSTOP)

    ProgressLines.show = show
    main()
"""


@pytest.fixture
def paused(make_cluster):
    """A cluster, its mount, and a command that has stopped after its first batch of files."""
    servers = make_cluster()
    put_files(servers)
    point = servers.mount()
    command = [sys.executable, "-c", PAUSING, "clone", point / "source", point / "copy"]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as one:
        try:
            assert one.stdout.readline() == "stopping\n"
            os.waitpid(one.pid, os.WUNTRACED)
            (name,) = {*os.listdir(point)} - {"source"}
            assert name.startswith(UNFINISHED.decode())
            assert len(admin.list_snapshots(servers.directory)) == 1
            yield servers, point, one
        finally:
            one.kill()


@pytest.mark.slow
@pytest.mark.mount
def test_a_rerun_removes_what_a_killed_clone_has_left(paused):
    servers, point, first = paused
    first.kill()
    assert "waiting for another clone" in call("clone", point / "source", point / "copy").stderr
    assert_only_the_clone(servers)


@pytest.mark.mount
def test_a_killed_clone_that_is_deleted_by_hand_leaves_no_snapshot_and_no_trash(paused):
    servers, point, first = paused
    first.kill()
    shutil.rmtree(*point.glob(f"{UNFINISHED.decode()}*"))
    call("clone", point / "source", point / "copy")
    assert_only_the_clone(servers)
    wait_until(lambda: not [*point.glob(".trash/*/*")])
    call("fsck", servers.directory)


@pytest.mark.mount
def test_ctrl_c_removes_the_unfinished_clone(paused):
    servers, point, first = paused
    first.send_signal(signal.SIGINT)
    first.send_signal(signal.SIGCONT)
    assert (first.wait(), os.listdir(point)) == (Exit.INTERRUPTED, ["source"])
    assert admin.list_snapshots(servers.directory) == []


@pytest.mark.mount
def test_a_second_clone_waits_for_the_running_one(paused, requests):
    servers, _, first = paused
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(admin.clone, servers.directory, "/source", "/copy")
        wait_until(lambda: [type(one).__name__ for one in requests].count("SetLock") > 1)
        first.send_signal(signal.SIGCONT)
        assert first.wait() == 0, first.stderr.read()
        assert isinstance(second.exception(), FileExistsError)
    assert_only_the_clone(servers)


@pytest.mark.slow
@pytest.mark.mount
def test_a_clone_that_has_lost_its_session_does_not_touch_its_successor(paused):
    servers, _, first = paused
    said = []

    def resume(*counts):
        if not said:
            first.send_signal(signal.SIGCONT)
            said.append(first.communicate()[1])

    admin.clone(servers.directory, "/source", "/copy", on_progress=resume)
    assert (first.returncode, "repeat the command" in said[0]) == (Exit.FAILURE, True), said
    assert_only_the_clone(servers)
