"""A journal of format 1 gets format 2 and loses nothing, wherever the migration is interrupted.

``tests/mount/test_released.py`` reintegrates the offline work of the same caches.
"""

import os
import subprocess
import sys
import tarfile
from functools import cache
from itertools import count

import pytest
from msgspec.structs import replace
from tidefs.client import frames
from tidefs.client.coda.disconnected import journal
from tidefs.client.coda.disconnected.conflicts import Conflict, Kind
from tidefs.client.coda.disconnected.frames import FIRST_LINE, START, writes_of
from tidefs.client.coda.disconnected.local import JOURNAL, load_local, open_local
from tidefs.client.coda.disconnected.migration import FORMAT_1_LINE
from tidefs.client.coda.disconnected.salvage import JournalImage, written_from
from tidefs.client.coda.restart import open_cache
from tidefs.client.coda.tree.records import request_of
from tidefs.client.frames import chain
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB, MIB
from tidefs.fs.messages.meta import Publish
from tidefs.fs.ports import Ports
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.metaserver.state import keys
from tidefs.tests.client.disconnected.offline import check_derived_records
from tidefs.tests.depth import deep
from tidefs.tests.released.source import SAMPLES, sample_of, unpack
from tidefs.tests.sim.harness.crash_disk import PAGE_BYTES, CrashDisk, Died
from tidefs.tests.sim.harness.ports import SimulatedClock, SimulatedRandomness

OF_FORMAT_1 = ["0.2", "0.3", "0.4", "0.5", "0.6", "0.7"]
CACHES = [(one, "") for one in OF_FORMAT_1] + [(one, "offline") for one in SAMPLES["offline"]]
CACHE = "cache/MOUNTPOINT+alone/"

OPEN_CACHE = """
import sys

import trio
from tidefs.client.coda.restart import open_cache
from tidefs.fs.errors import TideError
from tidefs.fs.ports import Ports
from tidefs.fs.ports.clock import RealClock
from tidefs.fs.ports.disk_real import RealDisk

ports = Ports(RealClock(), None, RealDisk(sys.argv[1]), None)
try:
    trio.run(open_cache, ports, sys.argv[2], 1 << 30)
except TideError as error:
    print(error)
"""


@cache
def cache_of(release, kind=""):
    """The files in the stored cache directory of a release."""
    with tarfile.open(sample_of(release, kind)) as packed:
        return {
            member.name.removeprefix(CACHE): packed.extractfile(member).read()
            for member in packed
            if member.isfile() and member.name.startswith(CACHE)
        }


def journal_of(release, kind=""):
    """The journal of a release as an unmount leaves it: without preallocated space."""
    content = cache_of(release, kind)[JOURNAL]
    return content[: max(frame.end for frame in chain(content, START))]


async def disk_with(content):
    disk = CrashDisk(SimulatedRandomness("migration"))
    file = disk.open(JOURNAL, create=True)
    file.write(0, [content])
    await file.sync()
    await disk.sync_directory("")
    return disk


def ports_of(disk):
    return Ports(SimulatedClock(), SimulatedRandomness("migration"), disk, None)


def opened(disk):
    return open_local(ports_of(disk), lambda: None)


async def check_migrates(disk, before):
    """Assert that a mount stores the back references, and changes no earlier frame."""
    disk.kill()
    await opened(disk)
    content = disk.content(JOURNAL)
    assert content.startswith(FIRST_LINE + before[START:])
    image = JournalImage(content)
    assert not image.is_damaged
    check_derived_records(image.tree)
    references = dict(image.tree.kv.scan(keys.BACK_REFERENCE))
    assert references
    assert dict(image.tree.kv.scan(b"")) == written_from(before, 0, b"") | references
    assert disk.paths() == [JOURNAL]


def check_usable_by_its_release(disk, before):
    """Assert that a file that still has format 1 has the same records."""
    content = disk.content(JOURNAL)
    if not content.startswith(FIRST_LINE):
        assert content.rstrip(b"\0") == before.rstrip(b"\0")


@pytest.fixture
def small(monkeypatch):
    """Preallocate little space."""
    monkeypatch.setattr(journal, "SPACE_BYTES", 8 * KIB)
    monkeypatch.setattr(frames, "ALLOCATED_BYTES", 16 * KIB)


@pytest.mark.parametrize(("release", "kind"), CACHES)
async def test_the_journal_of_each_release_is_migrated_whole(release, kind):
    before = journal_of(release, kind)
    assert before.startswith(FORMAT_1_LINE)
    image = JournalImage(before)
    assert image.changes
    assert not image.is_damaged
    disk = await disk_with(before)
    await check_migrates(disk, before)
    await check_migrates(disk, before)


async def test_a_journal_that_is_only_read_is_not_migrated():
    before = journal_of("0.7")
    disk = await disk_with(before)
    check_derived_records((await load_local(disk, lambda: None)).tree)
    assert disk.content(JOURNAL) == before


@pytest.mark.parametrize("loses_power", [False, True])
async def test_the_migration_continues_after_a_crash_at_each_write(small, loses_power):
    before = journal_of("0.7", "offline")
    first_lines = set()
    for seed in range(deep(20)):
        for writes in count(1):
            chance = SimulatedRandomness(f"{seed} {writes}")
            disk = await disk_with(before)
            disk.die_after_writes(writes, chance)
            try:
                await opened(disk)
            except Died:
                pass
            else:
                break
            if loses_power:
                disk.crash(chance)
            first_lines.add(disk.content(JOURNAL)[:START])
            check_usable_by_its_release(disk, before)
            await check_migrates(disk, before)
    assert first_lines == {FORMAT_1_LINE, FIRST_LINE}


async def test_a_full_disk_leaves_the_journal_to_either_release(small):
    before = journal_of("0.7")
    for pages in count():
        disk = await disk_with(before)
        unlimited = disk.capacity_bytes
        disk.capacity_bytes = disk.used_bytes + pages * PAGE_BYTES
        try:
            await opened(disk)
        except TideError as error:
            refusal = error
        else:
            break
        assert refusal.code is Code.NO_SPACE
        assert "needs 1 MiB for its migration to format 2" in refusal.detail
        assert disk.content(JOURNAL).rstrip(b"\0") == before.rstrip(b"\0")
        disk.capacity_bytes = unlimited
        await check_migrates(disk, before)
    assert pages > 1
    await check_migrates(disk, before)


async def test_a_failed_sync_stores_no_back_reference(small):
    before = journal_of("0.7")
    disk = await disk_with(before)
    disk.failing.add(JOURNAL)
    with pytest.raises(TideError, match="syncing"):
        await opened(disk)
    assert not written_from(disk.content(JOURNAL), 0, keys.BACK_REFERENCE)
    disk.failing.clear()
    await check_migrates(disk, before)


async def test_back_references_that_an_earlier_release_has_outdated_are_replaced(small):
    disk = await disk_with(journal_of("0.7"))
    local = await opened(disk)
    key, _ = next(local.journal.scan(keys.DENTRY))
    local.journal.delete(key)
    await local.journal.close()
    disk.overwrite(JOURNAL, 0, FORMAT_1_LINE)
    check_derived_records((await opened(disk)).tree)


async def test_a_damaged_journal_is_migrated_and_preserved(small):
    disk = await disk_with(journal_of("0.7"))
    logged = [frame for frame in chain(journal_of("0.7"), START) if _has_change(frame)]
    disk.flip_bit(JOURNAL, logged[0].end - 1)
    damaged = disk.content(JOURNAL)
    local = await opened(disk)
    assert disk.content(local.journal.damage.kept) == damaged
    assert disk.content(JOURNAL).startswith(FIRST_LINE)
    check_derived_records(JournalImage(disk.content(JOURNAL)).tree)


def _has_change(frame):
    return any(key.startswith(b"L") for key in writes_of(frame))


async def test_messages_are_stored_with_all_fields():
    disk = await disk_with(journal_of("0.7"))
    local = await opened(disk)
    version = replace(local.tree.require(ROOT).attributes(), content_version=7)
    conflict = Conflict(Kind.UPDATE_UPDATE, "/file", "", "", 0, their_version=version)
    request = Publish(ROOT, 0, 0, None, 0, written_ns=8)
    number = local.conflicts.add(conflict)
    local.parts.bases.rebase(version)
    local.log.add(request, 0)
    await local.journal.close()
    local = await opened(disk)
    assert local.conflicts.get(number) == conflict
    assert local.parts.bases.of(ROOT).attributes == version
    assert request_of(local.log.change(local.log.end - 1)) == request


async def test_release_0_7_refuses_a_migrated_cache_and_changes_nothing(tmp_path):
    for name, content in cache_of("0.7").items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(content)
    cluster = (tmp_path / "identity").read_text().splitlines()[1]
    assert open_with("0.7", tmp_path, cluster) == ""
    local, _ = await open_cache(ports_of(RealDisk(str(tmp_path))), cluster, 64 * MIB)
    await local.journal.close()
    migrated = files_in(tmp_path)
    refusal = open_with("0.7", tmp_path, cluster)
    assert "written by a later release of TideFS (format 2)" in refusal
    assert "mount with that release" in refusal
    assert files_in(tmp_path) == migrated


def files_in(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def open_with(release, directory, cluster):
    """The error with which a release refuses a cache directory; empty: it accepts it."""
    return subprocess.check_output(
        [sys.executable, "-c", OPEN_CACHE, directory, cluster],
        env=os.environ | {"PYTHONPATH": str(unpack(release))},
        cwd=directory,
        text=True,
    )
