"""What was deleted comes back from the trash, on any mount; a full volume empties it first."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from tidefs.deploy.local_cluster.cluster_file import read, write

from .test_snapshots import grow, look

pytestmark = pytest.mark.mount

MIB = 1 << 20


def hours(volume):
    """The directories of the trash of a volume, the last one first."""
    trash = volume / ".trash"
    return sorted(trash.iterdir(), reverse=True) if trash.exists() else []


@pytest.fixture
def thrown_away(wait_until):
    """Where something is in the trash of its volume. A file appears there when the servers know
    that nobody has it open any more."""

    def found(volume, path, *parts):
        def places():
            return [hour / path for hour in hours(volume) if (hour / path).exists()]

        wait_until(lambda: places() and all((places()[0] / part).exists() for part in parts))
        return places()[0]

    return found


def test_a_removed_project_comes_back_by_mv_on_another_mount(make_cluster, thrown_away):
    cluster = make_cluster(chunkservers=2, replicas=2)
    here, there = cluster.mount("here"), cluster.mount("there")
    project = here / "home" / "project"
    project.mkdir(parents=True)
    grow(project)
    seen = look(project)
    shutil.rmtree(project)
    assert not (there / "home" / "project").exists()
    assert ".trash" not in [one.name for one in there.iterdir()]

    found = thrown_away(there, Path("home", "project"), *seen)
    assert look(found) == seen
    with pytest.raises(OSError, match=r"Read-only|not permitted"):
        (found / "small").write_text("no")
    subprocess.run(["mv", found, there / "home" / "project"], check=True)
    assert look(there / "home" / "project") == seen
    assert look(here / "home" / "project") == seen
    assert os.getxattr(project / "small", "user.colour") == b"blue"


def test_a_replaced_file_comes_back(make_cluster, thrown_away):
    point = make_cluster().mount()
    with (point / "report").open("w") as file:
        file.write("the work of a week")
        file.flush()
        os.fsync(file.fileno())  # what never reached the servers is not in their trash
    (point / "new").write_text("")
    (point / "new").rename(point / "report")
    assert (point / "report").read_text() == ""
    assert thrown_away(point, "report").read_text() == "the work of a week"


def test_a_full_volume_empties_its_trash_first(make_cluster, tidefs_command, wait_until):
    cluster = make_cluster()
    tidefs_command("volume", "create", cluster.folder, "team", "--quota", "10MiB")
    team = cluster.mount() / "team"
    for turn in range(4):
        (team / "film").write_bytes(bytes([turn]) * 6 * MIB)
        assert (team / "film").read_bytes() == bytes([turn]) * 6 * MIB
        if turn < 3:
            (team / "film").unlink()
    (team / "more").write_bytes(b"m" * MIB)
    wait_until(lambda: not hours(team))


def test_what_is_moved_back_does_not_push_the_rest_out(make_cluster, thrown_away):
    cluster = make_cluster()
    cluster.call("volume", "create", cluster.folder, "team", "--quota", "10MiB")
    team = cluster.mount() / "team"
    (team / "films").mkdir()
    for number in range(4):
        (team / "films" / str(number)).write_bytes(bytes([number]) * 2 * MIB)
    seen = look(team / "films")
    shutil.rmtree(team / "films")
    subprocess.run(["mv", thrown_away(team, "films", *seen), team], check=True)
    assert look(team / "films") == seen


def test_full_chunkservers_get_the_room_of_the_trash(embedded):
    embedded.up("--chunkservers", 1)
    embedded.down()
    file = read(embedded.folder)
    file.chunkserver["capacity"] = "300MiB"
    write(embedded.folder, file)
    point = embedded.mount()
    for name in ("first", "second"):
        film = point / name
        copy = ["dd", "if=/dev/zero", f"of={film}", "bs=1M", "count=170", "conv=fsync"]
        subprocess.run(copy, check=True)
        film.unlink()


def test_no_trash_when_none_is_wanted(make_cluster, tidefs_command):
    cluster = make_cluster()
    point = cluster.mount()
    said = tidefs_command("volume", "set", cluster.folder, "root", "--trash", "none").stdout
    assert "keeps deleted files no more" in said
    (point / "file").write_text("file")
    (point / "file").unlink()
    assert hours(point) == []
