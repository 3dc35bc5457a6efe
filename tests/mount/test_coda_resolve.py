"""``tidefs conflicts resolve`` on real mounts: it acts only on the versions in conflict."""

import os
import re
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest
from tidefs.deploy.admin.offline import conflict_files
from tidefs.deploy.admin.offline.conflict_files import ConflictFiles
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.mount import ChangeNames, NameChange
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.mount.desk import LARGE, Desk, ReleasedDesk, contents, save_with_backup, write
from tidefs.tests.mount.laptop import Laptop
from tidefs.tests.mount.limited_laptop import USER, as_user, offline_laptop
from tidefs.tests.released.source import unpack

pytestmark = pytest.mark.mount

LATIN = os.fsdecode(b"caf\xe9")
NAMES = count()


@pytest.fixture(scope="module")
def mounts(standing):
    cluster = standing.cluster
    cache = f"cache_dir={cluster.directory.parent / 'cache'}"
    return cluster.mount("laptop", "--mode", "coda", "-o", cache), cluster.mount("office")


@pytest.fixture
def desk(mounts):
    laptop, office = mounts
    name = f"d{next(NAMES)}"
    (office / name).mkdir()
    desk = Desk(laptop, laptop / name, office / name)
    yield desk
    desk.come_back()
    desk.resolve("all", "both")


@pytest.mark.smoke
def test_conflicts_follow_renamed_directories(desk):
    here, there = desk.here, desk.there
    write(there, "base", "a/text", "a/plan", "b/text", f"b/{LATIN}")
    desk.leave()
    (here / "a/plan").unlink()
    write(here, "ours", "a/text", "b/text", f"b/{LATIN}")
    (here / "b").rename(here / "b1")
    write(there, "theirs", "a/text", "a/plan", "b/text", f"b/{LATIN}")
    (there / "a").rename(there / "a1")
    assert desk.come_back().keys() == {"a1/text", "a1/plan", "b1/text", r"b1/caf\xe9"}
    (here / "a1").rename(here / "a2")
    (there / "b1").rename(there / "a2" / LATIN)
    unrelated = dict.fromkeys(("a/plan", "a1/plan", "b1/text"), "unrelated")
    write(there, "unrelated", *unrelated)
    latin = desk.listed()[r"a2/caf\xe9/caf\xe9"]
    assert r"a2/caf\xe9/caf\xe9 (conflict" in desk.run("conflicts show", latin["number"])
    desk.resolve("all", "ours")
    ours = dict.fromkeys(("a2/text", f"a2/{LATIN}/text", f"a2/{LATIN}/{LATIN}"), "ours")
    desk.check(unrelated | ours)


@pytest.mark.smoke
@pytest.mark.parametrize("side", ["theirs", "ours"])
def test_a_later_edit_is_not_lost(desk, side):
    listed = desk.conflict("edited", "saved")
    paths = [desk.copy(one) if side == "ours" else desk.there / n for n, one in listed.items()]
    paths[0].write_text("later")
    write(paths[1].parent, "later", "new")
    (paths[1].parent / "new").rename(paths[1])
    before = contents(desk.there)
    for way in (["ours"], ["theirs"], ["--with", "true"]):
        said = desk.resolve("all", *way, code=1)
        assert said.count("--force") == 2
        assert "has changed since" in said
        assert "another file has taken the name" in said
    assert contents(desk.there) == before
    desk.resolve("all", side, "--force")
    desk.check({"edited": "later", "saved": "later"})


def test_versions_that_were_renamed_or_removed_by_hand(desk):
    listed = desk.conflict("renamed", "taken", "dropped")
    (desk.there / "renamed").rename(desk.there / "other")
    desk.copy(listed["taken"]).rename(desk.here / "taken")
    desk.copy(listed["dropped"]).unlink()
    desk.resolve(listed["taken"], "theirs", "--force", code=1)
    desk.resolve(listed["dropped"], "ours", "--force", code=1)
    for name, way in (("renamed", "ours"), ("taken", "ours"), ("dropped", "theirs")):
        desk.resolve(listed[name], way)
    desk.check({"other": "ours", "taken": "ours", "dropped": "theirs"})


def test_a_directory_with_later_work_is_not_deleted(desk):
    desk.leave()
    write(desk.here, "ours", "a/deep/file", "b/deep/file")
    write(desk.there, "theirs", "a", "b")
    listed = desk.come_back()
    write(desk.copy(listed["a"]), "later", "deep/file")
    assert "have changed since" in desk.resolve(listed["a"], "theirs", code=1)
    desk.resolve(listed["a"], "ours", "--force")
    desk.resolve(listed["b"], "theirs")
    desk.check({"a/deep/file": "later", "b": "theirs"})


@pytest.mark.parametrize("is_offline", [pytest.param(False, marks=pytest.mark.smoke), True])
def test_the_local_version_takes_effect_under_all_names(desk, is_offline):
    write(desk.there, "base", "h1")
    os.link(desk.there / "h1", desk.there / "h2")
    listed = desk.conflict("h2", "plain", "dropped", "merged")
    if is_offline:
        desk.leave()
    assert (desk.here / "h1").read_text() == "theirs"
    desk.resolve(listed.pop("dropped"), "theirs")
    desk.resolve(listed.pop("merged"), "--with", 'sh -c \'cat "$2" >> "$0"\'')
    desk.resolve("all", "ours")
    files = dict.fromkeys(("h1", "h2", "plain"), "ours")
    files |= {"dropped": "theirs", "merged": "ourstheirs"}
    assert contents(desk.here) == files
    desk.come_back()
    desk.check(files)
    assert (desk.there / "h1").stat().st_nlink == 2


def test_an_offline_resolution_conflicts_with_a_later_edit(desk):
    write(desk.there, "base", "h1")
    os.link(desk.there / "h1", desk.there / "h2")
    desk.conflict("h1", "plain")
    desk.leave()
    desk.resolve("all", "ours")
    write(desk.there, "later", "h1", "plain")
    assert len(desk.come_back()) == 2
    assert sorted(contents(desk.there).values()) == ["later"] * 3 + ["ours"] * 2


@pytest.mark.parametrize("keeps_backup", [True, False])
def test_two_saves_with_backups_are_one_conflict(desk, keeps_backup):
    write(desk.there, "base", "f")
    desk.leave()
    for text in ("first", "second"):
        save_with_backup(desk.here / "f", text)
        if not keeps_backup:
            (desk.here / "f~").unlink()
    write(desk.there, "theirs", "f")
    desk.come_back()
    assert desk.resolve("all", "ours").count("is resolved") == 1
    desk.check({"f": "second"} | ({"f~": "first"} if keeps_backup else {}))


def test_later_changes_in_the_same_log_belong_to_the_version(desk):
    write(desk.there, "base", "f")
    desk.leave()
    write(desk.here, "first", "f", "new")
    os.link(desk.here / "f", desk.here / "link")
    (desk.here / "new").rename(desk.here / "g")
    write(desk.here, "second", "f", "g")
    write(desk.there, "theirs", "f", "g")
    desk.come_back()
    desk.resolve("all", "ours")
    desk.check(dict.fromkeys(("f", "g", "link"), "second"))


def test_an_edit_during_the_merge_is_not_lost(desk):
    (conflict,) = desk.conflict("f").values()
    edit = shlex.join(["sh", "-c", 'printf later > "$0"', str(desk.there / "f")])
    assert "during the merge" in desk.resolve(conflict, "--with", edit, code=1)
    assert sorted(contents(desk.there).values()) == ["later", "ours"]


def test_an_edit_between_the_check_and_the_action_is_not_lost(desk, tmp_path):
    (conflict,) = desk.conflict("f").values()
    files = ConflictFiles(str(desk.point))
    state = files.inspect(conflict["number"])
    write(desk.there, "later", "f")
    for action in (
        lambda: files.change_names([NameChange(state.copy, state.name)]),
        lambda: files.change_names([NameChange(state.copy), NameChange(state.name)]),
        lambda: files.replace_content(state.name, desk.copy(conflict), state.cache),
    ):
        with pytest.raises(TideError) as raised:
            action()
        assert raised.value.code is Code.LAYOUT_CHANGED
    assert sorted(contents(desk.here).values()) == ["later", "ours"]


def before_the_change(monkeypatch, edit):
    """Make an edit after the last check of a command."""
    call, edits = ConflictFiles.call, [edit]

    def edited(files, request):
        if isinstance(request, ChangeNames) and edits:
            edits.pop()()
        return call(files, request)

    monkeypatch.setattr(ConflictFiles, "call", edited)


@pytest.mark.parametrize("is_offline", [False, True])
@pytest.mark.parametrize("edit", ["write", "create", "move out"])
def test_an_edit_of_a_tree_during_its_removal_is_not_lost(desk, monkeypatch, is_offline, edit):
    monkeypatch.setattr(conflict_files, "REMOVED_AT_ONCE", 1)
    desk.leave()
    write(desk.here, "ours", "a/deep/file", "a/other")
    write(desk.there, "theirs", "a")
    (conflict,) = desk.come_back().values()
    if is_offline:
        desk.leave()
    side = desk.here if is_offline else desk.there
    deep = side / desk.copy(conflict).name / "deep"
    edits = {
        "write": lambda: write(deep, "later", "file"),
        "create": lambda: write(deep, "later", "new"),
        "move out": lambda: deep.rename(side / "rescued"),
    }
    before_the_change(monkeypatch, edits[edit])
    desk.resolve(conflict, "theirs", "--force", code=1)
    assert ("later" in contents(side).values()) == (edit != "move out")
    desk.resolve(conflict, "theirs", "--force")
    assert not desk.copy(conflict).exists()
    desk.come_back()
    desk.check({"a": "theirs"} | ({"rescued/file": "ours"} if edit == "move out" else {}))


def test_a_large_tree_is_removed(desk):
    desk.leave()
    write(desk.here, "ours", *(f"a/{number}" for number in range(250)))
    write(desk.there, "theirs", "a")
    desk.come_back()
    desk.resolve("all", "theirs")
    desk.check({"a": "theirs"})


@pytest.mark.parametrize("is_offline", [False, True])
@pytest.mark.parametrize("suffix", ["", "-wal"])
@pytest.mark.parametrize("way", ["ours", "theirs"])
def test_a_late_edit_of_the_losing_version_is_not_lost(desk, monkeypatch, is_offline, suffix, way):
    (conflict,) = desk.conflict("f").values()
    if is_offline:
        desk.leave()
    name = ("f" if way == "ours" else desk.copy(conflict).name) + suffix
    before = contents(desk.here)
    before_the_change(monkeypatch, lambda: write(desk.here, "later", name))
    assert "has just been changed" in desk.resolve(conflict, way, code=1)
    assert contents(desk.here) == before | {name: "later"}


@pytest.mark.parametrize("is_offline", [False, True])
def test_a_copy_that_is_being_written_is_not_removed(desk, is_offline):
    (conflict,) = desk.conflict("f").values()
    if is_offline:
        desk.leave()
    with desk.copy(conflict).open("r+b", buffering=0) as file:
        file.write(b"later")
        desk.resolve(conflict, "theirs", "--force", code=1)
    assert desk.copy(conflict).read_text() == "later"


@pytest.mark.parametrize("is_new", [True, False])
@pytest.mark.parametrize("order", ["ac", "ca"])
def test_resolving_as_local_does_not_delete_work_moved_remotely(desk, order, is_new):
    write(desk.there, "base", "a", *([] if is_new else ["c"]))
    desk.leave()
    for name in order:
        write(desk.here, f"chapter {name}", name)
    (desk.there / "a").rename(desk.there / "c")
    assert "written on this machine" in desk.come_back()["c"]["detail"]
    assert "would delete" in desk.resolve("all", "ours", code=1)
    assert sorted(contents(desk.there).values()) == ["chapter a", "chapter c"]
    desk.resolve("all", "ours", "--force")
    desk.check({"c": "chapter c"})


def test_messages_about_moves_links_and_wrong_arguments(desk):
    write(desk.there, "base", "moved", "two\nlines")
    desk.leave()
    for side, word in ((desk.here, "ours"), (desk.there, "theirs")):
        (side / "moved").rename(side / f"by {word}")
        (side / "link").symlink_to(f"to {word}")
        write(side, word, "two\nlines")
    assert r"two\nlines" in desk.run("reconnect", "--plan")
    listed = desk.come_back()
    assert r"two\nlines" in desk.run("conflicts list")
    shown = desk.run("conflicts show", listed["by theirs"]["number"])
    assert ("by ours" in shown, f"{desk.here}/by theirs" in shown) == (True, True)
    assert desk.resolve(listed["by theirs"], "ours", code=1).endswith("with: remote\n")
    link = listed["link"]
    lines = desk.run("conflicts diff", link["number"]).splitlines()
    assert lines == [f"-{desk.here}/link -> to theirs", f"+{desk.copy(link)} -> to ours"]
    assert "not a number" in desk.resolve(link, "ours", "--with", "true", code=2)
    assert desk.resolve(link, link["number"], "both").count("is resolved") == 1
    desk.resolve("all", "theirs")
    assert "none is unresolved" in desk.resolve(link, "both", code=1)
    assert "1<=x<=1000" in desk.run("hoard add", "--priority", 10**30, code=2)


def test_refused_data_is_sent_when_the_quota_allows(desk, standing):
    cluster, name = standing.cluster, f"v{next(NAMES)}"
    cluster.call("volume", "create", cluster.directory, name, "--quota", "1MiB")
    desk.here, desk.there = desk.point / name, desk.there.parent / name
    write(desk.there, "base", "old", "edited")
    desk.leave()
    write(desk.here, LARGE, "old", "edited", "new", "needless")
    (desk.here / "new").chmod(0o640)
    listed = desk.come_back_denied()
    before = contents(desk.there)
    for name_refused in ("old", "new"):
        assert "quota" in desk.resolve(listed[name_refused], "ours", code=1)
    assert contents(desk.there) == contents(desk.here) == before
    cluster.call("volume", "set", cluster.directory, name, "--quota", "none")
    write(desk.there, "later", "edited")
    assert "has changed since" in desk.resolve(listed["edited"], "ours", code=1)
    assert listed["edited"]["file"] in desk.resolve(listed["edited"], "both")
    assert listed["needless"]["file"] in desk.resolve(listed["needless"], "theirs")
    desk.resolve("all", "ours")
    desk.check({"old": LARGE, "new": LARGE, "edited": "later"})
    assert (desk.there / "new").stat().st_mode & 0o777 == 0o640
    assert [name for name, one in listed.items() if os.path.exists(one["file"])] == ["edited"]


def test_refused_namespace_changes_are_applied_again(desk):
    here, there = desk.here, desk.there
    write(there, "base", "removed", "moved")
    desk.leave()
    write(here, "ours", "new", "made/deep/file")
    (here / "empty").touch()
    (here / "link").symlink_to("new")
    (here / "removed").unlink()
    (here / "moved").rename(here / "renamed")
    there.chmod(0o555)
    desk.come_back()
    assert contents(there) == {"removed": "base", "moved": "base"}
    there.chmod(0o755)
    desk.resolve("all", "ours")
    ours = dict.fromkeys(("new", "made/deep/file", "link"), "ours")
    desk.check(ours | {"empty": "", "renamed": "base"})


NEW_INODES = """
umask 022; mkdir d; echo ours > d/file; touch -d @1000000000 d/file; ln -s d link; : > empty
"""


def check_new_inodes(directory):
    found = {name: (directory / name).lstat() for name in ("d", "d/file", "link", "empty")}
    assert {(one.st_uid, one.st_gid) for one in found.values()} == {(USER.pw_uid, USER.pw_gid)}
    assert [one.st_mode & 0o777 for one in found.values()] == [0o755, 0o644, 0o777, 0o644]
    assert ((directory / "d/file").read_text(), found["d/file"].st_mtime) == ("ours\n", 10**9)


@pytest.mark.parametrize("way", ["paused", "denied", "resolved offline"])
@pytest.mark.requires("users")
def test_refused_creations_get_their_owner_or_change_nothing(desk, standing, way):
    cluster, name = standing.cluster, f"v{next(NAMES)}"
    cluster.call("volume", "create", cluster.directory, name)
    quota = ("quota", "set", cluster.directory, name, "--user", USER.pw_uid, "--files")
    desk.here, desk.there = desk.point / name, desk.there.parent / name
    desk.there.chmod(0o777)
    as_user("echo base > first", desk.there)
    cluster.call(*quota, 1)
    desk.leave()
    as_user(NEW_INODES, desk.here)
    if way == "paused":
        assert desk.come_back() == {}
    else:
        assert desk.come_back_denied().keys() == {"d", "d/file", "link", "empty"}
    assert "quota" in desk.resolve("all", "ours", code=1)
    assert os.listdir(desk.there) == ["first"]
    cluster.call(*quota, "none")
    if way == "resolved offline":
        desk.leave()
    desk.resolve("all", "ours")
    assert desk.come_back() == {}
    check_new_inodes(desk.there)


@pytest.mark.requires("root")
def test_root_resolves_for_a_machine_that_is_limited_to_a_user(embedded):
    office, laptop, _ = offline_laptop(embedded, "--volume", "projects", "--user", USER.pw_name)
    desk = Desk(laptop.point, laptop.point, office)
    as_user("echo ours > both", desk.here)
    as_user(NEW_INODES, desk.here / "gone")
    write(office, "theirs", "both")
    (office / "gone").chmod(0o555)
    desk.come_back()
    (office / "gone").chmod(0o777)
    desk.resolve("all", "ours")
    check_new_inodes(office / "gone")
    assert ((office / "both").read_text(), (office / "both").stat().st_uid) == ("ours\n", 0)


INSERT_AND_DIE = """
import os, sqlite3, sys
for path in sys.argv[2:]:
    globals()[path] = db = sqlite3.connect(path, isolation_level=None)
    db.execute("insert into t values (?)", sys.argv[1:2])
os._exit(0)
"""


def create_databases(directory, *names):
    for name in names:
        with closing(sqlite3.connect(directory / name)) as db:
            db.executescript("pragma journal_mode=wal; create table t (who)")


def insert_into_wal(directory, who, *names):
    subprocess.run([sys.executable, "-c", INSERT_AND_DIE, who, *names], cwd=directory, check=True)


def rows(path):
    with closing(sqlite3.connect(path)) as db:
        assert db.execute("pragma integrity_check").fetchall() == [("ok",)]
        return [who for (who,) in db.execute("select who from t")]


def test_a_file_set_is_resolved_as_a_whole(desk):
    names = ["inspected", "interrupted", "ours", "theirs"]
    create_databases(desk.there, *names, "removed")
    insert_into_wal(desk.there, "base", "removed")
    desk.leave()
    insert_into_wal(desk.here, "ours", *names)
    for path in list(desk.here.glob("removed*")):
        path.unlink()
    insert_into_wal(desk.there, "theirs", *names, "removed")
    listed = desk.come_back()
    assert "set of files" in desk.resolve(listed["ours"], "--with", "true", code=1)
    assert rows(desk.copy(listed["inspected"])) == ["ours"]
    assert "companions" in desk.resolve(listed["inspected"], "ours", code=1)
    desk.resolve(listed["inspected"], "ours", "--force")
    for suffix in ("-wal", "-shm"):
        os.remove(desk.there / f"interrupted{suffix}")
    desk.copy(listed["interrupted"]).rename(desk.here / "interrupted")
    desk.resolve(listed["theirs"], "theirs")
    desk.resolve("all", "ours")
    assert [rows(desk.there / name) for name in names] == [["ours"]] * 3 + [["theirs"]]
    assert sorted(os.listdir(desk.there)) == names


def test_a_database_that_was_opened_since_is_not_mixed_with_its_journal(desk):
    create_databases(desk.there, "db")
    desk.leave()
    for directory, who in ((desk.here, "ours"), (desk.there, "theirs")):
        with closing(sqlite3.connect(directory / "db", isolation_level=None)) as db:
            db.execute("insert into t values (?)", [who])
    (conflict,) = desk.come_back().values()
    with closing(sqlite3.connect(desk.there / "db")) as db:
        db.execute("select * from t").fetchall()
        assert "is locked" in desk.resolve(conflict, "ours", "--force", code=1)
    insert_into_wal(desk.there, "later", "db")
    assert "--force" in desk.resolve(conflict, "ours", code=1)
    desk.resolve(conflict, "ours", "--force")
    assert rows(desk.there / "db") == ["ours"]


@pytest.mark.parametrize("is_denied", [False, True])
def test_a_refused_save_is_sent_to_the_saved_file(desk, standing, is_denied):
    cluster, name = standing.cluster, f"v{next(NAMES)}"
    cluster.call("volume", "create", cluster.directory, name, "--quota", "1MiB")
    desk.here, desk.there = desk.point / name, desk.there.parent / name
    write(desk.there, "base", "backup", "renamed")
    desk.leave()
    save_with_backup(desk.here / "backup", LARGE)
    (desk.here / "backup~").unlink()
    write(desk.here, LARGE, "temporary")
    (desk.here / "temporary").rename(desk.here / "renamed")
    assert len(desk.come_back_denied() if is_denied else desk.come_back()) == 2 * is_denied
    assert contents(desk.there) == {"backup": "base", "renamed": "base"}
    cluster.call("volume", "set", cluster.directory, name, "--quota", "none")
    desk.resolve("all", "ours")
    desk.check({"backup": LARGE, "renamed": LARGE})


def test_a_mount_of_one_volume_with_limited_access(embedded):
    embedded.up("--chunkservers", 1, "--address", "127.0.0.1")
    embedded.call("volume", "create", embedded.directory, "projects")
    there = embedded.mount() / "projects"
    said = embedded.call("access", "add", embedded.directory, "laptop", "--volume", "projects")
    laptop = Laptop(embedded.directory.parent, "laptop")
    laptop.mount(None, re.search(r"tidefs mount (\S+)", said.stdout)[1], "--mode", "coda")
    desk = Desk(laptop.point, laptop.point, there)
    write(there, "base", "h1")
    os.link(there / "h1", there / "h2")
    desk.conflict("h1", "a/b/f", "top")
    (there / "a").rename(there / "renamed")
    assert "renamed/b/f" in desk.listed()
    desk.resolve("all", "ours")
    desk.check(dict.fromkeys(("h1", "h2", "renamed/b/f", "top"), "ours"))


def test_a_cache_of_release_0_2_is_reintegrated_and_resolved(stage):
    """Servers of 0.4 accept the mount of 0.2, and the commands of 0.4 list its conflicts."""
    cluster = LiveCluster(stage / "cluster", unpack("0.4"))
    cluster.up("--chunkservers", 1, "--replicas", 1)
    released = LiveCluster(cluster.directory, unpack("0.2"))
    options = "--mode", "coda", "-o", f"cache_dir={stage / 'cache'}"
    there, here = cluster.mount("office"), released.mount("laptop", *options)
    desk = ReleasedDesk(here, there, "0.4")
    cluster.call("volume", "create", cluster.directory, "v", "--quota", "1MiB")
    both = "ours", "theirs", "edited", LATIN, "a/moved"
    write(there, "base", *both, "removed", "unsent", "v/refused")
    desk.leave()
    write(here, "ours", *both)
    write(here, LARGE, "v/refused")
    (here / "removed").unlink()
    write(there, "theirs", *both, "removed")
    released.call("reconnect", here, check=False)
    old = desk.listed()
    assert len(old) == 7
    desk.leave()
    write(here, "ours", "unsent", "new")
    released.umount(here)
    cluster.umount(there)
    cluster.down()
    cluster = LiveCluster(cluster.directory)
    cluster.up()
    cluster.mount("office")

    write(there, "later", "unsent", "edited")
    (there / "a").rename(there / "b")
    write(there, "unrelated", "a/moved")
    cluster.call("volume", "set", cluster.directory, "v", "--quota", "none")
    desk = Desk(cluster.mount("laptop", *options), here, there)
    listed = desk.come_back()
    assert listed.keys() == {*old, "unsent"}
    for name in ("ours", r"caf\xe9", "unsent"):
        desk.resolve(listed[name], "ours")
    desk.resolve(listed["theirs"], "theirs")
    for name in ("edited", "removed", "v/refused"):
        assert "--force" in desk.resolve(listed[name], "ours", code=1)
        desk.resolve(listed[name], "ours", "--force")
    for way in ("ours", "theirs"):
        desk.resolve(listed["a/moved"], way, "--force", code=1)
    desk.resolve(listed["a/moved"], "both")
    copy = f"b/{Path(listed['a/moved']['ours']).name}"
    files = dict.fromkeys(("ours", "edited", LATIN, "unsent", "new", copy), "ours")
    files |= {"theirs": "theirs", "b/moved": "theirs", "a/moved": "unrelated", "v/refused": LARGE}
    desk.check(files)


@pytest.mark.parametrize(("source", "target"), [("d", "e"), ("d/f", "e"), ("d/f", "e/f")])
def test_remote_does_not_delete_what_was_only_moved(desk, source, target):
    write(desk.there, "shared", "d/f")
    desk.leave()
    (desk.here / target).parent.mkdir(exist_ok=True)
    (desk.here / source).rename(desk.here / target)
    write(desk.there, "theirs", "e")
    conflict = desk.come_back()["e"]
    assert "--force" in desk.resolve(conflict, "remote", code=1)
    assert "shared" in contents(desk.there).values()
    desk.resolve(conflict, "remote", "--force")
    desk.check({"e": "theirs"})


def test_a_merge_is_as_private_as_the_local_version(desk):
    conflict = desk.conflict("f")["f"]
    desk.copy(conflict).chmod(0o600)
    assert "mode 600" in desk.resolve(conflict, "--with", "true")
    assert (desk.there / "f").stat().st_mode & 0o777 == 0o600
    desk.check({"f": "ours"})


@pytest.mark.parametrize("way", [["ours"], ["--with", "true"]])
@pytest.mark.parametrize(
    ("call", "private", "target", "result"),
    [
        (os.link, 0o700, 0o755, 0o600),
        (os.link, 0o750, 0o755, 0o640),
        (os.link, 0o755, 0o755, 0o644),
        (os.rename, 0o700, 0o755, 0o600),
        (os.rename, 0o700, 0o700, 0o644),
    ],
)
def test_a_resolution_does_not_publish_under_another_name(desk, way, call, private, target, result):
    write(desk.there, "base", "private/file", "target/other")
    (desk.there / "private").chmod(private)
    (desk.there / "target").chmod(target)
    desk.leave()
    write(desk.here, "secret", "private/file")
    write(desk.there, "theirs", "private/file")
    conflict = desk.come_back()["private/file"]
    call(desk.here / "private/file", desk.here / "target/file")
    desk.resolve(conflict, *way)
    assert (desk.there / "target/file").read_text() == "secret"
    assert (desk.there / "target/file").stat().st_mode & 0o777 == result
