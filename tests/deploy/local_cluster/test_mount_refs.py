"""Mount references: a cluster runs while a mount uses it, or after `up` until it is stopped."""

import os

import msgspec
import pytest
from tidefs.deploy.local_cluster import mount_refs as module
from tidefs.deploy.local_cluster.cluster import Cluster, Started
from tidefs.deploy.local_cluster.mount_refs import (
    MountRef,
    began,
    clear_keep_running,
    keep_running,
    keeps_running,
    live_refs,
    use_cluster,
)


@pytest.fixture
def acts(monkeypatch):
    """Record the starts and stops of clusters instead of executing them."""
    done = []

    def start(self, echo):
        done.append("start")
        return Started([], {})

    def stop(self, echo, *, kill=False):
        done.append("stop")
        return []

    monkeypatch.setattr(Cluster, "start", start)
    monkeypatch.setattr(Cluster, "stop", stop)
    return done


def use(directory):
    return use_cluster(directory, directory / "mnt", lambda text: None)


def other_user(directory, pid, moment):
    """Write the mount reference of another process."""
    (directory / "mounts").mkdir(exist_ok=True)
    hold = MountRef(pid=pid, began=moment, mount_point="/elsewhere")
    (directory / "mounts" / f"{pid}.json").write_bytes(msgspec.json.encode(hold))


def test_the_last_user_stops_the_cluster(tmp_path, acts):
    directory = tmp_path / "tide"
    with use(directory) as cluster:
        assert acts == ["start"]
        assert [hold.pid for hold in live_refs(cluster.directory)] == [os.getpid()]
    assert acts == ["start", "stop"]
    assert not live_refs(directory)


def test_the_cluster_keeps_running_for_another_user(tmp_path, acts):
    with use(tmp_path):
        other_user(tmp_path, os.getppid(), began(os.getppid()))
    assert acts == ["start"]
    assert [hold.mount_point for hold in live_refs(tmp_path)] == ["/elsewhere"]


def test_a_killed_user_does_not_count(tmp_path, acts):
    with use(tmp_path):
        other_user(tmp_path, 4194304, 1)
        other_user(tmp_path, os.getppid(), began(os.getppid()) - 1)  # a reused pid
    assert acts == ["start", "stop"]


def test_a_cluster_marked_to_keep_running_is_not_stopped(tmp_path, acts):
    with use(tmp_path):
        keep_running(tmp_path)
    assert acts == ["start"]
    assert keeps_running(tmp_path)
    clear_keep_running(tmp_path)
    clear_keep_running(tmp_path)
    assert not keeps_running(tmp_path)


def test_the_cluster_is_stopped_after_a_failed_mount(tmp_path, acts):
    def failing_use():
        with use(tmp_path):
            raise OSError("the mount failed")

    with pytest.raises(OSError, match="the mount failed"):
        failing_use()
    assert acts == ["start", "stop"]
    assert not live_refs(tmp_path)


def test_the_cluster_is_stopped_after_a_failed_start(tmp_path, acts, monkeypatch):
    def start(self, echo):
        raise OSError("a port in use")

    monkeypatch.setattr(Cluster, "start", start)
    with pytest.raises(OSError, match="a port in use"), use(tmp_path):
        pass
    assert acts == ["stop"]


def test_references_of_dead_processes_are_removed(tmp_path, acts):
    with use(tmp_path):
        pass
    other_user(tmp_path, 4194304, 1)
    with use(tmp_path):
        assert len(list((tmp_path / module.REFS_DIRECTORY).iterdir())) == 1


def test_damaged_records_do_not_count(tmp_path, acts):
    (tmp_path / "mounts").mkdir()
    with use(tmp_path / "tide"):
        (tmp_path / "tide" / "mounts" / "7.json").write_text("half a rec")
        assert len(live_refs(tmp_path / "tide")) == 1


def test_began():
    assert began(os.getpid()) is not None
    assert began(4194304) is None
