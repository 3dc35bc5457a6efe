"""The journals that mounts have left, in ``tidefs salvage`` and in the notices of commands."""

import json
import time
from pathlib import Path

import pytest
from tidefs.client.frames import FrameFile
from tidefs.client.journal.directory import JOURNALS, JournalFiles, left_journals
from tidefs.client.journal.entries import FIRST_LINE, Author, Made, SentMark, Start, encode_entry
from tidefs.client.mount.caches import sources_in, survey
from tidefs.client.mount.left_journals import discard
from tidefs.client.wholefile.cache_dir import default_directory
from tidefs.deploy.admin.offline.unsent_work import caches, notices
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import Rename
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.tests.deploy.cli.salvaging import POINT, files_in, salvage

FILE = Attributes(7, Kind.FILE, 0o644, 1, 0, 0, 0, 4, 4, 0, 0, 0, 1, 1)
HOURS_AGO_NS = 3 * 3600 * 10**9


def made(position, request=None, data=b""):
    method, fields = (request.METHOD, request) if request else (0, ())
    when_ns = time.time_ns() - HOURS_AGO_NS
    flags = False, False, ROOT, ()
    return Made(position, method, fields, when_ns, FILE, FILE, (), (), (), *flags, 0, data, False)


def journal(*more):
    """A locked journal with a write to a file, and its rename."""
    files = JournalFiles(RealDisk(default_directory()), "one", 5)
    files.create()
    frames = FrameFile(files.disk.open(files.path(1), create=True), FIRST_LINE, encode_entry)
    start = Start(Author("one", "strict", POINT.encode(), ROOT), 0, 0, 0)
    for entry in (start, made(0, data=b"text"), made(1, Rename(ROOT, b"a", ROOT, b"b", 0)), *more):
        frames.append(entry)
    frames.close()
    return files


def test_a_left_journal_is_named_listed_and_exported(tmp_path):
    journal().unlock()
    [notice] = notices(caches())
    assert notice.startswith(f"an earlier mount on {POINT} has 2 unsent changes (")
    assert "cluster one, from 3 hours ago: mount the same file system again, or export" in notice
    [listed] = json.loads(salvage("--json").stdout)["caches"]
    assert (listed["journaled_changes"], listed["lost_changes"]) == (2, 0)
    assert [one["outcome"] for one in listed["record"]] == ["journaled"] * 2
    for number, name in enumerate((POINT, listed["cache"], default_directory())):
        assert "may already have" in salvage(name, tmp_path / f"out{number}").stdout
        assert files_in(tmp_path / f"out{number}")["files/b"] == b"text"
    [cache] = survey(sources_in(Path(default_directory())))
    assert cache.has_work, "the CSI driver must not delete it"


def test_a_discard_asks_and_removes_the_journal():
    files = journal()
    files.unlock()
    assert salvage("--discard", POINT).exit_code != Exit.OK
    assert files.segments()
    assert "2 unsent changes" in salvage("--discard", "--yes", POINT).stdout
    assert not files.disk.names(JOURNALS)


def test_a_journal_in_use_is_left_alone():
    files = journal()
    assert not notices(caches())
    with pytest.raises(TideError, match="was not discarded"):
        discard(Path(default_directory(), JOURNALS, files.name))
    files.unlock()
    [left] = left_journals(files.disk, "one")
    assert left.segments()
    left.unlock()


def test_a_journal_without_unsent_changes_is_not_shown():
    journal(SentMark(2)).unlock()
    assert not notices(caches())


def test_a_lost_change_that_only_the_journal_has_is_shown():
    journal(SentMark(2, unsaved=(1,))).unlock()
    assert "1 unsent change" in " ".join(notices(caches()))


@pytest.mark.parametrize(
    ("change", "said"),
    [
        (lambda content: content.replace(b"text", b"tex!"), "damaged entry"),
        (lambda content: content.replace(b"journal 1", b"journal 2"), "a later release"),
    ],
)
def test_an_unreadable_journal_is_reported(change, said):
    files = journal()
    files.unlock()
    segment = Path(default_directory(), files.path(1))
    segment.write_bytes(change(segment.read_bytes()))
    assert said in " ".join(notices(caches()))
    salvage("--discard", "--yes", segment.with_suffix(""))
    assert not notices(caches())
