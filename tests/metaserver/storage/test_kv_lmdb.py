"""The LMDB store equals the one in memory, and loses nothing when it cannot commit."""

import errno
import os
import subprocess
import sys
from types import SimpleNamespace

import lmdb
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from tidefs.fs.errors import Code, TideError
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.storage import kv_lmdb
from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue
from tidefs.tests.depth import deep

KEYS = st.binary(min_size=1, max_size=3)
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("put"), KEYS, st.binary(max_size=5)),
        st.tuples(st.just("delete"), KEYS, st.none()),
        st.tuples(st.just("scan"), st.binary(max_size=2), st.binary(max_size=3)),
        st.tuples(st.just("commit"), st.none(), st.none()),
    ),
    max_size=60,
)


@settings(max_examples=deep(20), deadline=None)
@given(steps=STEPS)
def test_lmdb_behaves_like_the_memory_store(tmp_path_factory, steps):
    kv = LmdbKeyValue(str(tmp_path_factory.mktemp("kv")))
    twin = MemoryKeyValue()
    try:
        for step, key, value in steps:
            if step == "put":
                kv.put(key, value)
                twin.put(key, value)
            elif step == "delete":
                assert kv.delete(key) == twin.delete(key)
            elif step == "scan":
                assert list(kv.scan(key, value)) == list(twin.scan(key, value))
            else:
                kv.commit()
        assert list(kv.scan(b"")) == list(twin.scan(b""))
        for key, value in twin.scan(b""):
            assert kv.get(key) == value
    finally:
        kv.close()


def test_committed_data_survives_reopening(tmp_path):
    kv = LmdbKeyValue(str(tmp_path))
    kv.put(b"kept", b"1")
    kv.commit()
    kv.put(b"not committed", b"2")
    kv.close()
    again = LmdbKeyValue(str(tmp_path))
    assert list(again.scan(b"")) == [(b"kept", b"1")]
    again.close()


def test_an_abandoned_scan_blocks_nothing(tmp_path):
    kv = LmdbKeyValue(str(tmp_path))
    for number in range(10):
        kv.put(b"k%d" % number, b"")
    scan = kv.scan(b"k")
    next(scan)
    assert [key for key, _ in kv.scan(b"k", b"k8")] == [b"k9"]
    kv.put(b"k5", b"new")
    kv.commit()
    scan.close()
    kv.put(b"k6", b"new")
    kv.commit()
    kv.close()


def test_a_commit_that_fails_loses_nothing(tmp_path, monkeypatch):
    monkeypatch.setattr(kv_lmdb, "MAP_BYTES", (128 * 1024,))
    kv = LmdbKeyValue(str(tmp_path))
    kv.put(b"a", b"first")
    kv.commit()
    real = kv._transaction

    class Failing:
        def __getattr__(self, name):
            return getattr(real, name)

        def commit(self):
            raise lmdb.DiskError("mdb_txn_commit: No space left on device")

    kv.put(b"b", b"second")
    kv.delete(b"a")
    kv._transaction = Failing()
    with pytest.raises(TideError) as caught:
        kv.commit()
    assert caught.value.code is Code.NO_SPACE
    assert str(tmp_path) in caught.value.detail
    assert list(kv.scan(b"")) == [(b"b", b"second")]
    kv.put(b"c", b"third")
    kv.commit()
    kv.close()
    again = LmdbKeyValue(str(tmp_path))
    assert list(again.scan(b"")) == [(b"b", b"second"), (b"c", b"third")]
    again.close()


@pytest.mark.parametrize("key", [b"a", b"b", b"c"])
def test_a_failed_deletion_is_retried_in_a_new_transaction(tmp_path, key):
    kv = LmdbKeyValue(str(tmp_path))
    kv.put(b"a", b"first")
    kv.commit()
    kv.put(b"b", b"second")
    real = kv._transaction

    class Failing:
        def __getattr__(self, name):
            return getattr(real, name)

        def delete(self, key):
            raise lmdb.TxnFullError("mdb_del: Transaction has too many dirty pages")

    kv._transaction = Failing()
    assert kv.delete(key) == (key != b"c")
    kv.commit()
    kv.close()
    again = LmdbKeyValue(str(tmp_path))
    left = {b"a": b"first", b"b": b"second"}
    left.pop(key, None)
    assert dict(again.scan(b"")) == left
    again.close()


def test_a_file_that_is_not_a_database_is_refused(tmp_path):
    (tmp_path / "data.mdb").write_bytes(b"something else" * 1000)
    with pytest.raises(TideError, match="working copy") as caught:
        LmdbKeyValue(str(tmp_path))
    assert caught.value.code is Code.CORRUPT


@pytest.mark.parametrize("patched", [True, False])
def test_a_copy_is_consistent_during_writes(tmp_path, monkeypatch, patched):
    """Tested with and without py-lmdb's patch to LMDB."""
    if patched and not kv_lmdb.COPIES_TRANSACTIONS:
        pytest.skip("this build has no patch")
    monkeypatch.setattr(kv_lmdb, "COPIES_TRANSACTIONS", patched)
    (tmp_path / "kv").mkdir()
    (tmp_path / "copy").mkdir()
    kv = LmdbKeyValue(str(tmp_path / "kv"))
    for number in range(1000):
        kv.put(b"%04d" % number, b"old")
    kv.commit()
    copy_of_then = kv.begin_copy()
    kv.put(b"0002", b"committed later")
    kv.commit()
    kv.put(b"0000", b"uncommitted")
    with (tmp_path / "copy" / "data.mdb").open("wb") as file:
        copy_of_then.write_to(file.fileno())
    kv.put(b"0001", b"later")
    copy = LmdbKeyValue(str(tmp_path / "copy"))
    assert {value for _, value in copy.scan(b"")} == {b"old"}
    assert kv.get(b"0000") == b"uncommitted"
    copy.close()
    kv.commit()
    kv.close()
    again = LmdbKeyValue(str(tmp_path / "kv"))
    found = [again.get(key) for key in (b"0000", b"0001", b"0002", b"0003")]
    assert found == [b"uncommitted", b"later", b"committed later", b"old"]
    again.close()


def test_a_copy_to_a_full_disk_raises_no_space(tmp_path):
    kv = LmdbKeyValue(str(tmp_path))
    with open("/dev/full", "wb") as file, pytest.raises(TideError) as caught:
        kv.begin_copy().write_to(file.fileno())
    assert caught.value.code is Code.NO_SPACE
    kv.close()


def test_the_map_size_adapts_to_the_available_address_space(tmp_path, monkeypatch):
    real, there_is = lmdb.open, 1 << 36

    def scarce(directory, *, map_size, **options):
        if map_size > there_is:
            raise lmdb.MemoryError(f"{directory}: Cannot allocate memory")
        return real(directory, map_size=map_size, **options)

    monkeypatch.setattr(lmdb, "open", scarce)
    kv = LmdbKeyValue(str(tmp_path))
    assert kv._env.info()["map_size"] == 1 << 34
    kv.close()
    there_is = 1 << 20
    with pytest.raises(TideError, match="ulimit -v") as caught:
        LmdbKeyValue(str(tmp_path))
    assert caught.value.code is Code.NOT_SUPPORTED


def test_the_file_format_does_not_depend_on_the_environment(tmp_path):
    code = (
        "import sys; from tidefs.metaserver.storage.kv_lmdb import LmdbKeyValue;"
        " LmdbKeyValue(sys.argv[1])"
    )
    environment = {**os.environ, "LMDB_DEFAULT_LIB_VERSION": "1"}
    subprocess.run([sys.executable, "-c", code, tmp_path], env=environment, check=True)
    magic_and_version = (tmp_path / "data.mdb").read_bytes()[16:24]
    assert magic_and_version == (0xBEEFC0DE).to_bytes(4, "little") + (1).to_bytes(4, "little")


def test_a_full_map_is_a_lack_of_space(tmp_path, monkeypatch):
    monkeypatch.setattr(kv_lmdb, "MAP_BYTES", (128 * 1024,))
    kv = LmdbKeyValue(str(tmp_path))
    with pytest.raises(TideError, match="MDB_MAP_FULL") as caught:
        kv.put(b"a", bytes(256 * 1024))
    kv.close()
    assert caught.value.code is Code.NO_SPACE


@pytest.mark.parametrize(
    ("number", "free_blocks", "code"),
    [
        (errno.EDQUOT, 10**6, Code.NO_SPACE),
        (errno.EIO, 0, Code.NO_SPACE),
        (errno.EIO, 10**6, Code.DEVICE_ERROR),
        (errno.EBADF, 0, Code.DEVICE_ERROR),
    ],
)
def test_a_lack_of_space_is_recognised_by_errno(monkeypatch, number, free_blocks, code):
    space = SimpleNamespace(f_bavail=free_blocks, f_frsize=4096)
    monkeypatch.setattr(os, "statvfs", lambda path: space)
    error = lmdb.Error(f"mdb_txn_commit: {os.strerror(number)}")
    assert kv_lmdb._failure("data", error).code is code


def test_a_full_disk_at_opening_is_not_damage(tmp_path, monkeypatch):
    def full(directory, **options):
        raise lmdb.DiskError(f"{directory}: {os.strerror(errno.ENOSPC)}")

    monkeypatch.setattr(lmdb, "open", full)
    with pytest.raises(TideError) as caught:
        LmdbKeyValue(str(tmp_path))
    assert caught.value.code is Code.NO_SPACE
