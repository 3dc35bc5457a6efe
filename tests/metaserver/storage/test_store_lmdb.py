"""Replacing the LMDB working copy, with any version of lmdb and on a full disk."""

import os
import shutil

import pytest
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ports.disk_real import RealDisk
from tidefs.metaserver.storage.store_lmdb import LmdbStores


@pytest.fixture
def stores(tmp_path):
    return LmdbStores(RealDisk(str(tmp_path)), str(tmp_path), "cluster")


async def test_each_new_working_copy_has_its_own_path_and_earlier_ones_stay_usable(
    stores, tmp_path
):
    first = await stores.open_empty()
    first.kv.put(b"key", b"value")
    first.commit()
    await first.copy_to("copy")
    opened = [first]
    for number in range(3):
        opened.append(await stores.open_copy("copy"))
        opened[-1].kv.put(b"number", b"%d" % number)
        opened[-1].commit()
    assert len({store.kv._env.path() for store in opened}) == len(opened)
    assert [store.kv.get(b"number") for store in opened] == [None, b"0", b"1", b"2"]
    assert {store.kv.get(b"key") for store in opened} == {b"value"}
    for store in opened:
        await store.sync()
        store.close()
    last = await stores.open_trusted()
    assert last is not None
    assert last.kv.get(b"number") == b"2"
    last.close()
    assert sorted(os.listdir(tmp_path)) == ["copy", "working"]


async def test_the_old_working_copy_frees_space_and_a_partial_copy_is_removed(
    stores, tmp_path, monkeypatch
):
    store = await stores.open_empty()
    await store.copy_to("copy")
    store.close()

    def full(source, target):
        assert not (tmp_path / "working").exists()
        with open(target, "wb") as file:
            file.write(b"a part")
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(shutil, "copyfile", full)
        with pytest.raises(TideError) as caught:
            await stores.open_copy("copy")
    assert caught.value.code is Code.NO_SPACE
    assert os.listdir(tmp_path) == ["copy"]
    (await stores.open_copy("copy")).close()


async def test_the_size_of_a_copy_is_known_before_it_is_made(stores, tmp_path):
    store = await stores.open_empty()
    for number in range(2_000):
        store.kv.put(b"%d" % number, bytes(number))
    store.commit()
    for number in range(0, 2_000, 2):
        store.kv.delete(b"%d" % number)
    store.commit()
    expected = store.copy_bytes()
    await store.copy_to("copy")
    assert (tmp_path / "copy").stat().st_size == expected
    store.close()
