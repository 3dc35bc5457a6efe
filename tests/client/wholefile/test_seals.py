"""After a crash, a file that was open for writing replaces the servers' version only if it can be
verified. Otherwise both are preserved."""

import os
import random

import pytest
import trio
from tidefs.client.servers.future import settled
from tidefs.client.vfs.interface import Caller, NewAttributes
from tidefs.client.wholefile import seals
from tidefs.client.wholefile.container_files import KEPT, OPEN, RUNNING_SEAL, SEAL, seal_path
from tidefs.client.wholefile.running_sums import BLOCK_BYTES
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import CONTAINER_PIECE_BYTES
from tidefs.tests.client.disconnected.offline_start import start_alone
from tidefs.tests.client.reintegration.conftest import laptops
from tidefs.tests.sim.harness.crash_disk import CrashDisk, CrashFile, Died
from tidefs.tests.sim.harness.ports import SimulatedRandomness

OLD = b"o" * 40_000
SYNCED = b"synced" + OLD[6:]
INODE = 2
SEALED_S = 11


def paths(disk, start):
    return [path for path in disk.paths() if path.startswith(start)]


def damage(disk):
    (path,) = paths(disk, (KEPT, OPEN))
    disk.overwrite(path, 100, b"!")


def damaged(data):
    return data[:100] + b"!" + data[101:]


async def create(mount, data):
    flags, caller = os.O_RDWR | os.O_CREAT, Caller(1000, 1000, 1, 0o022)
    _, opened = await mount.create(ROOT, b"file", 0o644, flags, caller)
    await mount.write(opened.handle, 0, data)
    await mount.flush(opened.handle)
    return opened.handle


@pytest.mark.parametrize(
    ("later", "published", "preserved"),
    [
        ("append", SYNCED, []),
        ("overwrite and sync", b"S" + SYNCED[1:], []),
        ("overwrite", OLD, [b"S" + SYNCED[1:]]),
        ("damage", OLD, [damaged(SYNCED)]),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
async def test_afs_publishes_only_what_an_fsync_has_sealed(
    autojump_clock, cluster, on, later, published, preserved
):
    disk = CrashDisk(SimulatedRandomness("disk"))
    async with on("afs", disk=disk, fsync_publishes=False) as mount:
        handle = await create(mount, OLD)
        await mount.write(handle, 0, b"synced")
        await mount.fsync(handle, False)
        if later != "damage":
            await mount.write(handle, len(OLD) * (later == "append"), b"S")
        if later.endswith("sync"):
            await mount.fsync(handle, False)
        disk.kill()
        mount.containers.index.all_changed = list  # a killed mount publishes nothing
    if later == "damage":
        damage(disk)
    async with on("afs", disk=disk) as mount, trio.open_nursery() as nursery:
        reported = []
        mount.containers.quarantine.watchers.append(lambda _, path, __: reported.append(path))
        nursery.start_soon(mount.vfs.run)
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
    assert cluster.content(INODE) == published
    assert [*map(disk.content, reported)] == preserved
    assert not paths(disk, SEAL)


async def test_a_further_fsync_reads_only_the_changed_pieces(autojump_clock, on, monkeypatch):
    read, sum_of = [], seals.sum_of

    async def counted(container, ranges, *, sparse):
        read.extend(start // CONTAINER_PIECE_BYTES for start, _ in ranges)
        return await sum_of(container, ranges, sparse=sparse)

    monkeypatch.setattr(seals, "sum_of", counted)
    async with on("afs", fsync_publishes=False) as mount:
        handle = await create(mount, b"o" * (2 * CONTAINER_PIECE_BYTES + 1))
        for offset in (0, CONTAINER_PIECE_BYTES, 2 * CONTAINER_PIECE_BYTES + 5):
            await mount.write(handle, offset, b"new")
            await mount.fsync(handle, False)
        assert read == [0, 1, 2, 1, 2]
        container = mount.containers.newest(INODE)
        assert await seals.begins_with(container, container.seal)


async def written_offline(anna, offset=0):
    await anna.put("/file", OLD)
    await anna.leave()
    file = await anna.user.open((b"file",))
    await file.write(offset, b"synced")
    return file


async def restart(anna, *, reboots):
    """The disk has all writes in either case."""
    await anna.containers.index.all_changed()[0].sync()
    await anna.disk.sync_directory("c")
    anna.kill()
    if reboots:
        anna.disk.crash(SimulatedRandomness("crash"))


async def versions(anna, bert):
    """The servers' file after reintegration, and the versions that the conflict list names."""
    await start_alone(anna)
    await anna.come_back()
    ours = [one.ours for one in anna.conflicts()]
    found = [await bert.get(path) if path[0] == "/" else anna.disk.content(path) for path in ours]
    return await bert.get("/file"), found


@pytest.mark.parametrize("reboots", [False, True])
@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.parametrize("way", ["idle", "appended", "overwritten"])
async def test_coda_verifies_a_file_that_was_open_offline(autojump_clock, way, is_damaged, reboots):
    async with laptops("anna", "bert") as (anna, bert):
        file, written = await written_offline(anna), SYNCED
        if way == "idle":
            await trio.sleep(SEALED_S)
        elif way == "overwritten":
            await file.fsync()
            await file.write(0, b"S")
            written = b"S" + written[1:]
        else:
            await file.fsync()
            await file.write(len(OLD), b"more")
            written += b"more"
        await restart(anna, reboots=reboots)
        if is_damaged:
            damage(anna.disk)
        published, preserved = await versions(anna, bert)
        if is_damaged:
            assert (published, preserved[:1]) == (OLD, [damaged(written)])
        else:
            assert (published, preserved) == (written, [])
        assert not paths(anna.disk, (SEAL, RUNNING_SEAL))


@pytest.mark.parametrize("reboots", [False, True])
@pytest.mark.parametrize("offset", [1, len(OLD)], ids=["overwrite", "append"])
async def test_unsynced_writes_that_the_disk_has_lost_become_a_conflict_copy(
    autojump_clock, offset, reboots
):
    async with laptops("anna", "bert") as (anna, bert):
        file = await written_offline(anna)
        await file.fsync()
        await file.write(offset, b"lost")
        await restart(anna, reboots=reboots)
        (path,) = paths(anna.disk, (KEPT, OPEN))
        anna.disk.overwrite(path, offset, SYNCED[offset : offset + 4].ljust(4, b"\0"))
        left = anna.disk.content(path)
        await start_alone(anna)
        assert await anna.get("/file") == left
        anna.kill()
        assert await versions(anna, bert) == (OLD, [left])
        assert all("cannot be verified" in one.detail for one in anna.conflicts())


@pytest.mark.parametrize("written_bytes", [0, 2, 4])
@pytest.mark.parametrize("offset", [1, len(OLD)], ids=["overwrite", "append"])
async def test_a_kill_during_a_write(autojump_clock, monkeypatch, offset, written_bytes):
    """Only a torn overwrite leaves bytes that have no checksum."""
    write = CrashFile.write

    def dying(file, at, buffers):
        write(file, at, [b"".join(buffers)[:written_bytes]])
        raise Died

    async with laptops("anna", "bert") as (anna, bert):
        file = await written_offline(anna)
        with monkeypatch.context() as patch:
            patch.setattr(CrashFile, "write", dying)
            with pytest.raises(Died):
                await file.write(offset, b"torn")
        anna.kill()
        left = SYNCED[:offset] + b"torn"[:written_bytes] + SYNCED[offset + written_bytes :]
        expected = left, []
        if written_bytes == 2:
            expected = (OLD, [left]) if offset == 1 else (SYNCED, [])
        assert await versions(anna, bert) == expected


@pytest.mark.parametrize("seed", range(8))
async def test_the_running_seal_follows_every_change(autojump_clock, seed):
    chance = random.Random(seed)

    def offset():
        unit = chance.choice([BLOCK_BYTES, CONTAINER_PIECE_BYTES])
        near = chance.randrange(4 * CONTAINER_PIECE_BYTES) // unit * unit
        return max(0, near + chance.choice([0, 0, -7, 7, 5_000]))

    async with laptops("anna") as (anna,):
        await anna.put("/file", chance.randbytes(offset()))
        await anna.leave()
        file = await anna.user.open((b"file",))
        inode = (await anna.look("/file")).inode
        for step in range(30):
            length = chance.choice([1, 7, BLOCK_BYTES, 3 * BLOCK_BYTES + 1])
            match step and chance.randrange(7):
                case 1:
                    new = NewAttributes(size=chance.choice([0, offset(), offset()]))
                    await settled(anna.user.vfs.setattr(inode, new, file.handle))
                case 2:
                    start = offset()
                    opened = anna.user.vfs.core.open_files.usable(file.handle)
                    await anna.user.vfs.contents.ranges.punch(opened, start, start + length)
                case 3:
                    await file.fsync()
                case _:
                    await file.write(offset(), chance.choice([chance.randbytes, bytes])(length))
            for container in anna.containers.changed(inode):
                assert await seals.matches_running_seal(container, is_same_boot=True), step
                assert paths(anna.disk, RUNNING_SEAL) == [
                    seal_path(container.path, container.running_seal)
                ]


async def test_an_append_reads_only_the_last_piece(autojump_clock, monkeypatch):
    read, exactly = [], seals.exactly

    async def counted(container, start, end):
        read.append((start, end))
        return await exactly(container, start, end)

    monkeypatch.setattr(seals, "exactly", counted)
    async with laptops("anna") as (anna,):
        await anna.put("/file", b"o" * (size := 2 * CONTAINER_PIECE_BYTES + 1))
        await anna.leave()
        file = await anna.user.open((b"file",))
        for number in range(3):
            await file.write(size + number, b"n")
        assert read == [(size - 1, size)]
