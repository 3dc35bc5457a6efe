"""``tidefs salvage`` on caches that the real client has written to a real directory."""

import json
import os
import shutil
from pathlib import Path

import pytest
import trio
from tidefs.client.wholefile.cache_dir import cache_directory
from tidefs.deploy.admin.offline import unsent_work
from tidefs.deploy.admin.offline.cache_export import Export, ExportDirectory
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.tests.client.conftest import FakeCluster
from tidefs.tests.client.reintegration.conftest import Laptop
from tidefs.tests.deploy.cli.salvaging import LATIN, POINT, files_in, salvage

SPARSE_BYTES = 16 << 20


async def work(directory):
    async with trio.open_nursery() as nursery:
        anna = Laptop(FakeCluster(), "anna", nursery)
        anna.disk = RealDisk(directory)
        await anna.start()
        await anna.mkdir("/d")
        for name in ("edited", "same", "removed", "moved", "open"):
            await anna.put(f"/d/{name}", b"old")
        await anna.leave()
        for content in (b"one", b"two"):
            await anna.put("/d/edited", content)
        await anna.put("/d/empty", b"")
        await anna.put("/d/sparse", b"end", SPARSE_BYTES)
        await anna.put("/d/temporary", b"gone")
        await anna.mkdir("/directory")
        await anna.symlink("/link", b"/etc")
        for path in ("/d/temporary", "/d/removed"):
            await anna.remove(path)
        await anna.move("/d/moved", "/there")
        file = await anna.user.create((os.fsencode(LATIN),), 0o755)
        await file.write(0, b"latin")
        await file.close()
        await anna.local.journal.sync()
        await (await anna.user.open((b"d", b"open"))).write(3, b" and new")
        nursery.cancel_scope.cancel()  # simulates a kill


FILES = {
    "d/edited": b"two",
    "d/empty": b"",
    "d/open": b"old and new",
    "d/sparse": bytes(SPARSE_BYTES) + b"end",
    LATIN: b"latin",
}


@pytest.fixture
def cache(tmp_path):
    with cache_directory(str(tmp_path / "elsewhere"), POINT, works_offline=True) as (directory, _):
        trio.run(work, directory)
    return Path(directory)


def test_unsent_files_are_found_and_exported_and_the_cache_stays(cache, tmp_path):
    before, out = files_in(cache), tmp_path / "out"
    (listed,) = json.loads(salvage("--json").stdout)["caches"]
    assert (listed["cache"], listed["mount_point"]) == (str(cache), POINT)
    assert salvage(POINT, out).exit_code == Exit.OK
    assert files_in(out / "files") == FILES
    assert sorted(os.listdir(out / "files")) == [LATIN, "d", "directory"]
    assert (out / "files/d/sparse").stat().st_blocks * 512 < SPARSE_BYTES // 8
    assert os.access(out / "files" / LATIN, os.X_OK)
    changes = (out / "changes.txt").read_text()
    for line in (
        "remove /d/removed",
        "move /d/moved to /there",
        "/link as a symbolic link to /etc",
    ):
        assert line in changes
    assert files_in(cache) == before


def test_unsent_files_are_named_if_no_change_is_logged(tmp_path):
    async def write(directory):
        async with trio.open_nursery() as nursery:
            anna = Laptop(FakeCluster(), "anna", nursery)
            anna.disk = RealDisk(directory)
            await anna.start()
            for name in "ab":
                await anna.put(f"/{name}", b"old")
            await anna.leave()
            await anna.local.journal.sync()
            for name in (b"a", b"b"):
                await (await anna.user.open((name,))).write(0, b"new")
            nursery.cancel_scope.cancel()  # simulates a kill

    with cache_directory(str(tmp_path), POINT, works_offline=True) as (directory, _):
        trio.run(write, directory)
    (notice,) = unsent_work.notices(unsent_work.caches())
    assert "has 2 unsent files (/a, /b): " in notice
    assert unsent_work.as_json(unsent_work.caches())[0]["unsent_paths"] == ["/a", "/b"]


def test_nothing_is_overwritten_and_nothing_is_written_into_the_cache(cache, tmp_path):
    (tmp_path / "out").mkdir()
    (tmp_path / "out" / "changes.txt").write_text("mine")
    (tmp_path / "link").symlink_to(cache)
    assert salvage(cache, tmp_path / "out").exit_code == Exit.FAILURE
    assert files_in(tmp_path / "out") == {"changes.txt": b"mine"}
    assert salvage(cache, tmp_path / "link" / "out").exit_code == Exit.USAGE
    assert salvage(cache, tmp_path / "out" / "changes.txt").exit_code == Exit.MISSING_PREREQUISITE
    assert salvage(tmp_path / "out", tmp_path / "new").exit_code == Exit.FAILURE


def test_changes_after_a_damaged_record_keep_their_paths(cache, tmp_path):
    with (cache / "journal").open("r+b") as journal:
        journal.write(b"\xff" * 40)
    done = salvage(cache, tmp_path / "out")
    assert (done.exit_code, "journal is damaged" in done.output) == (Exit.PARTIAL, True)
    assert files_in(tmp_path / "out" / "files") == FILES


def test_without_a_journal_files_are_exported_by_number(cache, tmp_path):
    (cache / "journal").unlink()
    assert salvage(cache, tmp_path / "out").exit_code == Exit.PARTIAL
    assert {*files_in(tmp_path / "out" / "unnamed").values()} >= {*FILES.values()} - {b""}


def test_damaged_content_is_reported(cache, tmp_path):
    (path,) = (path for path in (cache / "c").iterdir() if path.stat().st_size == SPARSE_BYTES + 3)
    with path.open("r+b") as file:
        file.seek(SPARSE_BYTES)
        file.write(bytes(3))
    done = salvage(cache, tmp_path / "out")
    assert done.exit_code == Exit.PARTIAL
    assert "files/d/sparse has a wrong checksum" in done.output


def test_lost_content_is_reported(cache, tmp_path):
    shutil.rmtree(cache / "c")
    done = salvage(cache, tmp_path / "out")
    assert done.exit_code == Exit.PARTIAL
    assert "files/d/edited: its content is not in the cache" in done.output


def test_a_file_that_the_mount_renames_meanwhile_is_found(cache, tmp_path):
    def sync(_):
        for path in cache.glob("c/open.*"):
            path.rename(path.with_name(path.name.replace("open", "kept")))

    (tmp_path / "out").mkdir()
    export = Export(cache, tmp_path / "out", sync)
    export.run()
    assert (files_in(tmp_path / "out" / "files"), export.problems) == (FILES, [])


def test_no_name_escapes_the_destination_or_replaces_a_file(tmp_path):
    out = tmp_path / "a" / "out"
    out.mkdir(parents=True)
    (out / "link").symlink_to(tmp_path)
    paths = [b"..", b"x"], [b"../x"], [b"link", b"x"], [b"link"], [b"f"], [b"f"], [b"f", b"g"]
    for names in (*paths, [b"n" * 255], [b"n" * 255]):
        with ExportDirectory(out).new_file(names):
            pass
    assert (os.listdir(tmp_path), os.listdir(out.parent)) == (["a"], ["out"])
    assert sum(len(files) for _, _, files in os.walk(out)) == len(paths) + 2


def test_the_cache_of_a_coda_mount_is_not_discarded(cache):
    (cache / "aside").mkdir(exist_ok=True)
    (cache / "aside/inode-9.1").write_text("the local version of a conflict")
    before = files_in(cache)
    assert salvage("--discard", "--yes", POINT).exit_code == Exit.FAILURE
    assert files_in(cache) == before
