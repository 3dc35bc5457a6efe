"""The workload ``data`` accepts a local disk, and rejects what no fault explains."""

import errno
import os
from contextlib import nullcontext

import pytest
from tidefs.deploy.fstest.stress.model import ViolationError
from tidefs.deploy.fstest.stress.workloads import data_access, file_calls
from tidefs.deploy.fstest.stress.workloads.data_access import READS, FileAccess, FileModel
from tidefs.deploy.fstest.stress.workloads.versions import contradiction
from tidefs.tests.deploy.stress.local_round import local_round


@pytest.mark.parametrize(
    ("versions", "found", "wrong"),
    [
        ([b"abcd"], b"abcd", ""),
        ([b"abcd"], b"abc", "3 bytes instead of 4"),
        ([b"abcd"], b"ab\0d", "0064 at offset 2 instead of 6364"),
        ([b"ab", b"ABCD"], b"aBC", ""),
        ([b"ab", b"ABCD"], b"aB\0", "00 at offset 2 instead of 43 or an unsynced earlier value"),
        ([b"ab", b"ab\0\0", b"abCD"], b"abC\0", ""),
        ([b"ab", b"ABCD"], b"a", "1 bytes instead of 2 to 4"),
        ([b"ab", b"ABCD"], b"a\0", "00 at offset 1 instead of 42 or an unsynced earlier value"),
    ],
)
def test_each_byte_and_the_size_come_from_some_version(versions, found, wrong):
    assert contradiction(versions, found, 0, 10) == wrong


@pytest.mark.parametrize("guarantees", ["strict", "nfs", "afs"])
def test_a_local_disk_passes(tmp_path, guarantees):
    with local_round("data", tmp_path, guarantees) as round_:
        round_.run(200)
        round_.fault(restarts=("m1",))
        round_.run(100)
        assert round_.check()[READS] > 100
        assert round_.excuses() == set()


@pytest.mark.parametrize(
    ("module", "call"), [(file_calls, "write_mapped"), (data_access, "fallocate"), (os, "truncate")]
)
def test_a_call_without_effect_is_detected(tmp_path, monkeypatch, module, call):
    with local_round("data", tmp_path) as round_:
        monkeypatch.setattr(module, call, lambda *arguments: None)
        with pytest.raises(ViolationError, match=r"instead of|not") as caught:
            round_.run(2000)
    assert caught.value.guarantee == READS


def test_an_unsupported_call_is_skipped(tmp_path, monkeypatch):
    def unsupported(*arguments):
        raise OSError(errno.EOPNOTSUPP, "")

    monkeypatch.setattr(data_access, "fallocate", unsupported)
    with local_round("data", tmp_path) as round_:
        round_.run(200)
        round_.check()


@pytest.mark.parametrize(
    ("fault", "syncs", "is_excused"),
    [
        ({"restarts": ("m1",)}, False, True),
        ({"isolates": ("m1",)}, False, True),
        ({"loses_power": True}, False, True),
        ({"restarts": ("m3",)}, False, False),
        ({}, False, False),
        ({"restarts": ("m1",), "loses_power": True}, True, False),
    ],
)
def test_a_fault_excuses_only_unsynced_writes_of_its_mount(tmp_path, fault, syncs, is_excused):
    with local_round("data", tmp_path) as round_:
        file, setting = FileModel("file-1", "m1"), round_.workload.setting
        writer, reader = (FileAccess(one, file, setting) for one in round_.workers)
        writer.append()
        if syncs:
            writer.sync()
        writer.close()
        round_.fault(**fault)
        os.truncate(round_.top / file.name, 0)
        try:
            reader.verify()
        except ViolationError:
            assert not is_excused
        else:
            assert is_excused
            assert round_.excuses() == {"lost-change"}
        reader.close()


@pytest.mark.parametrize(
    ("results", "is_open", "excuse"),
    [
        ([None], True, "old-size-in-kernel"),
        ([None], False, None),
        ([None, None], True, None),
        ([b""], True, None),
    ],
)
def test_a_mapping_must_follow_another_mount(tmp_path, monkeypatch, results, is_open, excuse):
    read_mapped, results = file_calls.read_mapped, [*results]

    def stale(*arguments):
        if not results:
            return read_mapped(*arguments)
        if (found := results.pop()) is None:
            raise OSError(errno.EIO, "no page")
        return found

    monkeypatch.setattr(file_calls, "read_mapped", stale)
    with local_round("data", tmp_path, mode="strict") as round_:
        file, setting = FileModel("file-1", "m1"), round_.workload.setting
        writer, reader = (FileAccess(one, file, setting) for one in round_.workers)
        if is_open:
            reader.verify()
        writer.append()
        writer.close()
        with nullcontext() if excuse else pytest.raises(ViolationError):
            reader.read_mapped()
        reader.close()
        assert round_.excuses() == {excuse} - {None}


@pytest.mark.parametrize("reappears", [False, True])
def test_lost_data_that_reappears_in_a_hole_is_a_violation(tmp_path, monkeypatch, reappears):
    with local_round("data", tmp_path) as round_:
        file, path = FileModel("file-1", "m1"), round_.top / "file-1"
        access = FileAccess(round_.workers[0], file, round_.workload.setting)
        access.append()
        round_.fault(isolates=("m1",))
        os.truncate(path, 0)
        if reappears:
            monkeypatch.setattr(file_calls, "write_all", lambda *_: path.write_bytes(file.contents))
        with pytest.raises(ViolationError, match="in a hole") if reappears else nullcontext():
            access.check_gap()
        access.close()


def test_no_fault_brings_back_a_version_before_an_fsync():
    file = FileModel("file", "m1")
    file.change("m1", b"synced")
    file.note_sync("m1")
    file.change("m1", b"unsynced")
    file.in_doubt = True
    assert file.allowed() == [b"synced", b"unsynced"]


def test_a_page_that_cannot_be_loaded_gives_an_error_instead_of_sigbus(tmp_path):
    with file_calls.opened(tmp_path / "empty", os.O_CREAT | os.O_RDWR) as descriptor:
        with pytest.raises(OSError, match="Input/output"):
            file_calls.read_mapped(descriptor, 100, 0, str(tmp_path))
        with pytest.raises(OSError, match="Input/output"):
            file_calls.write_mapped(descriptor, b"data", 0, str(tmp_path))
