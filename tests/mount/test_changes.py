"""``tidefs changes`` reports the differences between two trees, and lists the paths to copy."""

import json
import os
import random
import shutil
import subprocess
from unittest.mock import ANY

import pytest
from tidefs.deploy.terminal.exits import Exit

from .sample_trees import look

pytestmark = pytest.mark.mount


def said(text):
    return [line.split(maxsplit=1) for line in text.splitlines()]


def test_each_kind_of_change_is_reported(make_cluster, tidefs_command):
    cluster = make_cluster()
    point = cluster.mount()
    work = point / "work"
    for directory in ("old", "gone/deep", "kept"):
        (work / directory).mkdir(parents=True)
    for name in ("old/file", "gone/deep/file", "kept/same", "kept/edited", "kept/mode", "moved"):
        (work / name).write_text(name)
    (point / "outside").mkdir()
    (point / "outside" / "file").write_text("brought in")
    tidefs_command("snapshot", "create", work, "before")
    assert tidefs_command("changes", work, "--since", "before").stdout == ""

    (work / "old").rename(work / "new")
    (work / "moved").rename(work / "kept" / "moved\n")
    shutil.rmtree(work / "gone")
    (work / "kept" / "edited").write_text("anew")
    (work / "kept" / "mode").chmod(0o600)
    (work / "kept" / "same").read_text()
    (work / "kept" / "draft").write_text("1")
    (work / "kept" / "draft").rename(work / "new" / "file")
    (point / "outside").rename(work / "inside")
    (point / "other").write_text("not below it")
    shown = tidefs_command("changes", work, "--since", "before").stdout
    assert said(shown) == [
        ["removed", "gone/"],
        ["made", "inside/"],
        ["made", "inside/file"],
        ["changed", "kept/edited"],
        ["changed", "kept/mode"],
        ["renamed", r"moved -> kept/moved\n"],
        ["renamed", "old/ -> new/"],
        ["made", "new/file"],
        ["removed", "old/file"],
    ]
    rows = json.loads(tidefs_command("changes", work, "--since", "before", "--json").stdout)
    assert {"what": "removed", "path": "gone", "directory": True} in rows["changes"]
    assert json.loads(tidefs_command("snapshot", "list", work, "--json").stdout)["snapshots"] == [
        {
            "name": "before",
            "made": pytest.approx(os.stat(work).st_mtime, abs=600),
            "held_bytes": ANY,
        }
    ]
    failed = tidefs_command("changes", work, "--since", "never", check=False)
    assert (failed.returncode, "there are: before" in failed.stderr) == (Exit.FAILURE, True)


def test_a_copy_is_updated_from_the_listed_paths(make_cluster, tidefs_command, tmp_path):
    """Update the copy as an incremental backup does, applying the removals separately."""
    work = make_cluster().mount() / "work"
    work.mkdir()
    randomness = random.Random(7)
    copy = tmp_path / "copy"

    def change(number):
        directories = [work, *(path for path in work.rglob("*") if path.is_dir())]
        files = [path for path in work.rglob("*") if path.is_file()]
        place = randomness.choice(directories) / f"{number}"
        what = randomness.randrange(6)
        if what == 0:
            place.mkdir()
        elif what < 3 or not files:
            place.write_text(str(number))
        elif what == 3:
            randomness.choice(files).write_text(f"again {number}")
        elif what == 4:
            randomness.choice(files).unlink()
        else:
            moved = randomness.choice([*files, *directories[1:]])
            if moved not in place.parents:
                moved.rename(place)

    for number in range(40):
        change(number)
    tidefs_command("snapshot", "create", work, "0")
    shutil.copytree(work / ".snapshots" / "0", copy)
    for turn in range(1, 4):
        for number in range(30):
            change(100 * turn + number)
        tidefs_command("snapshot", "create", work, turn)
        between = ["changes", work, "--since", turn - 1, "--until", turn]
        for row in json.loads(tidefs_command(*between, "--json").stdout)["changes"]:
            lost = copy / row.get("before", row["path"])
            if row["what"] in ("removed", "renamed") and lost.exists():
                shutil.rmtree(lost) if lost.is_dir() else lost.unlink()
        paths = tidefs_command(*between, "--files0").stdout.split("\0")[:-1]
        there = work / ".snapshots" / str(turn)
        archive = subprocess.run(
            ["tar", "-C", there, "--no-recursion", "--null", "-T", "-", "-c"],
            input="\0".join(paths).encode(),
            stdout=subprocess.PIPE,
            check=True,
        )
        subprocess.run(["tar", "-C", copy, "-x"], input=archive.stdout, check=True)
        files = {name: facts[-1] for name, facts in look(there).items()}
        assert {name: facts[-1] for name, facts in look(copy).items()} == files


def test_a_directory_that_replaces_another_is_copied_whole(make_cluster):
    cluster = make_cluster()
    point = cluster.mount()
    for name in ("current", "next"):
        (point / name).mkdir()
        (point / name / "file").write_text(name)
    (point / "one").touch()
    (point / "two").hardlink_to(point / "one")
    cluster.call("snapshot", "create", point, "before")
    (point / "current").rename(point / "last")
    (point / "next").rename(point / "current")
    for name in ("one", "two"):
        (point / name).unlink()
    asked = ("changes", point, "--since", "before")
    assert {"current/file", "last/file"} <= {*cluster.call(*asked, "--files0").stdout.split("\0")}
    assert "removed  one\nremoved  two\n" in cluster.call(*asked).stdout
