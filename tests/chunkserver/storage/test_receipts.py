"""Receipts survive a restart, are bounded, and are never invented from damaged bytes."""

from tidefs.chunkserver.storage import receipts
from tidefs.chunkserver.storage.receipts import RECEIPTS, Receipts
from tidefs.fs.messages.chunk import Receipt
from tidefs.fs.ports.disk_real import RealDisk


async def loaded(path):
    found = Receipts(RealDisk(str(path)))
    await found.load()
    return found


async def test_the_newest_receipts_survive_restarts(tmp_path, monkeypatch):
    monkeypatch.setattr(receipts, "RECEIPTS_MAX", 2)
    for version, handle in enumerate((7, 8, 7, 9), 1):
        (await loaded(tmp_path)).add(handle, Receipt(version, 1, 5, version))
    found = await loaded(tmp_path)
    assert [[one.identity for one in found.of(handle)] for handle in (7, 8, 9)] == [[3], [], [4]]


async def test_erased_and_damaged_slots_are_reused(tmp_path):
    found, receipt, path = await loaded(tmp_path), Receipt(1, 1, 5, 1), tmp_path / RECEIPTS
    for handle in (1, 2, 3):
        found.add(handle, receipt)
    await found.erase(2)
    size = path.write_bytes(b"\6" + path.read_bytes()[1:])
    for handle in (4, 5):
        (await loaded(tmp_path)).add(handle, receipt)
    found = await loaded(tmp_path)
    assert [handle for handle in range(9) if found.of(handle)] == [3, 4, 5]
    assert path.stat().st_size == size
