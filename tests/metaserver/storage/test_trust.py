"""When the LMDB working copy counts as failed, and when the next process may use it."""

import mmap
import os
import shutil

import pytest
import trio
from tidefs.fs.codec import pack
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ports.disk import page_cache_id
from tidefs.fs.ports.disk_real import RealFile
from tidefs.metaserver.storage import store_lmdb
from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue
from tidefs.metaserver.storage.store_lmdb import LmdbStores
from tidefs.metaserver.storage.trust import MARKER_PATH, is_trusted
from tidefs.metaserver.storage.write_watch import WorkingCopyLostError

from .restartable import CLUSTER, BootDisk


class Copy:
    """A synced working copy with many pages."""

    def __init__(self, directory):
        self.directory = directory
        self.disk = BootDisk(str(directory))
        self.stores = LmdbStores(self.disk, str(directory), CLUSTER)

    async def fill(self):
        self.store = await self.stores.open_empty()
        self.store.kv.update((b"%d" % number, bytes(100)) for number in range(500))
        self.store.commit()
        await self.store.sync()

    def change(self, store=None):
        store = store or self.store
        store.kv.put(b"key", os.urandom(8))
        store.commit()

    async def is_trusted(self):
        """Whether the next process would use it, if this one were killed now."""
        return await is_trusted(self.disk, CLUSTER)


@pytest.fixture
async def copy(tmp_path):
    made = Copy(tmp_path)
    await made.fill()
    yield made
    made.store.close()


def fail(*_):
    raise TideError(Code.DEVICE_ERROR, "syncing")


async def test_it_is_trusted_only_while_a_sync_has_confirmed_the_last_commit(copy, monkeypatch):
    copy.store.commit()
    assert await copy.is_trusted(), "that commit had nothing to write"
    marked, commit = [], LmdbKeyValue.commit
    monkeypatch.setattr(
        LmdbKeyValue,
        "commit",
        lambda kv: (marked.append(copy.disk.exists(MARKER_PATH)), commit(kv)),
    )
    copy.change()
    assert marked == [False]
    assert not await copy.is_trusted()
    await copy.store.sync()
    assert await copy.is_trusted()


async def test_a_sync_does_not_confirm_a_commit_that_is_made_meanwhile(copy, monkeypatch):
    copy.change()
    with monkeypatch.context() as patch:
        patch.setattr(LmdbKeyValue, "sync", lambda _: trio.from_thread.run_sync(copy.change))
        await copy.store.sync()
    assert not await copy.is_trusted()


async def test_no_commit_is_made_while_the_marker_cannot_be_renamed(copy, monkeypatch):
    monkeypatch.setattr(copy.disk, "rename", fail)
    with pytest.raises(TideError):
        copy.change()
    with copy.store.pairs([b"key"]) as pairs:
        assert list(pairs) == [(b"key", None)]


async def test_a_replaced_store_does_not_vouch_for_its_successor(copy):
    await copy.store.copy_to("state")
    new = await copy.stores.open_copy("state")
    copy.change()
    await copy.store.sync()
    assert not await copy.is_trusted()
    await new.sync()
    copy.change()
    assert await copy.is_trusted()
    new.close()


async def test_the_marker_of_an_earlier_release_is_not_trusted(copy):
    (copy.directory / MARKER_PATH).write_bytes(pack([1, CLUSTER, page_cache_id(copy.disk)]))
    assert not await copy.is_trusted()


@pytest.mark.parametrize("reporter", [(RealFile, "check_write_back"), (LmdbKeyValue, "sync")])
@pytest.mark.parametrize("work", ["sync", "checkpoint", "compaction"])
async def test_a_write_error_is_final(copy, monkeypatch, reporter, work):
    copy.change()
    works = {
        "sync": copy.store.sync,
        "checkpoint": lambda: copy.store.copy_to("state"),
        "compaction": lambda: copy.stores.compact(copy.store),
    }
    with monkeypatch.context() as patch:
        patch.setattr(*reporter, fail)
        with pytest.raises(WorkingCopyLostError):
            await works[work]()
    with pytest.raises(WorkingCopyLostError):
        await copy.store.sync()
    assert not copy.stores.watch.is_intact()
    assert not await copy.is_trusted()
    assert copy.disk.names("") == ["working"]


async def test_a_compaction_does_not_hide_an_error_of_the_former_file(copy, monkeypatch):
    copy_to = store_lmdb._copy_to

    def then_fail(*arguments):
        copy_to(*arguments)
        trio.from_thread.run_sync(copy.change)
        monkeypatch.setattr(LmdbKeyValue, "sync", fail)

    monkeypatch.setattr(store_lmdb, "_copy_to", then_fail)
    with pytest.raises(WorkingCopyLostError):
        await copy.stores.compact(copy.store)
    assert not await copy.is_trusted()


async def test_a_new_copy_is_watched_from_its_first_write_on(copy, monkeypatch):
    await copy.store.copy_to("state")
    copy.store.close()
    watched, copyfile = [], shutil.copyfile

    def note(source, target):
        inodes = [os.fstat(file.fileno()).st_ino for file in copy.stores.watch._files]
        copyfile(source, target)
        watched.append(inodes == [os.stat(target).st_ino])

    monkeypatch.setattr(shutil, "copyfile", note)
    (await copy.stores.open_copy("state")).close()
    assert watched == [True]


async def read_all_pairs(store):
    with store.all_pairs() as pairs:
        list(pairs)


READS = {
    "get": lambda store: store.kv.get(b"7"),
    "scan": lambda store: list(store.kv.scan(b"7")),
    "put": lambda store: store.kv.put(b"7", b""),
    "delete": lambda store: store.kv.delete(b"7"),
    "backup": read_all_pairs,
    "digest": lambda store: store.digest(),
    "examine": lambda store: store.examine(lambda view: view.get(b"7")),
    "checkpoint": lambda store: store.copy_to("state"),
}


@pytest.mark.parametrize("read", READS)
async def test_a_page_that_lmdb_rejects_fails_the_copy(copy, read):
    file = copy.disk.open("working/database/data.mdb")
    file.write(2 * mmap.PAGESIZE, [bytes(file.size() - 2 * mmap.PAGESIZE)])  # all but the roots
    file.close()
    with pytest.raises(WorkingCopyLostError):
        await READS[read](copy.store)
    assert not copy.stores.watch.is_intact()
    copy.store.close()
    assert not await copy.is_trusted()
