"""``tidefs watch`` on real mounts."""

import base64
import json
import os
import random
import re
import signal
import subprocess
import tempfile
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest
from tidefs.deploy.cli.commands import watch as command
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import TIDEFS, call
from tidefs.tests.mount.laptop import AS_ANOTHER
from tidefs.tests.mount.posix import as_user
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

CHANGES = 10_000
USER, GROUP = 1234, 4321


@pytest.fixture
def tmp_path():
    """Other users cannot pass through the temporary directories of pytest."""
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        yield Path(directory)


@contextmanager
def watching(*arguments, launcher=()):
    """A ``tidefs watch`` that is established. Its ``notes`` are the earlier lines of stderr."""
    words = [*launcher, *TIDEFS, "watch", *map(str, arguments)]
    pipe = subprocess.PIPE
    with subprocess.Popen(words, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            process.notes = []
            while not (said := process.stderr.readline()).startswith("watching "):
                assert said, process.notes
                process.notes.append(said)
            process.cursor = said.split()[-1]
            yield process
        finally:
            process.kill()


def lines_until(process, last):
    """The next lines without their padding. The number of modifications varies."""
    found = []
    while not found or found[-1] != last:
        line = process.stdout.readline()
        assert line, (found, process.stderr.read())
        if not line.startswith("modify"):
            found.append(" ".join(line.split(maxsplit=1)).rstrip("\n"))
    return found


class Changes:
    """Makes random changes, and records the event that each must give."""

    def __init__(self, top):
        self.top = top
        self.expected = []
        self._chance = random.Random(35)
        self._directories, self._files = ["."], []

    def make(self, number):
        chance, files, directories = self._chance, self._files, self._directories
        new = os.path.normpath(f"{chance.choice(directories)}/n{number}")
        file, roll = chance.choice(files or [None]), chance.random()
        if roll < 0.04:
            self._create(new, directories, os.mkdir)
        elif roll < 0.30 or file is None:
            self._create(new, files, lambda path: path.write_bytes(b"%d" % number))
        elif roll < 0.35:
            self._create(new, files, lambda path: os.link(self.top / file, path))
        elif roll < 0.55:
            os.unlink(self.top / file)
            files.remove(file)
            self.expected.append(("delete", None, file))
        elif roll < 0.65:
            with open(self.top / file, "r+b") as opened:
                opened.write(b"%d" % number * chance.choice([1, 1, 1, 20_000]))
        elif roll < 0.70:
            os.chmod(self.top / file, chance.choice([0o600, 0o644]))
        elif roll < 0.75:
            other = chance.choice(files)
            if not os.path.samefile(self.top / file, self.top / other):
                files.remove(other)
                self._move(file, other)
            else:
                self._move(file, new)
        else:
            moved = chance.choice(directories) if roll < 0.80 else file
            self._move(file if moved == "." or new.startswith(f"{moved}/") else moved, new)

    def _create(self, path, known, create):
        create(self.top / path)
        known.append(path)
        self.expected.append(("create", None, path))

    def _move(self, old, new):
        os.rename(self.top / old, self.top / new)
        self.expected.append(("move", old, new))
        for known in (self._files, self._directories):
            known[:] = [
                new + one[len(old) :] if one == old or one.startswith(f"{old}/") else one
                for one in known
            ]


def replay(events, copy, contents):
    """Apply events to a local directory. ``contents``: the final data of each inode. Returns the
    inodes that were closed after their last modification."""
    closed = set()
    for event in events:
        kind, path, inode = event["event"], copy / event["path"], event["inode"]
        if kind == "create" and event["type"] == "directory":
            path.mkdir()
        elif kind == "create":
            with path.open("xb") as file:
                file.write(contents.get(inode, b""))
        elif kind == "move":
            (copy / event["old_path"]).rename(path)
        elif kind == "delete":
            path.unlink()
        else:
            assert path.exists(), event
            if kind == "close-write":
                closed.add(inode)
            elif kind == "modify":
                closed.discard(inode)
    return closed


def tree_of(top):
    return {
        str(path.relative_to(top)): None if path.is_dir() else path.read_bytes()
        for path in top.rglob("*")
    }


def test_each_change_arrives_once_and_in_order_across_two_leader_kills(make_cluster, tmp_path):
    cluster = make_cluster(metaservers=3)
    here, there = cluster.mount("here"), cluster.mount("there")
    changes, events = Changes(here), []
    with watching(there, "--recursive", "--json") as process:
        reader = threading.Thread(target=lambda: events.extend(map(json.loads, process.stdout)))
        reader.start()
        for number in range(CHANGES):
            if number in (CHANGES // 3, 2 * CHANGES // 3):
                cluster.up()  # restarts the member that was killed
                cluster.healthy()
                leader = cluster.leader()
            elif number - 100 in (CHANGES // 3, 2 * CHANGES // 3):  # with changes in flight
                os.kill(leader, signal.SIGKILL)
            changes.make(number)
        (here / "end").mkdir()
        wait_until(lambda: not reader.is_alive() or any(one["path"] == "end" for one in events))
        process.send_signal(signal.SIGINT)
        reader.join()
        assert (process.wait(), process.stderr.read()) == (0, "")

    assert len({event["cursor"] for event in events}) == len(events)
    of_names = [one for one in events if one["event"] in ("create", "delete", "move")][:-1]
    assert [
        (one["event"], one.get("old_path"), one["path"]) for one in of_names
    ] == changes.expected
    final, copy = tree_of(there), tmp_path / "copy"
    contents = {(there / path).stat().st_ino: data for path, data in final.items() if data}
    copy.mkdir()
    assert replay(events, copy, contents) >= set(contents), "each write is followed by a close"
    assert tree_of(copy) == final


def test_the_command(make_cluster):
    cluster = make_cluster()
    here, there = cluster.mount("here"), cluster.mount("there", "--mode", "nfs")
    (here / "top").mkdir()
    call("volume", "create", cluster.directory, "inner", "--at", "/top/inner")
    odd = os.fsdecode(b"a\nb\x1b\\\xff -> c")
    with watching(here / "top", "-r") as process:
        assert "volume inner at inner" in process.notes[0]
        (there / "top" / odd).write_bytes(b"x")
        (there / "tree").mkdir()
        (there / "tree" / "leaf").mkdir()
        (there / "tree").rename(there / "top" / "tree")
        (there / "top" / "tree").rename(there / "top" / "moved")
        escaped = r"a\nb\x1b\\\xff -\x3e c"
        assert lines_until(process, "move tree/ -> moved/") == [
            f"create {escaped}",
            f"close-write {escaped}",
            "create tree/",
            "create tree/leaf/",
            "move tree/ -> moved/",
        ]
        process.stdout.close()
        assert (process.wait(), process.stderr.read()) == (0, "")

    cursor = process.cursor
    with watching(cluster.directory, "/top", "--json", "--since", cursor) as process:
        first = json.loads(process.stdout.readline())
        assert base64.b64decode(first["path_base64"]) == os.fsencode(odd)

    (there / "single").touch()
    with watching(here / "single") as process:
        (there / "other").touch()
        (there / "single").unlink()
        assert lines_until(process, "delete single") == ["delete single"]

    with watching(here / "top" / "moved" / "leaf") as process:
        (there / "top" / "moved" / "leaf").rmdir()
        assert lines_until(process, "delete ./") == ["delete ./"]
        assert (process.wait(), "was removed" in process.stderr.read()) == (Exit.FAILURE, True)

    for arguments, code, words in [
        ((here, "--since", cursor[:-1]), Exit.USAGE, "is not a cursor"),
        ((here / "top" / "inner", "--since", cursor), Exit.USAGE, "another volume"),
        ((cluster.directory, "/missing"), Exit.FAILURE, "no such file"),
        ((cluster.directory,), Exit.FAILURE, "is not in a TideFS mount"),
    ]:
        done = call("watch", *arguments, check=False)
        assert (done.returncode, words in done.stderr) == (code, True), done.stderr


@pytest.mark.requires("users")
def test_another_user_watches_through_the_mount(make_cluster, tmp_path):
    point = make_cluster().mount("mnt")
    top, output = point / "top", tmp_path / "output"
    top.mkdir()
    with watching(top) as process:
        cursor = process.cursor
    for name, mode in (("private", 0o700), ("group", 0o750)):
        (top / name).mkdir(mode)
        os.chown(top / name, 0, GROUP)
        for number in range(300):  # more than one attribute holds
            (top / name / f"{number:0200}").mkdir()
    subprocess.run(["rm", "-r", top / "group", top / "private"], check=True)

    def work():
        os.dup2(file.fileno(), 1)
        command.watch.main([str(top), "--recursive", "--since", cursor], standalone_mode=False)

    script = 'until grep -q "delete .* private/" "$0"; do sleep 0.1; done; rmdir "$1"'
    with output.open("w") as file, subprocess.Popen(["sh", "-c", script, output, top]) as remover:
        said = as_user(USER, USER, work, groups=[GROUP])
        remover.kill()
    assert "was removed" in said
    paths = [line.split()[1] for line in output.read_text().splitlines()]
    assert sum(path.startswith("group/0") for path in paths) == 600
    assert not any(path.startswith("private/0") for path in paths)
    assert paths[-1] == "./"


def test_a_limited_machine_watches_its_volume_until_it_is_revoked(embedded, tmp_path, monkeypatch):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    embedded.call("volume", "create", embedded.directory, "projects")
    point = embedded.mount()
    said = embedded.call("access", "add", embedded.directory, "laptop", "--volume", "projects")
    source = re.search(r"tidefs mount (\S+)", said.stdout)[1]
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "laptop"))
    launcher = [*AS_ANOTHER, "laptop"]  # on the servers' host, root may use their Unix sockets
    with watching(f"tidefs://{source}/", "--recursive", launcher=launcher) as process:
        (point / "outside").mkdir()
        (point / "projects" / "inside").mkdir()
        assert lines_until(process, "create inside/") == ["create inside/"]
        embedded.call("access", "remove", embedded.directory, "laptop")
        assert process.wait() == Exit.MISSING_PREREQUISITE
        assert "no access any more" in process.stderr.read()
