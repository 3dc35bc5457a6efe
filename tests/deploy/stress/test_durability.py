"""The workload ``durability`` detects lost and invented data."""

import errno

import pytest
from tidefs.deploy.fstest.stress.model import ViolationError, WorkloadStep
from tidefs.deploy.fstest.stress.workloads import durability
from tidefs.deploy.fstest.stress.workloads.durability import GENUINE, SURVIVES, SyncedFile
from tidefs.tests.deploy.stress.local_round import local_round


@pytest.mark.parametrize(
    ("synced", "is_atomic", "found", "violated"),
    [
        (2, False, b"NEW!", None),
        (2, False, b"old", SURVIVES),
        (2, False, b"\0\0\0\0", GENUINE),
        (2, False, None, SURVIVES),
        (2, False, b"NEX!", GENUINE),
        (1, False, b"oEd", None),
        (1, False, b"", SURVIVES),
        (1, True, b"old", None),
        (1, True, b"oEd", SURVIVES),
        (0, False, None, None),
        (0, False, b"x", GENUINE),
    ],
)
def test_a_file_has_its_synced_version_or_a_later_one(synced, is_atomic, found, violated):
    record = SyncedFile("file", "m1", 0, [b"", b"old", b"NEW!"], synced, is_atomic)
    record.steps.append(WorkloadStep("m2", "read file", 0))
    if violated is None:
        record.judge(found, synced)
        return
    with pytest.raises(ViolationError) as caught:
        record.judge(found, synced)
    assert caught.value.guarantee == violated


@pytest.mark.parametrize("mounts", [1, 2, 3])
def test_a_local_disk_passes(tmp_path, monkeypatch, mounts):
    monkeypatch.setattr(durability, "READ_AFTER_S", 0)
    with local_round("durability", tmp_path, mounts=mounts) as round_:
        round_.run(10)
        round_.fault(restarts=("m1",))
        round_.run(10)
        counts = round_.check()
    assert counts[SURVIVES] >= 20 * mounts - 1
    assert counts[GENUINE] >= 10 * mounts


@pytest.mark.parametrize("guarantees", ["strict", "afs"])
def test_no_fault_excuses_the_loss_of_a_synced_file(tmp_path, guarantees):
    with local_round("durability", tmp_path, guarantees) as round_:
        round_.run(5)
        round_.fault(restarts=("m1", "m2"), loses_power=True)
        (round_.top / "m1.1/file-1").unlink()
        with pytest.raises(ViolationError, match=r"was synced, .* returned no such file"):
            round_.check()


def test_a_writer_that_misses_a_synced_directory_reports_the_loss(tmp_path):
    with local_round("durability", tmp_path, mounts=1) as round_:
        round_.run(1)
        (round_.top / "m1.1").rename(round_.top / "elsewhere")
        with pytest.raises(ViolationError, match="a name is missing") as caught:
            round_.run(1)
    assert caught.value.guarantee == SURVIVES


def test_a_synced_file_that_cannot_be_read_is_lost(tmp_path, monkeypatch):
    def unreadable(*arguments):
        raise OSError(errno.EIO, "no replica")

    with local_round("durability", tmp_path) as round_:
        round_.run(1)
        round_.fault(loses_power=True)
        monkeypatch.setattr(durability, "read_all", unreadable)
        with pytest.raises(ViolationError, match="was synced, and read") as caught:
            round_.check()
    assert caught.value.guarantee == SURVIVES
