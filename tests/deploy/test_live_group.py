"""Three metaservers as real processes: starting, losing, replacing, adding and removing members."""

import contextlib
import json
import shutil
import threading
from functools import partial

import pytest
from tidefs.deploy.local_cluster import member_slots
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.local_cluster.processes import wait_for_end
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import LiveCluster, kill_and_wait

pytestmark = pytest.mark.timeout(400)
"""These tests start dozens of processes, and each start takes seconds on a busy machine."""

STOP_S = 20
"""The time that an application may take to finish its current operation."""

METAS = ["meta-1", "meta-2", "meta-3"]


@pytest.fixture
def group(make_cluster):
    return make_cluster(metaservers=3)


@pytest.fixture
def members(group, tidefs_command):
    """``tidefs cluster status --json``: the members by name."""

    def ask(*options):
        done = tidefs_command("cluster", "status", group.directory, "--json", *options, check=False)
        return {one["name"] or one["id"]: one for one in json.loads(done.stdout)["members"]}

    return ask


@pytest.fixture
def leader(members, wait_until):
    """Return a function that waits for a leader and returns its name."""

    def find():
        found = []

        def led():
            found[:] = [name for name, one in members().items() if one["role"] == "leader"]
            return found

        wait_until(led)
        return found[0]

    return find


def wipe(cluster, name):
    """Kill a metaserver and delete its data directory."""
    kill_and_wait(cluster.pids()[name])
    shutil.rmtree(cluster.directory / name / "data")


def agree(cluster, tidefs_command):
    """Return whether all members have the same state."""
    done = tidefs_command("cluster", "status", cluster.directory, "--verify", check=False)
    return done.returncode == 0 and "are the same after log entry" in done.stdout


def test_up_status_down(stage, tidefs_command, wait_until):
    directory = stage / "cluster"
    done = tidefs_command("up", directory, "--metaservers", 3, "--chunkservers", 1)
    (sentence,) = [line for line in done.stdout.splitlines() if "leads" in line]
    assert sentence.split()[0] in METAS

    def well():
        """Return whether all members are listed and one leads; none leads during an election."""
        done = tidefs_command("status", directory, "--json", check=False)
        found = [one for one in json.loads(done.stdout)["servers"] if one["role"] == "metaserver"]
        assert [one["name"] for one in found] == METAS
        assert all(one["pid"] for one in found)
        states = sorted(one["state"] for one in found)
        return done.returncode == 0 and states == ["follower", "follower", "leader"]

    wait_until(well)
    wait_until(lambda: agree(LiveCluster(directory), tidefs_command))

    def measured():
        numbers = tidefs_command("status", directory, "--metrics", check=False).stdout
        return numbers.count("tidefs_up{") == 3 and 'name="meta-2"} 1' in numbers

    wait_until(measured)

    port = open_cluster(directory).file.members[2].port

    def leads_to_all():
        done = tidefs_command("cluster", "status", f"127.0.0.1:{port}", "--json", check=False)
        return len(json.loads(done.stdout)["members"]) == 3

    wait_until(leads_to_all)

    done = tidefs_command("up", directory, "--metaservers", 5, check=False)
    assert done.returncode == Exit.USAGE
    assert "tidefs cluster add" in done.stderr
    tidefs_command("down", directory)
    done = tidefs_command("cluster", "status", directory, check=False)
    assert done.returncode == Exit.UNREACHABLE
    assert "Traceback" not in done.stderr


def test_a_lost_disk(group, members, tidefs_command, wait_until):
    """The member is not recreated automatically; the others continue; a command replaces it."""
    old = members()["meta-2"]["id"]
    wipe(group, "meta-2")

    def one_leads():
        done = tidefs_command("up", group.directory, check=False)
        assert done.returncode == Exit.PARTIAL
        assert f"`tidefs cluster replace {group.directory} meta-2`" in done.stderr
        return "leads (term" in done.stdout

    wait_until(one_leads)
    assert sorted(group.pids("metaserver")) == ["meta-1", "meta-3"]
    assert any("cluster replace" in problem for problem in group.status()["problems"])
    done = tidefs_command("cluster", "status", group.directory, check=False)
    assert done.returncode == Exit.FAILURE
    assert "cluster replace" in done.stdout
    refused = tidefs_command("cluster", "remove", group.directory, "meta-1", "meta-3", check=False)
    assert refused.returncode == Exit.UNREACHABLE, refused.stderr
    assert "meta-2" in refused.stderr
    assert sorted(group.pids("metaserver")) == ["meta-1", "meta-3"], "nothing was stopped"

    done = tidefs_command("cluster", "replace", group.directory, "meta-2")
    assert "meta-2 is a member again" in done.stdout
    assert (group.directory / "removed-meta-2").is_dir()
    assert members()["meta-2"]["id"] != old
    wait_until(lambda: agree(group, tidefs_command))
    wait_until(lambda: len(members()) == 3)

    group.down()
    group.up()
    wait_until(lambda: agree(group, tidefs_command))


def test_a_directory_that_was_deleted_under_its_process(group, members, tidefs_command, wait_until):
    pid = group.pids()["meta-1"]
    shutil.rmtree(group.directory / "meta-1")
    tidefs_command("cluster", "replace", group.directory, "meta-1")
    wait_for_end([pid], 10_000)
    wait_until(lambda: agree(group, tidefs_command))
    assert members()["meta-1"]["pid"] != pid


def test_two_lost_disks_are_too_many(group, tidefs_command, wait_until):
    wipe(group, "meta-1")
    wipe(group, "meta-3")
    # If meta-2 leads, it reports problems until it has missed the majority for an election timeout.
    status = partial(tidefs_command, "status", group.directory, check=False)
    wait_until(lambda: status().returncode != Exit.FAILURE)
    done = tidefs_command("status", group.directory, check=False)
    assert done.returncode == Exit.UNREACHABLE
    assert "1 of 3 answer" in done.stdout
    done = tidefs_command("up", group.directory, check=False)
    assert done.returncode == Exit.FOREIGN
    assert "meta-1 cannot be started" in done.stderr
    assert "Traceback" not in done.stderr


def test_members_are_added_and_removed(group, members, leader, tidefs_command, wait_until):
    """Grow from 3 to 5 members, remove the leader and another member, transfer the leadership."""
    refused = tidefs_command("cluster", "add", group.directory, "--count", 1, check=False)
    assert refused.returncode == Exit.USAGE
    assert "use 3 or 5" in refused.stderr
    assert not (group.directory / "meta-4").exists()

    done = tidefs_command("cluster", "add", group.directory)
    assert "meta-4, meta-5 are members now" in done.stdout
    assert "survives the loss of 2" in done.stdout
    wait_until(lambda: len(members()) == 5)
    wait_until(lambda: agree(group, tidefs_command))

    first = leader()
    second = "meta-5" if first != "meta-5" else "meta-4"
    refused = tidefs_command("cluster", "remove", group.directory, first, check=False)
    assert refused.returncode == Exit.USAGE
    refused = tidefs_command("cluster", "remove", group.directory, first, second, check=False)
    assert (refused.returncode, "instead of 5" in refused.stderr) == (Exit.USAGE, True)
    assert len(group.pids("metaserver")) == 5
    done = tidefs_command("cluster", "remove", group.directory, first, second, "--yes")
    assert f"{first} is no longer a member" in done.stdout
    left = sorted({*METAS, "meta-4", "meta-5"} - {first, second})
    assert sorted(group.pids("metaserver")) == left
    wait_until(lambda: sorted(members()) == left)
    assert (group.directory / f"removed-{first}").is_dir()
    wait_until(lambda: agree(group, tidefs_command))

    # On a busy machine, a new leader may be elected at any time, even right after the command.
    def transferred(*to):
        before = leader()
        done = tidefs_command("cluster", "transfer", group.directory, *to)
        return "leads now" in done.stdout and leader() in (to or {*left} - {before})

    wait_until(lambda: transferred(next(name for name in left if name != leader())))
    wait_until(transferred)


def test_an_interrupted_addition_is_completed(group, members, tidefs_command, wait_until):
    """The command was killed after starting the new servers, before any request to the group."""
    new = member_slots.add_members(open_cluster(group.directory), 2)
    done = tidefs_command("up", group.directory)
    assert "started meta-4, meta-5" in done.stdout
    assert "completes its addition" in done.stderr
    assert any("has not joined the group yet" in text for text in group.status()["problems"])
    done = tidefs_command("cluster", "add", group.directory, "--count", 7)
    assert "completing an interrupted addition: meta-4, meta-5" in done.stderr
    wait_until(lambda: len(members()) == 5)
    assert {one.server for one in new} <= {int(one["id"], 16) for one in members().values()}
    assert "completes its addition" not in tidefs_command("up", group.directory).stderr


def test_a_group_of_one_grows_to_three(make_cluster, tidefs_command, wait_until):
    cluster = make_cluster()
    tidefs_command("cluster", "add", cluster.directory)
    wait_until(lambda: agree(cluster, tidefs_command))
    kill_and_wait(cluster.pids()["meta-1"])
    assert "started meta-1\n" in cluster.up().stdout
    tidefs_command("cluster", "remove", cluster.directory, "meta-1", "meta-3", "--yes")
    assert list(cluster.pids("metaserver")) == ["meta-2"]
    refused = tidefs_command("cluster", "replace", cluster.directory, "meta-2", check=False)
    assert refused.returncode == Exit.USAGE
    assert "the last metaserver" in refused.stderr
    assert list(cluster.pids("metaserver")) == ["meta-2"]


class Load:
    """A workload that creates, renames and removes files, and records application-visible
    errors."""

    def __init__(self, point):
        self.point = point
        self.rounds = 0
        self.errors = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._work, daemon=True)

    @contextlib.contextmanager
    def running(self):
        self._thread.start()
        try:
            yield self
        finally:
            self._stop.set()
            self._thread.join(STOP_S)
        assert not self._thread.is_alive(), "the load waits for the mount"

    def _work(self):
        while not self._stop.is_set() and not self.errors:
            try:
                self._round(self.point / f"round-{self.rounds}")
            except OSError as error:
                self.errors.append((self.rounds, error))
            self.rounds += 1

    def _round(self, directory):
        directory.mkdir()
        (directory / "a").write_text("x" * 100)
        (directory / "a").rename(directory / "b")
        (directory / "c").hardlink_to(directory / "b")
        assert (directory / "c").read_text() == "x" * 100
        (directory / "b").unlink()
        (directory / "c").unlink()
        directory.rmdir()


@pytest.mark.mount
@pytest.mark.smoke
def test_member_changes_under_load_cause_no_application_errors(
    group, leader, tidefs_command, wait_until
):
    load = Load(group.mount())
    with load.running():
        wait_until(lambda: load.rounds > 5)
        kill_and_wait(group.pids()[leader()])
        after = load.rounds
        wait_until(lambda: load.rounds > after + 5 or load.errors)
        group.up()
        wipe(group, "meta-2")
        tidefs_command("cluster", "replace", group.directory, "meta-2")
        tidefs_command("cluster", "add", group.directory)
        tidefs_command("cluster", "remove", group.directory, "meta-1", "meta-3", "--yes")
        tidefs_command("cluster", "transfer", group.directory)
        after = load.rounds
        wait_until(lambda: load.rounds > after + 5 or load.errors)
    assert not load.errors
    assert list(load.point.iterdir()) == []
    wait_until(lambda: agree(group, tidefs_command))


@pytest.mark.mount
def test_a_mount_continues_without_one_metaserver(stage, tidefs_command):
    directory, point = stage / "cluster", stage / "mnt"
    point.mkdir()
    tidefs_command("up", directory, "--metaservers", 3, "--chunkservers", 1)
    tidefs_command("down", directory)
    shutil.rmtree(directory / "meta-3" / "data")
    done = tidefs_command("mount", directory, point)
    assert "continuing without one metaserver" in done.stderr
    assert "cluster replace" in done.stderr
    (point / "file").write_text("x")
    tidefs_command("umount", point)
