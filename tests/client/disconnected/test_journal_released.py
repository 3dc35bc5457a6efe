"""Journals in released formats remain readable.

``tests/released/journal-N`` is a journal of format N, created by ``write``. Each new format adds a
file; existing files never change.
"""

from pathlib import Path
from unittest.mock import Mock

from tidefs.client.cache_format import FORMAT
from tidefs.client.coda.disconnected.conflicts import Conflict, Kind
from tidefs.client.coda.disconnected.emulator import Emulator
from tidefs.client.coda.disconnected.local import JOURNAL, open_local
from tidefs.client.coda.disconnected.offline_log import request_of
from tidefs.client.coda.hoard.hoard import Hoard
from tidefs.client.coda.tree.records import FIRST_LOCAL_INODE, HoardEntry
from tidefs.fs import attributes
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.meta import Create, Publish, Unlink
from tidefs.fs.ports import Ports
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.metaserver.state.tables.dentries import Dentry
from tidefs.tests.client.conftest import TrioClock
from tidefs.tests.client.disconnected.offline import check_derived_records

RELEASED = Path(__file__).parents[2] / "released"
NEW = FIRST_LOCAL_INODE
CONFLICT = Conflict(Kind.UPDATE_UPDATE, "/file", "/file (conflict)", "others have changed it", 7)


def known(inode, kind):
    return attributes.Attributes(inode, kind, 0o755, 1, 2, 3, 0, 4, 5, 6, 7, 8, 9, 10, False, "")


def opened(directory):
    return open_local(Ports(TrioClock(), None, RealDisk(str(directory)), None), lambda: None)


async def write(directory):
    """Create a journal with records of each kind."""
    local = await opened(directory)
    names = {b"old": Dentry(2, attributes.Kind.FILE, 3)}
    local.parts.merger.update_inode(known(ROOT, attributes.Kind.DIRECTORY))
    local.parts.merger.update_listing(known(ROOT, attributes.Kind.DIRECTORY), names)
    local.parts.merger.update_inode(known(2, attributes.Kind.FILE))
    emulator = Emulator(
        local.journal,
        local.parts,
        TrioClock(),
        RealDisk(str(directory)),
        lambda _: None,
        lambda _: None,
    )
    emulator.answer(Create(ROOT, b"new", attributes.Kind.FILE, 0o644, 1, 2, 0, True, False))
    emulator.store(NEW, 5, 5, 6)
    emulator.answer(Unlink(ROOT, b"old"))
    local.conflicts.add(CONFLICT)
    Hoard(local, Mock(), Mock(inodes=list), Mock()).add("/project", 10, recursive=True)
    await local.journal.close()


async def check(directory):
    local = await opened(directory)
    assert local.journal.damage is None
    changes = [(request_of(change), change) for _, change in local.log.all()]
    assert {type(request) for request, _ in changes} == {Create, Publish, Unlink}
    assert {change.made for _, change in changes} == {0, NEW}
    assert {getattr(request, "size", 5) for request, _ in changes} == {5}
    assert local.log.stored() == [NEW]
    assert local.parts.bases.of(2).attributes == known(2, attributes.Kind.FILE)
    assert local.tree.find(ROOT, b"new") == NEW
    assert local.tree.find(ROOT, b"old") == 0
    assert local.tree.find(ROOT, b"none") == 0
    assert local.tree.inode(NEW).size == 5
    check_derived_records(local.tree)
    assert [one for _, one in local.conflicts.all()] == [CONFLICT]
    hoard = Hoard(local, Mock(), Mock(inodes=list), Mock())
    assert hoard.all() == [HoardEntry("/project", 10, recursive=True)]
    await local.journal.close()


async def test_this_release_reads_what_it_writes(tmp_path):
    await write(tmp_path)
    await check(tmp_path)


async def test_earlier_releases_can_be_read(tmp_path):
    found = sorted(RELEASED.glob("journal-*"))
    assert [path.name for path in found] == [f"journal-{n}" for n in range(1, FORMAT + 1)]
    for path in found:
        (tmp_path / JOURNAL).write_bytes(path.read_bytes())
        await check(tmp_path)
        await check(tmp_path)
