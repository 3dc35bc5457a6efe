"""Checkpoints and digests of large states do not delay requests."""

import trio
from tidefs.fs.limits import CHECKPOINT_REPLAY_MS
from tidefs.metaserver.replication.driver import Driver
from tidefs.metaserver.state.kv import digest_of
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.storage import kv_lmdb, store_lmdb
from tidefs.metaserver.storage.checkpoint import Checkpoints
from tidefs.metaserver.storage.store_memory import MemoryStore

from ..gated_disk import GatedDisk
from ..group_live import LiveGroup
from ..live import eventually
from .restartable import empty_lmdb_store

EVERY = 60


async def test_members_stagger_their_checkpoints(tmp_path, nursery):
    group = await LiveGroup(tmp_path, nursery, 3, checkpoint_entries=EVERY).start()
    client = await group.client()
    for number in range(3 * EVERY):
        await client.create(f"f{number}")
        if number % (EVERY // 12) == 0:
            await group.agree()  # a follower's batch can be longer than EVERY

    def indexes(member):
        """The log indexes of the checkpoints and their increments."""
        disk = member.disk
        directories = disk.names("checkpoints") if disk.exists("checkpoints") else []
        names = [
            name for directory in directories for name in disk.names(f"checkpoints/{directory}")
        ]
        added = [name.removeprefix("changes-") for name in names]
        return [int(name) for name in [*directories, *added] if name.isdecimal()]

    async def made():
        return all(len(indexes(member)) >= 2 for member in group.up())

    await eventually(made)
    for place, member in enumerate(group.up()):
        for index in indexes(member):
            assert (index - place * EVERY // 3) % EVERY < EVERY // 3, (place, index)


async def test_an_old_checkpoint_is_not_found_while_it_is_being_removed(monkeypatch):
    disk = GatedDisk()
    checkpoints, seen = Checkpoints(disk, "cluster"), []
    remove = disk.remove_large

    async def remove_large(path):
        seen.append([one.manifest.index for one in await checkpoints.found()])
        await remove(path)

    monkeypatch.setattr(disk, "remove_large", remove_large)
    for index in range(1, 5):
        await checkpoints.make(MemoryStore(disk, MemoryKeyValue()), index, 1)
    assert seen == [[3, 2], [4, 3]]
    assert len(disk.names("checkpoints")) == 2


async def test_freeing_space_works_without_any_checkpoint():
    assert await Checkpoints(GatedDisk(), "cluster").drop_spare() == 0


async def test_a_digest_yields_to_the_event_loop(tmp_path, monkeypatch):
    turns = []
    monkeypatch.setattr(store_lmdb, "_nothing", lambda: turns.append(trio.lowlevel.current_task()))
    monkeypatch.setattr(kv_lmdb, "PAIRS_AT_ONCE", 10)
    store = await empty_lmdb_store(tmp_path)
    kv = store.kv
    for number in range(95):
        kv.put(b"%02d" % number, b"value")
    kv.commit()
    assert (await store.digest()).digest == digest_of(kv.scan(b""))
    assert len(turns) == 10
    store.close()


async def test_entries_that_are_slow_to_apply_bring_the_checkpoint_forward(
    tmp_path, nursery, monkeypatch
):
    group = await LiveGroup(tmp_path, nursery, 1).start()
    client, [member] = await group.client(), group.up()
    await client.create("first")
    assert not member.disk.exists("checkpoints") or not member.disk.names("checkpoints")
    entry_ns = CHECKPOINT_REPLAY_MS * 10**6 // 20
    monkeypatch.setattr(Driver, "applied_ns", property(lambda self: self.applied_count * entry_ns))
    for number in range(25):
        await client.create(f"f{number}")

    async def made():
        return member.disk.exists("checkpoints") and member.disk.names("checkpoints")

    await eventually(made)
