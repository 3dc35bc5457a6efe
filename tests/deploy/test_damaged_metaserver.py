"""A file in the directory of a stopped metaserver is damaged. `tidefs up` starts the server, or
names a remedy that works."""

import os
import re
import resource
import shutil
import signal
import subprocess

import pytest
import tidefs
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.tests.live_cluster import LiveCluster, kill_and_wait
from tidefs.tests.metaserver.storage.damage import KINDS, damage, paths_in
from tidefs.tests.waiting import wait_until

FILES = {f"/file-{number}": b"%d" % number * 100 for number in range(30)}
REPLACE, RESTORE = "tidefs cluster replace", "tidefs backup restore"
WRITE = "write the identity file"
INDISPENSABLE = r"data|data/(identity|hard_state|log|log/\d+\.log)"


class Stopped:
    """A secured cluster with checkpoints, to whose stopped state each case returns."""

    def __init__(self, stage, members, *, is_killed):
        self.members = members
        self.cluster = cluster = LiveCluster(stage / "cluster")
        self.directory = cluster.directory / "meta-1"
        self._backup, self._image = stage / "backup", stage / "image"
        cluster.up("--metaservers", members, "--chunkservers", 1, "--address", "127.0.0.1")
        cluster.down()
        local = open_cluster(cluster.directory)
        local.file.metaserver.update(checkpoint_entries=20)
        local.save(local.file.members)
        cluster.up()
        with tidefs.connect(str(cluster.directory)) as fs:
            for path, data in FILES.items():
                fs.put(path, data)
        cluster.call("backup", "create", cluster.directory, self._backup)
        if is_killed:
            kill_and_wait(*cluster.pids().values())
        else:
            cluster.down()
        shutil.rmtree(local.socket_directory(), ignore_errors=True)
        _copy(cluster.directory, self._image)

    def survive(self, path, kind):
        """Returns the remedy that was needed."""
        cluster = self.cluster
        shutil.rmtree(cluster.directory)
        _copy(self._image, cluster.directory)
        damage(self.directory / path, kind)
        done = cluster.call("up", cluster.directory, check=False)
        remedy = self._apply_remedy(done.stdout + done.stderr) if done.returncode else ""
        with tidefs.connect(str(cluster.directory)) as fs:
            assert {path: fs.read_bytes(path) for path in FILES} == FILES
            fs.put("/new", b"new")
        assert len(cluster.pids("metaserver")) == self.members
        if (path, kind) == ("data/crash", "unreadable"):  # it may be the report of a crash
            wait_until(lambda: "a restart of the server clears" in str(cluster.status()["alerts"]))
            cluster.down()
            cluster.up()
        if self.members > 1:
            cluster.healthy()
            cluster.call("cluster", "status", cluster.directory, "--verify")
        kill_and_wait(*cluster.pids().values())
        return remedy

    def _apply_remedy(self, said):
        cluster, data = self.cluster, self.directory / "data"
        if f"{data}/lock" in said and "remove the file" in said:
            (data / "lock").unlink()
            cluster.up()
            return "remove"
        if f"move {self.directory}/identity away" in said:
            (self.directory / "identity").rename(self.directory / "moved")
            cluster.up()
            return "move"
        if self.members > 1:
            assert REPLACE in said, said
            cluster.call("cluster", "replace", cluster.directory, "meta-1")
            return REPLACE
        if "these four lines" in said:
            (data / "identity").unlink(missing_ok=True)
            (data / "identity").write_text("\n".join(re.findall(r"`(\w+ = [^`]+)`", said)))
            done = cluster.call("up", cluster.directory, check=False)
            if not done.returncode:
                return WRITE
            said = done.stdout + done.stderr
        assert RESTORE in said, said
        if "move the contents" in said:
            data.rename(self.directory / "moved")
        cluster.call("backup", "restore", self._backup, cluster.directory, "--yes")
        return RESTORE


def _copy(source, target):
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


@pytest.mark.ci
@pytest.mark.parametrize(
    ("members", "path", "remedy"),
    [(1, "data/log", RESTORE), (1, "data/identity", WRITE), (3, "data/hard_state", REPLACE)],
)
def test_the_named_remedy_works(stage, members, path, remedy):
    assert Stopped(stage, members, is_killed=True).survive(path, "zeroed") == remedy


@pytest.mark.exhaustive
@pytest.mark.timeout(900)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
@pytest.mark.parametrize("members", [1, 3])
def test_every_file_and_directory(stage, members, is_killed, kind):
    stopped = Stopped(stage, members, is_killed=is_killed)
    for path in paths_in(stopped.directory):
        try:
            remedy = stopped.survive(path, kind)
            assert remedy not in (REPLACE, RESTORE) or re.fullmatch(INDISPENSABLE, path)
        except AssertionError as error:
            error.add_note(f"{path} is {kind}")
            raise


@pytest.mark.ci
def test_after_a_crash_the_working_copy_is_rebuilt_and_status_says_so(make_cluster, wait_until):
    cluster = make_cluster()
    directory, pid = cluster.directory / "meta-1", cluster.leader()
    wait_until((directory / "data/working/opened").exists)
    resource.prlimit(pid, resource.RLIMIT_CORE, (0, 0))
    os.kill(pid, signal.SIGBUS)
    wait_until(lambda: "meta-1" not in open_cluster(cluster.directory).running())
    cluster.up()
    assert (directory / "log").read_text().count("restoring the state") == 2
    alerts = {alert["name"]: alert["cause"] for alert in cluster.status()["alerts"]}
    assert "Bus error" in alerts["METADATA_DISK_FAILING"]
    cluster.down()
    cluster.up()
    assert (directory / "log").read_text().count("restoring the state") == 2, "after a clean stop"
    assert cluster.healthy()
