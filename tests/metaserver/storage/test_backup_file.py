"""Any damage to a backup file is detected."""

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.metaserver.storage.backup_file import BackupHeader, BackupReader, BackupWriter

from ..gated_disk import GatedDisk

HEADER = BackupHeader("cluster", 5, [])
PIECES = [[(b"a", b"1"), (b"b", b"")], [(b"\xff", bytes(1000))]]


async def written():
    file = GatedDisk().open("backup", create=True)
    writer = BackupWriter(file, HEADER)
    for pairs in PIECES:
        writer.add(pairs)
    await writer.finish()
    return await file.read(0, file.size())


async def read(data):
    file = GatedDisk().open("backup", create=True)
    file.write(0, [data])
    reader = BackupReader(file, "backup")
    return await reader.header(), [pairs async for pairs in reader.pieces()]


async def test_each_changed_missing_or_added_byte_is_found():
    data = await written()
    assert await read(data) == (HEADER, PIECES)
    damaged = [data + b"\0", *(data[:at] for at in range(len(data)))]
    damaged += [data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :] for at in range(len(data))]
    for one in damaged:
        with pytest.raises(TideError) as raised:
            await read(one)
        assert raised.value.code is Code.CORRUPT
