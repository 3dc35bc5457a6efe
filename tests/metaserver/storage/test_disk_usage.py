"""Inline data takes little disk space, and a mass deletion frees that space safely."""

import os
import random
import shutil
from pathlib import Path

import pytest
import trio
import trio.testing
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB
from tidefs.fs.messages.meta import MakeSymlink, Unlink
from tidefs.metaserver.replication import checkpointer
from tidefs.metaserver.state.entries import Reap
from tidefs.metaserver.storage import kv_lmdb, store_lmdb
from tidefs.metaserver.storage.store_lmdb import LmdbStores

from ..gated_disk import GatedDisk
from ..live import eventually
from .restartable import CLUSTER, BootDisk, Server, in_memory, stop_all  # noqa: F401
from .small_disk import small_disk

ROUNDS, FILES_EACH, FILE_BYTES = 10, 30, 2_000
FILES = ROUNDS * FILES_EACH


@pytest.fixture(autouse=True)
def small_scale(monkeypatch):
    monkeypatch.setattr(checkpointer, "WASTE_MIN_BYTES", 64 * KIB)
    monkeypatch.setattr(checkpointer, "SHRINKING_MS", 0)
    monkeypatch.setattr(kv_lmdb, "BYTES_FOR_A_KEY", 1)


def on_disk(directory: Path, boot: str = "first") -> Server:
    disk = BootDisk(str(directory))
    disk.boot = boot
    return Server(disk, LmdbStores(disk, str(directory), CLUSTER))


def stored_bytes(directory: Path) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


async def perform_all(server: Server, requests) -> None:
    async with trio.open_nursery() as nursery:
        for request in requests:
            nursery.start_soon(server.driver.perform, request)


async def create(server: Server, numbers: range) -> None:
    """The target of a symbolic link is inline data, and needs no session."""
    targets = {n: random.Random(n).randbytes(FILE_BYTES).replace(b"\0", b"/") for n in numbers}
    await perform_all(server, (MakeSymlink(1, b"%d" % n, targets[n], 0, 0) for n in numbers))


async def delete(server: Server, numbers: range) -> None:
    names = {b"%d" % number for number in numbers}
    listed = server.state.listing(1, 0, FILES).entries
    await perform_all(server, (Unlink(1, name) for name in sorted(names)))
    inodes = [entry.attributes.inode for entry in listed if entry.name in names]
    await server.driver.perform(Reap(inodes))
    server.driver.commit()


async def advance(server: Server) -> None:
    server.driver.commit()
    if not await server.upkeep._add_changes():
        await server.upkeep.make_checkpoint()


async def filled(nursery, server: Server) -> Server:
    await server.start(nursery)
    for first in range(0, FILES, FILES_EACH):
        await create(server, range(first, first + FILES_EACH))
        await advance(server)
    return server


async def free_space(server: Server) -> None:
    """One pass measures the state, two replace the checkpoints, and one compacts."""
    for _ in range(4):
        await server.upkeep._free_unused_space()


async def test_inline_data_is_stored_twice(nursery, tmp_path):
    server = await filled(nursery, on_disk(tmp_path))
    assert stored_bytes(tmp_path / "checkpoints") < FILES * FILE_BYTES / 4
    assert stored_bytes(tmp_path) < FILES * FILE_BYTES * 3
    expected = server.contents()
    server.stop()
    again = await on_disk(tmp_path, "second").start(nursery)
    assert again.replayed == 0
    assert again.contents() == expected


async def test_a_mass_deletion_frees_the_space_without_a_command(nursery, tmp_path, monkeypatch):
    monkeypatch.setattr(checkpointer, "SPACE_CHECK_MS", 1)
    server = await filled(nursery, on_disk(tmp_path))
    await server.upkeep.make_checkpoint()
    await delete(server, range(5, FILES))
    nursery.start_soon(server.upkeep.run)
    store, oplog = server.driver.store, server.driver.oplog

    async def is_freed() -> bool:
        return store.unused_bytes() < 64 * KIB and oplog.first_index > FILES

    await eventually(is_freed)
    await server.stores.compact(store)  # it waits until the first has removed the old files
    assert stored_bytes(tmp_path) < FILES * FILE_BYTES / 3
    assert len(server.disk.names("checkpoints")) == 2


async def test_nothing_is_copied_while_the_state_shrinks(nursery, tmp_path):
    server = await filled(nursery, on_disk(tmp_path))
    checkpoints = server.disk.names("checkpoints")
    for first in range(0, FILES, FILES_EACH):
        await delete(server, range(first, first + FILES_EACH))
        await advance(server)
        await server.upkeep._free_unused_space()
    assert server.disk.names("checkpoints") == checkpoints
    await server.upkeep._free_unused_space()
    assert server.disk.names("checkpoints") != checkpoints


async def test_no_crash_and_no_damaged_checkpoint_loses_the_shrunken_state(nursery):
    server = await filled(nursery, in_memory(GatedDisk()))
    await server.upkeep.make_checkpoint()
    await delete(server, range(5, FILES))
    disk, crashed = server.disk, []
    disk.on_sync = lambda path: crashed.append(disk.after_crash())
    await free_space(server)
    await trio.testing.wait_all_tasks_blocked()
    assert server.driver.oplog.first_index > FILES
    disk.on_sync = lambda path: None
    older, newer = disk.names("checkpoints")
    assert newer == f"{older}.2"
    for name in (older, newer):
        crashed.append(disk.after_crash())
        crashed[-1].flip_bit(f"checkpoints/{name}/state", 0)
    for found in crashed:
        again = await in_memory(found).start(nursery)
        assert again.contents() == server.contents()


@pytest.mark.parametrize("boot", ["first", "second"], ids=["kill", "power-loss"])
async def test_a_crash_during_a_compaction_loses_nothing(nursery, tmp_path, monkeypatch, boot):
    directory, images = tmp_path / "data", []
    directory.mkdir()
    server = await on_disk(directory).start(nursery)
    await create(server, range(FILES_EACH))
    await delete(server, range(5, FILES_EACH))

    def with_images(step):
        def call(*arguments, **options):
            images.append(shutil.copytree(directory, tmp_path / str(len(images))))
            return step(*arguments, **options)

        return call

    with monkeypatch.context() as patch:
        for name in ("make_directory", "open", "rename", "remove"):
            patch.setattr(server.disk, name, with_images(getattr(server.disk, name)))
        patch.setattr(store_lmdb, "_copy_to", with_images(store_lmdb._copy_to))
        await server.stores.compact(server.driver.store)
    assert any(not (image / "working").exists() for image in images)
    expected = server.contents()
    server.stop()
    for image in [*images, directory]:
        again = await on_disk(image, boot).start(nursery)
        assert again.contents() == expected
        assert [name for name in again.disk.names("") if "working" in name] == ["working"]


async def shrunken(directory: Path):
    stores = LmdbStores(BootDisk(str(directory)), str(directory), CLUSTER)
    store = await stores.open_empty()
    store.kv.update((b"%d" % number, bytes(FILE_BYTES)) for number in range(FILES))
    store.commit()
    store.kv.update((b"%d" % number, None) for number in range(FILES_EACH, FILES))
    store.commit()
    return stores, store


async def test_a_compaction_includes_concurrent_changes(tmp_path, monkeypatch):
    monkeypatch.setattr(store_lmdb, "KEYS_AT_ONCE", 8)
    stores, store = await shrunken(tmp_path)
    expected, unused_bytes = dict(store.kv.scan(b"")), store.unused_bytes()

    async def change():
        for number in range(1 << 30):
            old, new = b"%d" % number, b"new-%d" % number
            expected.pop(old, None)
            expected[new] = b""
            store.kv.update([(old, None), (new, b"")])
            await trio.lowlevel.checkpoint()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(change)
        await stores.compact(store)
        nursery.cancel_scope.cancel()
    assert store.unused_bytes() < unused_bytes / 2
    store.commit()
    await store.sync()
    store.close()
    again = await stores.open_trusted()
    assert dict(again.kv.scan(b"")) == expected
    again.close()


async def test_a_store_that_is_read_or_replaced_is_not_compacted(tmp_path):
    stores, store = await shrunken(tmp_path)
    unused_bytes = store.unused_bytes()
    with store.all_pairs() as pairs:
        await stores.compact(store)
        assert len(list(pairs)) == FILES_EACH
    newer = await stores.open_empty()
    await stores.compact(store)
    assert store.unused_bytes() == unused_bytes
    store.close()
    newer.close()


async def test_a_compaction_on_a_full_disk_changes_nothing(tmp_path):
    with small_disk(tmp_path / "disk", "2m") as directory:
        stores, store = await shrunken(directory)
        expected, space = dict(store.kv.scan(b"")), os.statvfs(directory)
        (directory / "filler").write_bytes(bytes(space.f_bavail * space.f_frsize - 32 * KIB))
        with pytest.raises(TideError) as caught:
            await stores.compact(store)
        store.close()
        assert caught.value.code is Code.NO_SPACE
        assert sorted(os.listdir(directory)) == ["filler", "working"]
        again = await stores.open_trusted()
        assert dict(again.kv.scan(b"")) == expected
        again.close()
