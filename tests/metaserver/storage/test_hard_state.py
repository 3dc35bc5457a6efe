"""Term and vote on disk: a torn slot is accepted, a damaged one is refused."""

import itertools

import pytest
import trio
from tidefs.fs.codec import checksum
from tidefs.fs.errors import Code, TideError
from tidefs.metaserver.raft.contract import HardState
from tidefs.metaserver.storage.hard_state import PATH, SLOT_BYTES, SLOT_OFFSETS, HardStateFile

from ..drivers import FakeClock, Members, formatted, start_one
from ..gated_disk import GatedDisk


async def load(disk: GatedDisk) -> HardState:
    file = await HardStateFile.open(disk)
    file.close()
    return file.state


async def stored(*states: HardState) -> GatedDisk:
    disk = GatedDisk()
    file = await HardStateFile.open(disk)
    for state in states:
        await file.store(state)
    return disk


def slots(disk: GatedDisk) -> list[bytes]:
    data = disk.content(PATH)
    return [data[at : at + SLOT_BYTES] for at in SLOT_OFFSETS]


def newest_of(before: list[bytes], after: list[bytes]) -> int:
    """Which slot the last store wrote."""
    (at,) = [at for at in (0, 1) if before[at] != after[at]]
    return at


async def test_a_new_hard_state_has_no_term_and_no_vote():
    assert await load(GatedDisk()) == HardState(0, 0)


async def test_a_stored_state_survives_a_crash():
    disk = await stored(*(HardState(term, 1 << 62) for term in range(1, 6)))
    assert await load(disk.after_crash()) == HardState(5, 1 << 62)
    file = await HardStateFile.open(disk)
    await file.store(HardState(6, 0))
    assert await load(disk.after_crash()) == HardState(6, 0)


async def test_one_store_is_one_sync_and_needs_no_space():
    disk = await stored(HardState(1, 1))
    file = await HardStateFile.open(disk)
    disk.capacity_bytes = disk.used_bytes
    disk.syncs.clear()
    await file.store(HardState(2, 1))
    assert disk.syncs == [PATH]
    assert await load(disk.after_crash()) == HardState(2, 1)


@pytest.mark.parametrize("before", [(), (HardState(1, 1),), (HardState(1, 1), HardState(2, 3))])
async def test_a_torn_write_leaves_the_old_state_or_the_new(before):
    """Tear the write at every byte: a prefix is new, and the rest is old."""
    old_disk, new = await stored(*before), HardState(9, 7)
    new_disk = await stored(*before, new)
    old, after = slots(old_disk), slots(new_disk)
    at = newest_of(old, after)
    known = before[-1] if before else HardState(0, 0)
    for arrived in range(SLOT_BYTES + 1):
        disk = old_disk.after_crash()
        torn = after[at][:arrived] + old[at][arrived:]
        disk.overwrite(PATH, SLOT_OFFSETS[at], torn)
        assert await load(disk) == (new if arrived == SLOT_BYTES else known), arrived
        file = await HardStateFile.open(disk)
        await file.store(HardState(10, 1))
        assert await load(disk.after_crash()) == HardState(10, 1)


@pytest.mark.parametrize("bit", range(0, SLOT_BYTES * 8, 5))
async def test_a_corrupt_newer_slot_is_refused(bit):
    """Other members rely on the newer slot; with the older one, this server could vote twice."""
    disk = await stored(HardState(3, 9), HardState(4, 2))
    before = slots(await stored(HardState(3, 9)))
    at = newest_of(before, slots(disk))
    disk.flip_bit(PATH, SLOT_OFFSETS[at] + bit // 8, bit % 8)
    with pytest.raises(TideError, match=r"hard_state.*tidefs cluster replace") as caught:
        await load(disk)
    assert caught.value.code is Code.CORRUPT


@pytest.mark.parametrize("lost", [0, 1])
async def test_a_slot_that_reads_as_zeros_is_refused(lost):
    disk = await stored(HardState(3, 9), HardState(4, 2), HardState(5, 1))
    disk.overwrite(PATH, SLOT_OFFSETS[lost], bytes(SLOT_BYTES))
    with pytest.raises(TideError, match="valid before"):
        await load(disk)


async def test_slots_of_different_generations_are_refused():
    """One page of the file is that of an old copy."""
    disk = await stored(*(HardState(term, 1) for term in range(1, 8)))
    old = slots(await stored(*(HardState(term, 1) for term in range(1, 4))))
    for at in (0, 1):
        mixed = disk.after_crash()
        mixed.overwrite(PATH, SLOT_OFFSETS[at], old[at])
        with pytest.raises(TideError, match="do not match each other"):
            await load(mixed)


@pytest.mark.parametrize("length", [0, 5, SLOT_BYTES, 4096, 4096 + SLOT_BYTES - 1])
async def test_a_short_file_is_refused(length):
    disk = await stored(HardState(3, 9), HardState(4, 2))
    disk.cut(PATH, length)
    with pytest.raises(TideError, match=PATH):
        await load(disk)


# --- the legacy single-slot format -------------------------------------------------------------


def old_file(term: int, vote: int) -> bytes:
    head = b"TIDEHS\x00\x01" + term.to_bytes(8, "little") + vote.to_bytes(8, "little")
    return head + checksum(head).to_bytes(8, "little")


def with_file(data: bytes) -> GatedDisk:
    disk = GatedDisk()
    disk.open(PATH, create=True).write(0, [data])
    return disk


async def test_the_old_format_is_read_and_replaced_at_once():
    disk = with_file(old_file(7, 9))
    crashed = []
    disk.on_sync = lambda path: crashed.append(disk.after_kill())
    file = await HardStateFile.open(disk)
    assert file.state == HardState(7, 9)
    await file.store(HardState(8, 9))
    assert await load(disk.after_crash()) == HardState(8, 9)
    for found in itertools.islice(crashed, 1):
        assert await load(found) == HardState(7, 9)


@pytest.mark.parametrize("at", range(32))
async def test_a_damaged_old_file_is_refused(at):
    data = bytearray(old_file(7, 9))
    data[at] ^= 1
    with pytest.raises(TideError, match=PATH) as caught:
        await load(with_file(bytes(data)))
    assert caught.value.code is Code.CORRUPT


# --- a full disk on which each write needs space -----------------------------------------------


class CopyOnWriteDisk(GatedDisk):
    """Like btrfs and ZFS: while the disk is ``full``, even overwrites fail."""

    full = False

    def open(self, path, *, create=False):
        file = super().open(path, create=create)
        write = file.write

        def refuse(offset, buffers):
            if self.full:
                raise TideError(Code.NO_SPACE, f"writing {path}")
            write(offset, buffers)

        file.write = refuse
        return file


async def test_a_member_that_cannot_store_its_vote_waits_for_space(nursery, autojump_clock, caplog):
    driver = await start_one(disk := CopyOnWriteDisk(), FakeClock())
    disk.full = True
    nursery.start_soon(driver.run)
    await trio.sleep(60)
    assert await load(disk.after_crash()) == HardState(0, 0)
    assert caplog.text.count("cannot take part in elections") == 1
    disk.full = False
    term = await driver.wait_leading()
    assert (await load(disk.after_crash())).term == term


# --- a hard state that is older than the log -----------------------------------------------------


async def forget(disk: GatedDisk) -> None:
    """Reset the hard state to its initial value."""
    disk.overwrite(PATH, 0, (await stored()).content(PATH))


async def test_a_single_member_recovers_its_term_from_the_log(nursery, caplog):
    disk = GatedDisk()
    for _ in range(3):
        async with trio.open_nursery() as life:
            driver = await start_one(disk, FakeClock())
            life.start_soon(driver.run)
            term = await driver.wait_leading()
            life.cancel_scope.cancel()
    disk = disk.after_crash()
    await forget(disk)
    driver = await start_one(disk, FakeClock())
    nursery.start_soon(driver.run)
    assert await driver.wait_leading() == term + 1
    assert "older than the log" in caplog.text


async def test_in_a_group_a_hard_state_that_is_older_than_the_log_is_refused(
    nursery, autojump_clock
):
    members = Members(nursery, 3)
    leader = await formatted(members)
    await members.settle()
    server = members.id_of(leader)
    members.stop(server)
    await forget(members.disks[server])
    with pytest.raises(TideError, match=r"could vote twice.*tidefs cluster replace") as caught:
        await members.start(server)
    assert caught.value.code is Code.CORRUPT
