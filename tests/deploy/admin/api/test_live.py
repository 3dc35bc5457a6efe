"""``tidefs.admin`` with real servers."""

import dataclasses
import errno
import fcntl
import json
import logging
import os
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import trio
from click.testing import CliRunner
from tidefs import admin
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.waiting import wait_until


def run(*words):
    done = CliRunner().invoke(tidefs, [*map(str, words)], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout


def address_of(server):
    return next(one for one in server.addresses if one.startswith("tcp:")).removeprefix("tcp:")


def process_state():
    root = logging.getLogger()
    handlers = [signal.getsignal(one) for one in (signal.SIGINT, signal.SIGTERM, signal.SIGCHLD)]
    return list(root.handlers), root.level, handlers, dict(os.environ), os.getcwd()


def test_volumes_quotas_and_snapshots(make_cluster, capfd):
    source, before = make_cluster().directory, process_state()
    with admin.connect(source) as cluster:
        home = cluster.create_volume("home", bytes_max=5_000, replicas=1, mode="nfs")
        assert home == admin.Volume("home", "/home", 0, 5_000, 1, 0, 1, "nfs", False, True)
        with pytest.raises(dataclasses.FrozenInstanceError):
            home.name = "other"
        assert cluster.set_volume("home", bytes_max=0, mode="") == cluster.get_volume("home")
        assert cluster.create_volume("inner", detached=True).path == ""
        assert cluster.move_volume("inner", "/home/inner").path == "/home/inner"
        for error, call in (
            (FileExistsError, lambda: cluster.create_volume("home")),
            (FileExistsError, lambda: cluster.create_volume("home", detached=True)),
            (FileNotFoundError, lambda: cluster.create_volume("a", path="/none/a")),
            (FileNotFoundError, lambda: cluster.list_quotas("none")),
            (FileNotFoundError, lambda: cluster.create_snapshot("/none")),
            (FileNotFoundError, lambda: cluster.remove_snapshot("/", "none", yes=True)),
            (FileNotFoundError, lambda: cluster.find_clients("none")),
            (FileNotFoundError, lambda: cluster.list_locks("/none")),
            (FileNotFoundError, lambda: cluster.restore_trash("/none")),
            (ValueError, lambda: cluster.create_volume("a b")),
            (ValueError, lambda: cluster.create_volume("\udcff")),
            (ValueError, lambda: cluster.set_volume("home", replicas=99)),
            (ValueError, lambda: cluster.set_quota("home", user=1, bytes_max=1 << 63)),
            (ValueError, lambda: cluster.set_trash_retention("home", (1 << 64) - 1)),
            (ValueError, lambda: cluster.remove_volume("root", force=True, yes=True)),
            (ValueError, lambda: cluster.create_snapshot("/", "a/b")),
            (ValueError, lambda: cluster.create_snapshot("/", "")),
            (ValueError, lambda: cluster.create_snapshot("/", "x" * 256)),
        ):
            with pytest.raises(error):
                call()

        quota = cluster.set_quota("home", group="root", inodes_max=9)
        assert (quota.kind, quota.id, quota.name, quota.inodes_max) == ("group", 0, "root", 9)
        assert quota in cluster.list_quotas("home")

        with pytest.raises(OSError, match="force=True") as caught:
            cluster.remove_volume("home")
        assert caught.value.errno == errno.ENOTEMPTY
        assert cluster.get_volume("inner").path == "/home/inner"
        cluster.remove_volume("home", force=True, yes=True)
        wait_until(lambda: [one.name for one in cluster.list_volumes()] == ["root", "inner"])

        made = cluster.create_snapshot("/", "first", volume="inner")
        with pytest.raises(FileExistsError, match="choose another name"):
            cluster.create_snapshot("/", "first", volume="inner")
        assert cluster.list_snapshots(volume="inner") == [dataclasses.replace(made, held_bytes=0)]
        assert [(one.path, one.inode) for one in cluster.list_snapshots()] == [("", made.inode)]
        cluster.remove_snapshot("/", "first", volume="inner", yes=True)
        assert cluster.list_snapshots() == []
        change = cluster.set_schedule("/", hourly=2)
        assert cluster.list_schedules() == cluster.list_schedules("/") == [change.schedule]
        assert cluster.list_clients() == []
    assert process_state() == before
    assert capfd.readouterr() == ("", "")
    assert json.loads(run("volume", "list", source, "--json"))["volumes"][1]["copies"] == 0


def test_threads_share_a_connection_that_leaves_nothing_behind(make_cluster):
    source = make_cluster().directory

    def work(number):
        name = f"volume-{number}"
        cluster.create_volume(name, detached=True)
        cluster.create_snapshot("/", "first", volume=name)
        assert cluster.status().reachable
        cluster.remove_volume(name, yes=True)

    admin.status(source)
    descriptors = len(os.listdir("/proc/self/fd"))
    with admin.connect(source) as cluster, ThreadPoolExecutor(8) as threads:
        [*threads.map(work, range(24))]
        assert [one.name for one in cluster.list_volumes() if not one.removed] == ["root"]
    assert len(os.listdir("/proc/self/fd")) <= descriptors


def test_polling_writes_no_log_entries_and_reuses_its_sockets(make_cluster):
    servers = make_cluster()
    servers.healthy()

    def log_end():
        members = json.loads(run("cluster", "status", servers.directory, "--json"))["members"]
        return members[0]["last_index"]

    def sockets():
        found = set()
        for number in os.listdir("/proc/self/fd"):
            with suppress(FileNotFoundError):
                found.add(os.readlink(f"/proc/self/fd/{number}"))
        return {one for one in found if one.startswith("socket:")}

    async def poll():
        async with admin.connect_async(servers.directory) as cluster:
            await cluster.status()
            first = sockets()
            for _ in range(50):
                assert (await cluster.status()).sessions == 0
                await cluster.list_volumes()
            assert sockets() == first

    before = log_end()
    trio.run(poll)
    assert log_end() - before < 10


def test_a_connection_outlives_the_one_metaserver_that_it_was_given(make_cluster):
    servers = make_cluster(metaservers=3)
    servers.healthy()
    leader = next(one for one in admin.status(servers.directory).servers if one.state == "leader")
    with admin.connect(address_of(leader)) as cluster:
        cluster.list_volumes()
        os.kill(leader.pid, signal.SIGKILL)
        cluster.create_volume("after")
        assert cluster.get_volume("after").path == "/after"
        status = wait_until(lambda: (found := cluster.status()).reachable and found)
        assert [one.id for one in status.servers if one.state == "leader"] != [leader.id]


def test_a_stopped_or_frozen_cluster_is_reported_and_the_connection_recovers(make_cluster):
    servers = make_cluster()
    with admin.connect(servers.directory, timeout=0.5) as cluster:
        cluster.list_volumes()
        pid = servers.leader()
        os.kill(pid, signal.SIGSTOP)
        try:
            with pytest.raises((TimeoutError, ConnectionError)):
                cluster.create_volume("a")
        finally:
            os.kill(pid, signal.SIGCONT)
        servers.down()
        with pytest.raises(ConnectionError, match="tidefs up"):
            cluster.list_clients()
        assert {one.state for one in cluster.status().servers} == {"down"}
        servers.up()
        wait_until(lambda: cluster.status().healthy)
        assert cluster.create_volume("b").path == "/b"


@pytest.mark.usefixtures("on_another_machine")
def test_tokens_limited_access_and_revocation(stage, monkeypatch):
    servers = LiveCluster(stage / "cluster")
    servers.up("--metaservers", 1, "--chunkservers", 1, "--replicas", 1, "--address", "127.0.0.1")
    admin.create_volume(servers.directory, "home")

    def invitation(name, *limits):
        monkeypatch.setenv("XDG_CONFIG_HOME", str(stage / name))
        said = run("access", "add", servers.directory, name, *limits)
        return re.search(r"[a-z2-7]{40}@\S+", said)[0]

    limited = invitation("limited", "--volume", "home")
    token, address = limited.split("@")
    with pytest.raises(PermissionError):
        admin.list_volumes(address)
    with admin.connect(address, token=token) as cluster:
        assert cluster.status().reachable
        assert [one.name for one in cluster.list_volumes()] == ["home"]
        cluster.create_snapshot("/", "own")
        assert [one.name for one in cluster.list_snapshots("/")] == ["own"]
        assert cluster.list_trash().entries == ()
        with pytest.raises(PermissionError, match="unlimited access"):
            cluster.remove_volume("home", force=True, yes=True)
        with pytest.raises(PermissionError, match="unlimited access"):
            cluster.list_clients()
    assert [one.path for one in admin.list_snapshots(servers.directory)] == ["/home"]

    unlimited = invitation("unlimited", "--trusted")
    with pytest.raises(PermissionError):
        admin.connect(limited)  # the token is used, and this keyring has no identity
    with ThreadPoolExecutor(4) as threads:
        [*threads.map(lambda name: admin.create_volume(unlimited, name), "abcd")]
    with admin.connect(address) as cluster:
        assert len(cluster.list_volumes()) == 6
        run("access", "remove", servers.directory, "unlimited")
        wait_until(lambda: not cluster.status().reachable)
        assert cluster.status().alerts[0].name == "NO_ACCESS"
        with pytest.raises(PermissionError):
            cluster.list_volumes()
        with pytest.raises(PermissionError):
            cluster.create_volume("late")


def test_a_program_that_does_not_close_ends_and_prints_no_warning(make_cluster):
    program = (
        "import logging, sys, tidefs.admin; cluster = tidefs.admin.connect(sys.argv[1]);"
        " cluster.create_volume('a'); logging.getLogger('tidefs.fs.rpc').warning('a warning')"
    )
    command = [sys.executable, "-c", program, make_cluster().directory]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout + done.stderr == ""


@pytest.mark.mount
def test_the_lock_of_a_mount_is_listed_and_released_by_an_eviction(make_cluster):
    servers = make_cluster()
    point = servers.mount("mnt", "--mode", "coda")
    file = os.open(point / "file", os.O_RDWR | os.O_CREAT)
    try:
        os.fsync(file)
        fcntl.flock(file, fcntl.LOCK_EX)
        with admin.connect(point) as cluster:
            [mount] = cluster.status().mounts
            assert (mount.mount_point, mount.connection.conflicts) == (str(point), 0)
            [lock] = wait_until(cluster.list_locks)
            assert (lock.paths, lock.kind, lock.state) == (("/file",), "flock", "held")
            [client] = cluster.find_clients(str(lock.session))
            assert (client.pid, client.state) == (mount.pid, "connected")
            with pytest.raises(ValueError, match="yes=True"):
                cluster.evict_clients([client.session])
            assert cluster.list_locks("/file") == [lock]
            cluster.evict_clients([client.session], force=True)
            assert lock not in cluster.list_locks()
    finally:
        with suppress(OSError):
            os.close(file)


@pytest.mark.mount
def test_a_restore_undoes_the_last_deletion_and_replaces_nothing(make_cluster):
    servers = make_cluster()
    point = servers.mount()
    tree = point / "tree"
    (tree / "below").mkdir(parents=True)
    names = ["journal", "taken", "below/file", os.fsdecode(b"\xff")]
    for name in names:
        (tree / name).write_bytes(os.fsencode(name))
    os.setxattr(tree, "user.colour", b"blue")
    tree.chmod(0o2750)

    def sync():
        directory = os.open(point, os.O_DIRECTORY)
        os.fsync(directory)
        os.close(directory)

    sync()
    subprocess.run(["rm", tree / "journal"], check=True)
    subprocess.run(["rm", "-r", tree], check=True)
    sync()
    with admin.connect(servers.directory) as cluster:
        entries = cluster.list_trash("/tree").entries
        assert {one.path for one in entries if not one.directory} == {f"/tree/{n}" for n in names}
        shown = json.loads(run("trash", "list", tree, "--json"))["deleted"]
        assert [(one.deleted_ns, one.size_bytes) for one in entries] == [
            (one["deleted_ns"], one["bytes"]) for one in shown
        ]
        assert cluster.restore_trash("/tree") == admin.TrashRestore("/tree", 5, 1)
        assert sorted(os.listdir(tree)) == sorted(["below", names[1], names[3]])
        assert (tree / "below/file").read_text() == "below/file"
        assert (tree.stat().st_mode & 0o7777, os.getxattr(tree, "user.colour")) == (0o2750, b"blue")

        (tree / "taken").unlink()
        (tree / "taken").write_text("new")
        sync()
        with pytest.raises(FileExistsError, match="/tree/taken"):
            cluster.restore_trash("/tree", everything=True)
        assert [(tree / name).read_text() for name in names[:2]] == ["journal", "new"]
        cluster.restore_trash("/tree/taken", to="/old")
        assert (point / "old").read_text() == "taken"
        with pytest.raises(NotADirectoryError):
            cluster.create_snapshot("/old")
