"""Each file and directory of a stopped metaserver is missing, unreadable or zeroed, in turn.

``tests/deploy/test_damaged_metaserver.py`` does the same to processes, and applies the remedies.
"""

import os
import shutil
from contextlib import asynccontextmanager
from fnmatch import fnmatch
from functools import cache
from pathlib import Path

import pytest
from tidefs.fs.codec import checksum
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.locations import ServerAddress
from tidefs.fs.messages.raft import OfferSnapshot, SnapshotPiece
from tidefs.fs.ports import Ports
from tidefs.fs.ports.randomness import RealRandomness
from tidefs.fs.process.config import Size
from tidefs.fs.rpc.handshake import Identity
from tidefs.metaserver.raft.contract import HardState
from tidefs.metaserver.replication.checkpointer import Checkpointer
from tidefs.metaserver.replication.peers.snapshot_file import IncomingSnapshot
from tidefs.metaserver.replication.peers.snapshot_receiver import SnapshotReceiver
from tidefs.metaserver.replication.start import open_member
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.storage import founding, kv_lmdb
from tidefs.metaserver.storage.damage import REMEDY
from tidefs.metaserver.storage.data_directory import format_directory
from tidefs.metaserver.storage.hard_state import HardStateFile
from tidefs.metaserver.storage.log import segment_paths
from tidefs.metaserver.storage.log_entries import entry_of
from tidefs.metaserver.storage.recovery import Recovered, recover
from tidefs.metaserver.storage.recovery_timer import RecoveryTimer
from tidefs.metaserver.storage.store_lmdb import LmdbStores
from tidefs.metaserver.upgrade.opening import open_state

from ..drivers import FakeClock, config_of
from .damage import KINDS, damage, paths_in
from .old_member import entries
from .restartable import CLUSTER, BootDisk

SEGMENT_BYTES = 2048
OLDER, NEWER, INCREMENT, APPLIED, LAST = 40, 70, 80, 150, 155
RECORDS = entries(LAST, LAST + 1)
IDENTITY = Identity(CLUSTER, "metaserver", 1)
VOTED = HardState(3, 1)
PIECE = b"a part of a snapshot"
OFFER = OfferSnapshot(index=10 * LAST, term=3, length=1000, checksum=1)


class SpoiledDisk(BootDisk):
    """One directory cannot be read, whatever its name. Directories are not synced, to save time."""

    spoiled_inode = 0

    def _full(self, path):
        self._reach(path.rpartition("/")[0])
        return super()._full(path)

    def _reach(self, path):
        full = Path(self._root, path)
        for directory in (full, *full.parents) if self.spoiled_inode else ():
            if directory.is_dir() and directory.stat().st_ino == self.spoiled_inode:
                raise TideError(Code.DEVICE_ERROR, f"reading {directory}")

    def names(self, path):
        self._reach(path)
        return super().names(path)

    def remove(self, path):
        for directory, _, _ in os.walk(self._full(path)):
            self._reach(directory)
        super().remove(path)

    async def sync_directory(self, path):
        self._reach(path)


@pytest.fixture(autouse=True)
def _small_and_fast(monkeypatch):
    monkeypatch.setattr(kv_lmdb, "BYTES_FOR_A_KEY", 1)  # so that a tiny state gets increments
    monkeypatch.setattr(os, "fdatasync", lambda _: None)


def apply_up_to(found: Recovered, index: int) -> None:
    for record in RECORDS[found.state.totals.applied_index : index]:
        found.store.changed.index = record.index
        found.state.apply(entry_of(record, found.state.totals.time_ns))
    found.store.commit()


@cache
def final_digest() -> int:
    state = open_state(MemoryKeyValue())
    for record in RECORDS:
        state.apply(entry_of(record, state.totals.time_ns))
    return state.digest()


async def make_member(directory: Path, members: int, *, is_clean: bool) -> None:
    """A data directory with every kind of file."""
    disk = SpoiledDisk(str(directory))
    disk.make_directory("")
    founders = [ServerAddress(server, "", []) for server in range(1, members + 1)]
    await format_directory(disk, IDENTITY, "data", founders)
    hard_state = await HardStateFile.open(disk)
    await hard_state.store(VOTED)
    hard_state.close()
    stores = LmdbStores(disk, str(directory), CLUSTER)
    found = await recover(disk, stores, CLUSTER, segment_bytes=SEGMENT_BYTES)
    await found.oplog.append(RECORDS)
    await found.oplog.prepare()
    for index in OLDER, NEWER:
        apply_up_to(found, index)
        await found.checkpoints.make(found.store, index, 1)
    await found.oplog.truncate_prefix(OLDER + 1)
    assert found.oplog.first_index > 1
    apply_up_to(found, INCREMENT)
    assert await found.checkpoints.add_changes(found.store, INCREMENT, 1, found.oplog)
    apply_up_to(found, APPLIED)
    snapshot = await IncomingSnapshot.begin(disk, OFFER)
    snapshot.take(SnapshotPiece(index=OFFER.index, offset=0, checksum=checksum(PIECE)), PIECE)
    snapshot.close()
    if is_clean:
        await found.store.sync()
    found.store.close()
    found.oplog.close()


@asynccontextmanager
async def started(disk: SpoiledDisk, directory: Path):
    config = config_of(1, log_segment=Size(SEGMENT_BYTES))
    ports = Ports(FakeClock(), RealRandomness(), disk, None)
    stores = LmdbStores(disk, str(directory), CLUSTER)
    found, driver = await open_member(config, ports, stores, RecoveryTimer(ports.clock))
    receiver = SnapshotReceiver(disk, found.checkpoints, driver)
    try:
        await receiver.discard_obsolete()
        yield found, driver
    finally:
        receiver.close()
        driver.close()


async def check_start(disk: SpoiledDisk, directory: Path, members: int) -> None:
    """The member has kept all its promises, and can replace its checkpoints."""
    async with started(disk, directory) as (found, driver):
        assert (found.oplog.last_index, found.oplog.last_term) == (LAST, 1)
        hard_state = driver._loop._hard_state.state
        assert hard_state == VOTED or (members == 1 and hard_state.term >= found.oplog.last_term)
        upkeep = Checkpointer(found, driver, FakeClock(), 10**6, 1, lambda: None)
        await upkeep.repair()
        assert found.state.totals.applied_index + 1 >= found.oplog.first_index
    disk.boot = "after a power loss"
    async with started(disk, directory) as (found, driver):
        while (index := found.state.totals.applied_index) < LAST:
            records = await found.oplog.read(index + 1, LAST)
            assert records == RECORDS[index : index + len(records)]
            apply_up_to(found, records[-1].index)
        assert found.state.digest() == final_digest()
        for _ in range(2):
            await found.checkpoints.make(found.store, LAST, 1)
        await found.oplog.truncate_prefix(LAST + 1)
        assert len(segment_paths(disk)) == 1


def indispensable(template: Path, members: int, *, is_clean: bool) -> set[str]:
    """What a member cannot start without. All else is redundant."""
    segments = [path for path in paths_in(template) if fnmatch(path, "log/*.log")]
    ends = [int(Path(path).stem) - 1 for path in segments[1:]]
    covered = APPLIED if is_clean else NEWER
    needed = {path for path, end in zip(segments, [*ends, LAST], strict=True) if end > covered}
    needed |= {"identity", "log"}
    if members > 1:
        needed.add("hard_state")
    if not is_clean:
        needed.add("checkpoints")
    return needed


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_clean", [True, False], ids=["stopped", "killed"])
@pytest.mark.parametrize("members", [1, 3])
async def test_a_member_starts_or_names_the_remedy(tmp_path, members, is_clean, kind):
    template, directory = tmp_path / "template", tmp_path / "data"
    await make_member(template, members, is_clean=is_clean)
    refused = set()
    for path in paths_in(template):
        shutil.copytree(template, directory)
        disk = SpoiledDisk(str(directory))
        if kind == "unreadable" and (directory / path).is_dir():
            disk.spoiled_inode = (directory / path).stat().st_ino
        else:
            damage(directory / path, kind)
        try:
            await check_start(disk, directory, members)
        except TideError as error:
            is_first_start = disk.boot == BootDisk.boot
            if not is_first_start or REMEDY not in error.detail:
                pytest.fail(f"{path}: {error}")
            refused.add(path)
            with pytest.raises(TideError, match="tidefs backup restore"):
                await check_start(disk, directory, members)
        except AssertionError as error:
            error.add_note(path)
            raise
        shutil.rmtree(directory)
    assert refused == indispensable(template, members, is_clean=is_clean)


async def test_a_restored_backup_that_is_lost_before_its_first_start_is_no_new_cluster(tmp_path):
    disk = SpoiledDisk(str(tmp_path))
    await founding.clear_restoration(disk)
    await founding.finish_restoration(disk, IDENTITY, ServerAddress(1, "", []))
    with pytest.raises(TideError, match="tidefs backup restore"):
        async with started(disk, tmp_path):
            pass


async def test_the_only_member_starts_with_an_identity_file_as_the_manual_gives_it(tmp_path):
    directory = tmp_path / "data"
    await make_member(directory, 1, is_clean=False)
    text = f'format = 1\nrole = "metaserver"\ncluster = "{CLUSTER}"\nserver = 1\n'
    (directory / "identity").write_text(text)
    await check_start(SpoiledDisk(str(directory)), directory, 1)
