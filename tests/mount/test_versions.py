"""An ordinary user of root's mount finds earlier files: ``versions``, ``snapshot list`` and
``trash``, also on the mount of a subdirectory."""

import json
import os
import uuid
from pathlib import Path

import pytest
from click.testing import CliRunner
from tidefs.deploy.admin.mounts.call import sync
from tidefs.deploy.cli.commands import snapshot, trash, versions  # noqa: F401 - users may not read the source
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.codec import decode
from tidefs.fs.messages.own_snapshots import Relayed
from tidefs.fs.messages.self_service import PAST_XATTR, PastViews
from tidefs.tests.capabilities import require
from tidefs.tests.live_cluster import LiveCluster, temporary_stage
from tidefs.tests.mount.posix import as_user, mode_of

pytestmark = [pytest.mark.mount, pytest.mark.full, pytest.mark.requires("users")]

ANNA, BERT = 41234, 41235


def run(uid, *arguments):
    """The exit code, the output and the errors of a command in a process of that user."""

    def work():
        done = CliRunner().invoke(tidefs, [*map(str, arguments)], catch_exceptions=False)
        return done.exit_code, done.stdout, done.stderr

    return as_user(uid, uid, work)


def said(uid, *arguments):
    code, output, errors = run(uid, *arguments)
    assert code == 0, errors
    return output


def listed(uid, path):
    return json.loads(said(uid, "versions", path, "--json"))["versions"]


def contents(uid, path):
    return [Path(version["path"]).read_text() for version in listed(uid, path)]


def write(path, text, uid=ANNA, mode=0o644):
    """All versions get one mtime, so that only their contents differ."""
    path.write_text(text)
    os.chown(path, uid, uid)
    path.chmod(mode)
    os.utime(path, (1_000, 1_000))


def remove(uid, path):
    sync(path.parent)  # a file that was never sent does not enter the trash
    assert as_user(uid, uid, path.unlink) is None


def snap(directory, name):
    said(0, "snapshot", "create", directory, name)


@pytest.fixture(scope="module")
def cluster():
    require("users")
    with temporary_stage() as stage:
        stage.chmod(0o755)
        cluster = LiveCluster(stage / "tide").start()
        cluster.call("user", "add", cluster.directory, "anna", "--id", ANNA)
        cluster.point = cluster.mount()
        yield cluster


@pytest.fixture
def thesis(cluster):
    """A directory of Anna's, in which everyone may write, below one of root's."""
    directory = cluster.point / uuid.uuid4().hex[:8] / "thesis"
    directory.mkdir(parents=True)
    os.chown(directory, ANNA, ANNA)
    directory.chmod(0o777)
    return directory


@pytest.mark.ci
def test_versions_come_from_all_snapshots_and_the_trash_and_each_content_once(thesis):
    text = thesis / "text"
    for content, directory, name in (
        ("one", thesis.parent, "a"),
        ("two", thesis, "b"),
        (None, thesis.parent, "c"),
        ("one", thesis, "d"),
    ):
        if content:
            write(text, content)
        snap(directory, name)
    found = [(one["snapshot"], one["copies"], one["current"]) for one in listed(ANNA, text)]
    assert found == [("d", 2, True), ("c", 2, False)]
    write(text, "six")
    remove(ANNA, text)
    assert contents(ANNA, text) == ["one", "two", "six"]
    assert "the trash, deleted by anna" in said(ANNA, "versions", text)
    assert contents(BERT, text) == ["one", "two"], "the trash is private"
    assert "restored version 2" in said(ANNA, "versions", text, "--restore", 2)
    assert (text.read_text(), text.stat().st_uid, mode_of(text)) == ("two", ANNA, 0o644)
    code, _, errors = run(ANNA, "versions", text, "--restore", 4)
    assert (code, "has 3 versions" in errors) == (Exit.FAILURE, True)
    assert run(ANNA, "versions", thesis)[0] == Exit.USAGE


@pytest.mark.ci
def test_a_restore_asks_before_it_replaces_a_file(thesis):
    text = thesis / "text"
    write(text, "old", mode=0o640)
    remove(ANNA, text)
    write(text, "present")
    code, _, errors = run(ANNA, "versions", text, "--restore", 1)
    assert (code, "replaces the present" in errors) == (Exit.USAGE, True)
    assert text.read_text() == "present"
    said(ANNA, "versions", text, "--restore", 1, "--to", thesis / "copy")
    said(ANNA, "versions", text, "--restore", 1, "--yes")
    assert (text.read_text(), (thesis / "copy").read_text()) == ("old", "old")
    assert mode_of(text) == 0o640
    assert contents(ANNA, text) == ["old", "present"], "the replaced file is a version now"


def test_a_symbolic_link_is_restored_as_a_link(thesis):
    link = thesis / "link"
    for target in ("first", "second"):
        link.symlink_to(target)
        os.lchown(link, ANNA, ANNA)
        snap(thesis, target)
        remove(ANNA, link)
    assert [version["copies"] for version in listed(ANNA, link)] == [2, 2]
    said(ANNA, "versions", link, "--restore", 1)
    assert link.readlink() == Path("first")


@pytest.mark.ci
def test_what_was_private_stays_so(thesis):
    private = thesis / "private"
    private.mkdir(0o700)
    os.chown(private, ANNA, ANNA)
    write(private / "diary", "secret")
    write(thesis / "key", "secret", mode=0o600)
    (thesis / "link").symlink_to(private)
    snap(thesis.parent, "a")
    private.chmod(0o755)
    (private / "diary").write_text("public")
    (thesis / "link").unlink()
    (thesis / "link").mkdir()
    assert listed(ANNA, thesis / "link" / "diary") == [], "the link leads to a live file"
    hidden = json.loads(said(BERT, "versions", private / "diary", "--json"))
    assert hidden == {"versions": [], "denied": [str(thesis.parent)]}
    code, _, errors = run(BERT, "versions", thesis / "key", "--restore", 1, "--to", thesis / "mine")
    assert (code, "may not read" in errors) == (Exit.MISSING_PREREQUISITE, True)
    assert "fewer permissions" in said(ANNA, "versions", private / "diary", "--restore", 1, "--yes")
    assert ((private / "diary").read_text(), mode_of(private / "diary")) == ("secret", 0o600)


@pytest.mark.ci
def test_snapshot_list_names_the_snapshots_of_parents_that_have_the_directory(cluster, thesis):
    volume = thesis.parent / "volume"
    at = f"/{volume.relative_to(cluster.point)}"
    sync(thesis)
    cluster.call("volume", "create", cluster.directory, "nested", "--at", at)
    write(thesis / "text", "draft")
    snap(thesis.parent, "monday")
    (later := thesis / "later").mkdir()
    for uid in (0, BERT):
        output = said(uid, "snapshot", "list", thesis)
        assert str(thesis.parent / ".snapshots/monday/thesis") in output
        assert "has no snapshots" not in output
    for omitted in (later, volume):
        assert "has no snapshots" in said(BERT, "snapshot", "list", omitted)
    thesis.parent.chmod(0o711)
    _, output, errors = run(BERT, "snapshot", "list", thesis, "--json")
    assert ("monday" in output, "permission denied" in errors) == (False, True)


@pytest.mark.ci
def test_the_trash_shows_who_deleted_a_file(thesis):
    for name, uid in (("first", ANNA), ("second", BERT)):
        write(thesis / name, name)
        remove(uid, thesis / name)
    rows = json.loads(said(ANNA, "trash", "list", thesis, "--json"))["deleted"]
    assert [(row["deleter"], row["deleted_by"]) for row in rows] == [
        (ANNA, "anna"),
        (BERT, str(BERT)),
    ]
    assert " anna " in said(ANNA, "trash", "list", thesis)


@pytest.mark.parametrize("mode", [pytest.param("strict", marks=pytest.mark.ci), "coda"])
def test_the_mount_of_a_subdirectory_reaches_the_trash_and_snapshots_above(cluster, thesis, mode):
    above = thesis.parent
    above.chmod(0o700)
    write(thesis / "text", "behind a closed door")
    snap(above, "closed")
    above.chmod(0o755)
    write(thesis / "text", "one")
    write(above / "outside", "outside")
    snap(above, "open")
    remove(0, above / "outside")
    part = cluster.mount(above.name, "--path", f"/{above.name}/thesis", "--mode", mode)
    try:
        write(part / "text", "two")
        remove(ANNA, part / "text")
        assert contents(ANNA, part / "text") == ["one", "two"]
        assert "versions may be missing" in run(ANNA, "versions", part / "text")[2]
        inherited = json.loads(said(ANNA, "snapshot", "list", part, "--json"))["inherited"]
        assert [one["name"] for one in inherited] == ["open"]
        rows = json.loads(said(0, "trash", "list", part, "--json"))["deleted"]
        assert [row["path"] for row in rows] == [str(part / "text")]
        said(ANNA, "trash", "restore", part / "text")
        assert (thesis / "text").read_text() == "two"
        said(ANNA, "versions", part / "text", "--restore", 1, "--yes")
        assert (part / "text").read_text() == "one"
        assert "purged 1 name" in said(ANNA, "trash", "empty", part, "--yes")
        assert os.listdir(part) == ["text"]
        name = Path(inherited[0]["path"]).name
        assert not (thesis / name).exists(), "elsewhere it would bypass the directories above"
        relayed = decode(Relayed, os.getxattr(thesis, PAST_XATTR + b"0"))
        assert decode(PastViews, relayed.reply).views == []
    finally:
        cluster.umount(part)


def test_a_restore_keeps_a_colleagues_file_hers_and_a_private_one_private(thesis):
    for name, mode in (("shared", 0o666), ("closed", 0o644), ("opened", 0o644)):
        write(thesis / name, "first", mode=mode)
    os.chown(thesis / "opened", BERT, BERT)
    (thesis / "opened").chmod(0o600)
    snap(thesis, "before")
    for name, mode in (("shared", 0o666), ("closed", 0o600), ("opened", 0o666)):
        write(thesis / name, "second!", mode=mode)
    assert "overwrites" in "".join(run(BERT, "versions", thesis / "shared", "--restore", 1)[1:])
    said(BERT, "versions", thesis / "shared", "--restore", 1, "--yes")
    said(ANNA, "versions", thesis / "closed", "--restore", 1, "--yes")
    assert run(BERT, "versions", thesis / "opened", "--restore", 1, "--yes")[0] == Exit.FAILURE
    found = [thesis / name for name in ("shared", "closed", "opened")]
    assert [(path.read_text(), path.stat().st_uid, mode_of(path)) for path in found] == [
        ("first", ANNA, 0o666),
        ("first", ANNA, 0o600),
        ("second!", ANNA, 0o666),
    ]
