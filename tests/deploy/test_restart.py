"""``tidefs restart``, beside a program that works on a mount."""

import os
import re
import signal
from contextlib import contextmanager
from pathlib import Path

import pytest
from tidefs.deploy.admin.leader.leader_client import call_leader
from tidefs.deploy.admin.leader.target import Target
from tidefs.deploy.admin.servers.restarting import restart
from tidefs.deploy.local_cluster.cluster import Cluster, open_cluster
from tidefs.deploy.local_cluster.supervisor import supervisor_of
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.fs.messages.chunkservers import ListChunkservers
from tidefs.fs.process.proc_stat import stat_fields
from tidefs.tests.deploy.service_manager import service
from tidefs.tests.deploy.verifying_writer import VerifyingWriter
from tidefs.tests.waiting import wait_until

__all__ = ["service"]


def running(cluster):
    return open_cluster(cluster.directory).running()


@contextmanager
def under_load(cluster):
    writer = VerifyingWriter(cluster.mount() / "load", blocks=200)
    writer.prepare()
    writer.start()
    try:
        yield
        calls = len(writer.calls)
        wait_until(lambda: writer.failure or len(writer.calls) > calls + 20)
    finally:
        writer.stop()
    assert writer.failure == ""


def restart_all(cluster):
    """Returns the names in the order of their restart."""
    before = running(cluster)
    done = cluster.call("restart", cluster.directory)
    after = running(cluster)
    assert after.keys() == before.keys()
    assert not {*after.values()} & {*before.values()}
    order = re.findall(rf"restarting (\S+) \(\d of {len(before)}\)", done.stderr)
    assert done.stdout == f"restarted {', '.join(order)}\n"
    return order


@pytest.mark.mount
@pytest.mark.parametrize("servers", [1, 3])
def test_no_program_fails_and_the_leader_is_last(make_cluster, servers):
    cluster = make_cluster(metaservers=servers, chunkservers=servers, replicas=servers)
    with under_load(cluster):
        leader = {pid: name for name, pid in running(cluster).items()}[cluster.leader()]
        order = restart_all(cluster)
        states = {server["state"] for server in cluster.status()["servers"]}
    assert order[-1] == leader
    assert states <= {"up", "leader", "follower"}, "the command has waited for each"


@pytest.mark.mount
def test_the_servers_that_a_mount_has_started_still_stop_with_it(embedded):
    with under_load(embedded):
        restart_all(embedded)
    embedded.umount(embedded.directory.with_name("mnt"))
    done = embedded.call("restart", embedded.directory, check=False)
    assert (done.returncode, "tidefs up" in done.stderr) == (Exit.UNREACHABLE, True)


@pytest.mark.mount
def test_a_supervisor_starts_the_new_processes(embedded, service, own_children):
    service.start(embedded, "--chunkservers=1")
    with under_load(embedded):
        restart_all(embedded)
    parents = {int(stat_fields(Path(f"/proc/{pid}"))[1]) for pid in running(embedded).values()}
    assert (parents, supervisor_of(embedded.directory).failures) == ({service.process.pid}, {})


def test_a_mistake_in_the_settings_stops_no_server(make_cluster):
    cluster = make_cluster()
    before, path = running(cluster), cluster.directory / "cluster.toml"
    path.write_text(path.read_text().replace("move_rate", "move_rat"))
    done = cluster.call("restart", cluster.directory, check=False)
    assert (done.returncode, running(cluster)) == (Exit.CONFIG, before)
    assert "cluster.toml: there is no key 'move_rat'" in done.stderr


@pytest.mark.parametrize("is_supervised", [False, True])
def test_a_server_that_does_not_return_ends_the_restart(make_cluster, service, is_supervised):
    cluster = make_cluster(chunkservers=2)
    if is_supervised:
        service.start(cluster)
    before = running(cluster)
    (cluster.directory / "chunk-1" / "data").rename(cluster.directory / "chunk-1" / "away")
    done = cluster.call("restart", cluster.directory, check=False)
    assert done.returncode != 0
    assert "Not restarted: meta-1, chunk-2" in done.stderr
    del before["chunk-1"]
    assert running(cluster) == before


def test_a_stopped_server_is_started_before_another_stops(make_cluster):
    cluster = make_cluster(metaservers=3)
    follower = next(
        name
        for name, pid in running(cluster).items()
        if name.startswith("meta") and pid != cluster.leader()
    )
    os.kill(running(cluster)[follower], signal.SIGKILL)
    wait_until(lambda: follower not in running(cluster))
    done = cluster.call("restart", cluster.directory)
    assert done.stdout.startswith(f"restarted {follower}, chunk-1, ")


@pytest.mark.parametrize(
    ("metaservers", "frozen", "awaited"),
    [(1, "chunk-1", "the report of chunk-1"), (3, "meta-2", "meta-2 to catch up")],
)
def test_the_restart_ends_if_the_cluster_does_not_recover(
    make_cluster, monkeypatch, metaservers, frozen, awaited
):
    cluster = make_cluster(metaservers=metaservers)
    target = Target(str(cluster.directory))
    wait_until(
        lambda: [one.state for one in call_leader(target, ListChunkservers()).servers] == ["up"]
    )
    pid, stop = running(cluster)[frozen], Cluster.stop

    def stop_and_freeze_another(*arguments, **options):
        stop(*arguments, **options)
        os.kill(pid, signal.SIGSTOP)

    monkeypatch.setattr(Cluster, "stop", stop_and_freeze_another)
    try:
        with pytest.raises(Failure, match=f"still waits for {awaited}"):
            restart(target, ["meta-1"], timeout_ms=8_000)
    finally:
        os.kill(pid, signal.SIGCONT)
