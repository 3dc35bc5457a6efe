"""Every row of the conflict table in docs/spec/offline.md, in both orders, on real mounts.

All rows share one disconnection, each case in its own directory. Two mounts in mode ``coda`` go
offline, change their files and reconnect in sequence. A ``strict`` mount verifies the result.
"""

import json
import os
import shutil
import socket
from datetime import UTC, datetime
from pathlib import Path

import pytest
from tidefs.tests.client.reintegration.merge_table import BESIDE, ROWS

pytestmark = pytest.mark.mount

CASES = [
    (f"{number}-{order}", case, order)
    for number, case in enumerate(case for row in ROWS for case in row.cases)
    for order in (0, 1)
]
"""For each case: its directory name, the case, and which machine takes which side."""


class Machine:
    """Applies the actions of a case in a directory of a mount, as an application would."""

    def __init__(self, directory):
        self._directory = directory

    def play(self, actions):
        for name, *arguments in actions:
            getattr(self, name)(*arguments)

    def _at(self, path):
        return self._directory / path.lstrip("/")

    def put(self, path, data, at=0):
        """Write a file in place, creating it if necessary."""
        file = os.open(self._at(path), os.O_WRONLY | os.O_CREAT, 0o644)
        os.pwrite(file, data, at)
        os.close(file)

    def append(self, path, data):
        with self._at(path).open("ab") as file:
            file.write(data)

    def remove(self, path):
        """rm -r."""
        found = self._at(path)
        if found.is_dir():
            shutil.rmtree(found)
        else:
            found.unlink()

    def move(self, path, new_path):
        self._at(path).rename(self._at(new_path))

    def mkdir(self, path):
        self._at(path).mkdir()

    def symlink(self, path, target):
        self._at(path).symlink_to(target.decode())

    def link(self, path, new_path):
        os.link(self._at(path), self._at(new_path))


def tree(directory):
    """Return the tree below a directory: file contents, link targets, and None for directories."""
    found = {}
    for path in directory.rglob("*"):
        name = f"/{path.relative_to(directory)}"
        if path.is_symlink():
            found[name] = f"-> {path.readlink()}"
        else:
            found[name] = None if path.is_dir() else path.read_bytes()
    return found


@pytest.fixture
def machines(make_cluster, stage):
    """A cluster, two mounts in mode coda, each with a cache of its own, and a strict one."""
    cluster = make_cluster()
    coda = [
        cluster.mount(name, "--mode", "coda", "-o", f"cache_dir={stage / f'{name}-cache'}")
        for name in ("anna", "bert")
    ]
    return cluster, *coda, cluster.mount("judge")


@pytest.fixture
def met(machines):
    """Play all cases and reconnect both mounts; return the second mount's conflicts by case."""
    cluster, anna, bert, _ = machines
    for name, case, _ in CASES:
        (anna / name).mkdir()
        Machine(anna / name).play(case.before)
    for point in (anna, bert):
        tree(point)
        cluster.call("disconnect", point)
    for name, case, order in CASES:
        Machine(anna / name).play((case.one, case.other)[order])
        Machine(bert / name).play((case.other, case.one)[order])
    for point in (anna, bert):
        cluster.call("reconnect", point)
    assert "no conflicts" in cluster.call("conflicts", "list", anna).stdout
    listed = json.loads(cluster.call("conflicts", "list", bert, "--json").stdout)["conflicts"]
    return {
        name: [one for one in listed if one["path"].startswith(f"/{name}/")] for name, *_ in CASES
    }


def expected(name, case, order):
    """All files of a case, by their paths on the mount."""
    today = datetime.now(UTC).date()
    beside = BESIDE.replace("WHO 2023-11-14", f"{socket.gethostname()} {today}")
    found = case.after[order].items()
    return {f"/{name}{path.replace(BESIDE, beside)}": data for path, data in found}


def resolved(files, conflict, way):
    """Return the files expected after a resolution, or None if it needs manual work."""
    path, ours = conflict["path"], conflict["ours"]
    named = {one for one in files if Path(one).is_relative_to(path)}
    beside = {one for one in files if ours not in ("", path) and Path(one).is_relative_to(ours)}
    stays = {"both": True, "theirs": not ours, "ours": ours == path}
    if stays[way]:
        return files
    if way == "theirs" and beside:
        return {one: data for one, data in files.items() if one not in beside}
    if len(named) != 1 or not (ours or conflict["kind"] == "remove/update"):
        return None  # the file was moved, or is a non-empty directory
    rest = {one: data for one, data in files.items() if one not in named | beside}
    return rest | {path + one.removeprefix(ours): files[one] for one in beside}


def test_all_kinds_of_conflicts(machines, met):
    """Each case ends as the table specifies on all mounts, and each kind of resolution works."""
    cluster, _, bert, judge = machines
    files = {name: expected(name, case, order) for name, case, order in CASES}
    for name, case, order in CASES:
        assert tuple(one["kind"] for one in met[name]) == case.kinds[order], (name, case.name)
    for point in machines[1:]:
        check(point, files)

    removed = [str(one["number"]) for name in files for one in met[name] if is_alone(one)]
    done = cluster.call("conflicts", "resolve", bert, *removed, "--with", "true", check=False)
    assert done.stderr.count("has no two files") == len(removed)
    check(bert, files)

    ways = {"ours": [], "theirs": [], "both": []}
    stay = []
    for number, name in enumerate(files):
        way = list(ways)[number % len(ways)]
        for conflict in met[name]:
            ways[way].append(str(conflict["number"]))
            after = resolved(files[name], conflict, way)
            if after is None:
                stay.append(conflict["number"])
            else:
                files[name] = after
    for way, numbers in ways.items():
        cluster.call("conflicts", "resolve", bert, *numbers, way, check=False)
    for point in (bert, judge):
        check(point, files)
    listed = json.loads(cluster.call("conflicts", "list", bert, "--json").stdout)["conflicts"]
    assert [one["number"] for one in listed] == stay


def is_alone(conflict):
    """Return whether a locally changed file was removed remotely."""
    return conflict["ours"] == conflict["path"]


def check(point, files):
    """Assert that a mount has the expected files of each case."""
    there = tree(point)
    for name, those in files.items():
        found = {path: data for path, data in there.items() if path.startswith(f"/{name}/")}
        assert found == those, (point.name, name)
