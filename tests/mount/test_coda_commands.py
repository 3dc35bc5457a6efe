"""The commands for offline work, on real mounts whose servers are stopped."""

import json
import os
import signal
import sys
from contextlib import ExitStack
from itertools import count, pairwise
from pathlib import Path
from subprocess import PIPE, Popen

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.private_machine import USER, Machine
from tidefs.tests.live_cluster import TIDEFS

pytestmark = pytest.mark.mount
NAMES = count()


class Laptop:
    """A mount in mode coda of a cluster shared with other tests. ``file`` belongs to this test.

    The metaserver is given by its address, so that mounting does not start it.
    """

    def __init__(self, cluster):
        self.cluster = cluster
        self.name = f"laptop{next(NAMES)}"
        self.point = cluster.directory.parent / self.name
        self.point.mkdir()
        cluster.up()
        (meta,) = (one for one in cluster.status()["servers"] if one["role"] == "metaserver")
        self.address = next(one for one in meta["addresses"] if one.startswith("tcp:"))
        self.file = self.point / f"{self.name}.txt"

    def call(self, command, *arguments, check=True):
        """``tidefs COMMAND`` on this mount."""
        return self.cluster.call(command, self.point, *arguments, check=check)

    def mount(self, *options, source=None, check=True):
        """``tidefs mount``, in mode coda unless there are other options."""
        options = options or ("--mode", "coda")
        source = source or self.address
        return self.cluster.call("mount", *options, source, self.point, check=check)

    def conflicts(self, command, *arguments, check=True):
        """``tidefs conflicts COMMAND``."""
        return self.cluster.call("conflicts", command, self.point, *arguments, check=check)

    def connection(self):
        """Return the connection state that ``tidefs stats`` reports."""
        return json.loads(self.call("stats", "--json").stdout)["connection"]


@pytest.fixture
def laptop(standing, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    laptop = Laptop(standing.cluster)
    laptop.mount()
    list(laptop.point.iterdir())
    yield laptop
    laptop.call("umount", check=False)


@pytest.fixture
def office(laptop, standing):
    """The path of the laptop's file on another mount of the same cluster."""
    point, _ = standing.pair()
    return point.parent / laptop.file.name


def test_the_loop_of_the_guide_follows_a_remote_log(laptop, office, tmp_path, wait_until):
    guide = (Path(__file__).parents[2] / "docs/recipes/watch.md").read_text()
    loop = guide.partition("### Follow a log")[2].partition("```sh\n")[2].partition("```")[0]
    script, shown = loop.replace("mnt/app.log", str(laptop.file)), tmp_path / "shown"
    lines = "".join(f"line {number}\n" for number in range(20))
    with (
        office.open("ab", 0) as log,
        shown.open("wb") as output,
        Popen(["sh", "-c", script], stdout=output, start_new_session=True) as follower,
    ):
        try:
            for start, end in pairwise([0, 30, len(lines)]):
                log.write(lines[start:end].encode())
                wait_until(lambda end=end: shown.read_text() == lines[:end])
            office.rename(f"{office}.1")
            office.write_text("rotated\n")
            wait_until(lambda: shown.read_text() == f"{lines}rotated\n")
        finally:
            os.killpg(follower.pid, signal.SIGKILL)


def test_a_hidden_working_directory_returns_with_the_connection(laptop, office, wait_until):
    office.mkdir()
    laptop.cluster.call("hoard", "add", "--recursive", laptop.file)
    laptop.cluster.call("hoard", "walk", laptop.point)
    busy = f"while :; do : > {office}/lock; rm {office}/lock; sleep 0.2; done"
    with ExitStack() as ending:
        colleague = ending.enter_context(Popen(["sh", "-c", busy]))
        ending.callback(colleague.kill)
        for name in map(str, count()):  # until the hoard has not adopted the new directory
            (office / name).mkdir()
            shell = ending.enter_context(Popen(["cat"], stdin=PIPE, cwd=laptop.file / name))
            laptop.call("disconnect")
            wait_until(lambda: laptop.connection()["state"] == "disconnected")
            is_hidden = name not in os.listdir(laptop.file)
            assert (laptop.file / name).exists() != is_hidden
            directory = Path(f"/proc/{shell.pid}/cwd")  # it has the path that getcwd(2) returns
            assert str(directory.readlink()).endswith(" (deleted)") == is_hidden
            laptop.call("reconnect")
            if is_hidden:
                break
        wait_until(lambda: directory.readlink() == laptop.file / name)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--mode=afs", "-ofsync=local"], "only on this machine's disk until the file is closed"),
        (["--mode=coda"], ""),
        (["--mode=afs", "-oro,fsync=local"], ""),
        (["--mode=strict"], ""),
    ],
)
def test_a_mount_says_where_fsync_puts_data(laptop, options, words):
    laptop.call("umount")
    said = laptop.mount(*options).stdout
    assert words in said
    assert ("fsync(2)" in said) == bool(words)


def test_a_mount_in_the_foreground_says_where_fsync_puts_data(laptop):
    laptop.call("umount")
    command = [
        *TIDEFS,
        "mount",
        "--mode=coda",
        "-ofsync=local",
        "--foreground",
        laptop.address,
        laptop.point,
    ]
    with Popen(command, stdout=PIPE, stderr=PIPE, text=True) as client:
        try:
            assert any(line.startswith("mounted ") for line in client.stderr)
        finally:
            laptop.call("umount", check=False)
        assert "-o fsync=local" in client.stderr.read()
        assert not client.stdout.read()


def test_a_mount_is_disconnected_and_reconnected_by_command(laptop, office):
    said = laptop.call("disconnect").stdout
    assert "disconnected, as requested" in said
    assert f"tidefs reconnect {laptop.point}" in said
    laptop.file.write_text("on the train")
    assert not office.exists()
    status = laptop.connection()
    assert (status["state"], status["changes"], status["changed_bytes"]) == ("disconnected", 2, 12)

    said = laptop.call("reconnect").stdout
    assert "connected, and everything is sent (2 changes)" in said
    assert office.read_text() == "on the train"
    assert laptop.connection()["changes"] == 0


def test_reconnect_names_open_files_with_unsent_writes(laptop, office):
    laptop.file.write_text("old")
    laptop.call("disconnect")
    # This process would flush the file whenever it starts a command.
    program = "import os, sys; os.write(os.open(sys.argv[1], os.O_RDWR), b'new'); input('written')"
    with Popen([sys.executable, "-c", program, laptop.file], stdin=PIPE, stdout=PIPE) as writer:
        assert writer.stdout.read(1)
        said = laptop.call("reconnect").stdout
        assert office.read_text() == "old"
        assert "everything is sent" not in said
        assert f"close these files to send their writes: {laptop.file}\n" in said
        listed = json.loads(laptop.call("reconnect", "--json").stdout)["open_files"]
        assert listed == [f"/{laptop.file.name}"]
        writer.communicate(b"\n")
    assert "everything is sent" in laptop.call("reconnect").stdout
    assert office.read_text() == "new"


def test_umount_waits_for_the_upload_of_a_weakly_connected_mount(laptop, office):
    laptop.call("disconnect", "--weak")
    laptop.file.write_bytes(content := os.urandom(2 << 20))
    assert "no server has yet" not in laptop.call("umount").stderr
    assert office.read_bytes() == content


def test_only_a_mount_in_mode_coda_can_be_disconnected(standing, tidefs_command):
    point = standing.pair()[0].parent
    done = tidefs_command("disconnect", point, check=False)
    assert done.returncode == Exit.FAILURE
    assert f"{point}: it is mounted in mode strict" in done.stderr
    done = tidefs_command("disconnect", standing.cluster.directory, check=False)
    assert done.returncode == Exit.FAILURE
    assert "is not in a TideFS mount" in done.stderr


def test_a_mount_that_starts_offline_continues_to_work(laptop):
    laptop.file.write_text("chapter 1")
    laptop.call("umount")
    laptop.cluster.down("--force")
    assert "no server answers: cached files are available offline" in laptop.mount().stdout
    assert laptop.file.read_text() == "chapter 1"
    laptop.file.write_text("chapter 2")
    done = laptop.call("reconnect", check=False)
    assert done.returncode == Exit.UNREACHABLE
    assert "Connection refused" in done.stderr
    assert "1 change waits" in done.stderr
    assert "tidefs reconnect" not in done.stderr
    said = laptop.call("umount").stderr
    assert "1 change that no server has yet is safe on this machine" in said

    done = laptop.mount(source="localhost:1", check=False)
    assert done.returncode == Exit.FOREIGN
    assert "no server answers at tcp:localhost:1, and the files on this machine are" in done.stderr

    assert "1 change waits: 9 B, 0 % of the limit" in laptop.mount().stdout
    laptop.cluster.up()
    assert "connected, and everything is sent" in laptop.call("reconnect").stdout
    assert laptop.file.read_text() == "chapter 2"


def test_changes_for_one_cluster_are_not_sent_to_another(laptop, embedded):
    laptop.call("disconnect")
    laptop.file.touch()
    laptop.call("umount")
    done = laptop.mount(source=embedded.directory, check=False)
    assert done.returncode == Exit.FOREIGN
    assert "1 changes and 0 conflicts of cluster" in done.stderr
    assert "-o cache_dir=" in done.stderr
    said = laptop.mount("--mode", "strict").stdout
    assert f"an earlier mount on {laptop.point} has 1 unsent change" in said
    assert "--mode coda" in said


def test_a_volume_in_mode_coda_is_mounted_offline(laptop):
    laptop.call("umount")
    laptop.cluster.call("volume", "create", laptop.cluster.directory, "notes", "--mode", "coda")
    laptop.mount("--volume", "notes")
    laptop.file.write_text("1")
    laptop.call("umount")
    laptop.cluster.down("--force")
    assert "(coda)" in laptop.mount("--volume", "notes").stdout
    assert laptop.file.read_text() == "1"


@pytest.mark.full
@pytest.mark.requires("root")
def test_only_the_user_who_mounted_may_disconnect():
    machine = Machine()
    try:
        point = machine.directory / "mnt"
        machine.user("mkdir", "-p", point)
        words = ["--mode", "coda", "-o", f"cache_dir={point.parent}/cache"]
        machine.tidefs("mount", *words, machine.directory / "tide", point)
        done = machine.tidefs("disconnect", point, by=machine.root, check=False)
        assert done.returncode == Exit.MISSING_PREREQUISITE
        assert f"was mounted by user {USER.pw_uid}" in done.stderr
        assert "disconnected, as requested" in machine.tidefs("disconnect", point).stdout
        machine.tidefs("umount", point)
    finally:
        machine.close()


@pytest.fixture
def conflicting(laptop, office):
    """Create conflicts in files: the laptop writes "ours", and another mount writes "theirs"."""

    def make(*names):
        here = [laptop.point / f"{laptop.name}-{name}" for name in names]
        there = [office.parent / path.name for path in here]
        for path in there:
            path.write_text("base\n")
        assert [path.read_text() for path in here] == ["base\n"] * len(names)
        laptop.call("disconnect")
        for path in here:
            path.write_text("base\nours\n")
        for path in there:
            path.write_text("theirs\nbase\n")
        planned = json.loads(laptop.call("reconnect", "--plan", "--json").stdout)["changes"]
        assert [one["path"] for one in planned] == [f"/{path.name}" for path in here]
        assert all(one["conflict"] for one in planned)
        said = laptop.call("reconnect").stdout
        assert all(path.name in said for path in here)
        assert laptop.connection()["conflicts"] == len(names)
        return here

    return make


def test_conflicts_are_shown_and_resolved(laptop, office, conflicting):
    names = "ours", "theirs", "both", "merged", "baseless"
    ours, theirs, both, merged, baseless = conflicting(*names)
    listed = json.loads(laptop.conflicts("list", "--json").stdout)["conflicts"]
    files = (ours, theirs, both, merged, baseless)
    assert [one["path"] for one in listed] == [f"/{one.name}" for one in files]
    numbers = [str(one["number"]) for one in listed]
    beside = [laptop.point / one["ours"].lstrip("/") for one in listed]
    assert "update/update" in laptop.conflicts("show", numbers[0]).stdout
    assert "+ours" in laptop.conflicts("diff", numbers[0]).stdout.splitlines()

    done = laptop.conflicts("resolve", numbers[3], "--with", "false", check=False)
    assert (done.returncode, "nothing is changed" in done.stderr) == (Exit.FAILURE, True)
    done = laptop.conflicts("resolve", numbers[3], "--with", "git merge-file")
    assert done.stderr == ""
    assert not os.path.exists(listed[3]["base"])
    os.remove(listed[4]["base"])
    done = laptop.conflicts("resolve", numbers[4], "--with", "git merge-file", check=False)
    assert ("base is missing" in done.stderr, "overlap" in done.stderr) == (True, False)
    assert "NUMBER local|remote|both" in laptop.conflicts("list").stdout
    done = laptop.conflicts("resolve", numbers[4], "--with", "git merge-file --union")
    assert "the base is empty" in done.stderr
    for number, way in zip(numbers, ("ours", "theirs", "both"), strict=False):
        laptop.conflicts("resolve", number, way)
    assert "no conflicts" in laptop.conflicts("list").stdout
    assert [one.exists() for one in beside] == [False, False, True, False, False]
    there = [office.parent / one.name for one in files]
    assert [one.read_text() for one in there] == [
        "base\nours\n",
        "theirs\nbase\n",
        "theirs\nbase\n",
        "theirs\nbase\nours\n",
        "base\nours\ntheirs\nbase\n",
    ]


def test_hoarded_files_are_available_offline(laptop, office):
    office.write_text("a long journey")
    assert laptop.file.stat().st_size == 14
    assert "lacks its data" in laptop.cluster.call("why", laptop.file).stdout
    laptop.call("disconnect")  # a connected mount would fetch the file within a second
    said = laptop.cluster.call("hoard", "add", laptop.file, "--priority", "7").stdout
    assert f"tidefs hoard walk {laptop.point}" in said
    (line,) = json.loads(laptop.cluster.call("hoard", "list", laptop.point, "--json").stdout)[
        "hoard"
    ]
    assert line == {"path": f"/{laptop.file.name}", "priority": 7, "recursive": False}
    done = laptop.cluster.call("hoard", "status", laptop.point, check=False)
    assert done.returncode == Exit.FAILURE
    assert f"/{laptop.file.name}" in done.stdout
    laptop.call("reconnect")
    fetched, found, _ = laptop.cluster.call("hoard", "walk", laptop.point).stdout.splitlines()
    # An automatic walk races. tests/client/wholefile/test_hoard.py counts without one.
    assert fetched in ("1 file fetched (14 B)", "0 files fetched (0 B)")
    assert found == "1 file or directory in the hoard (14 B): all are available offline"
    status = ("hoard", "status", laptop.point)
    assert "compared with the servers just now" in laptop.cluster.call(*status).stdout
    laptop.call("disconnect")
    assert " ago: later changes by others may be missing" in laptop.cluster.call(*status).stdout
    found = json.loads(laptop.cluster.call(*status, "--json").stdout)
    assert (found["current"], found["checked_ns"] > 0, found["age_ms"] >= 0) == (False, True, True)
    assert "offline     available" in laptop.cluster.call("why", laptop.file).stdout
    assert laptop.file.read_text() == "a long journey"
    laptop.cluster.call("hoard", "remove", laptop.file)
    assert "the hoard is empty" in laptop.cluster.call("hoard", "list", laptop.point).stdout
    done = laptop.cluster.call("hoard", "remove", laptop.file, check=False)
    assert (done.returncode, "is not in the hoard" in done.stderr) == (Exit.FAILURE, True)
