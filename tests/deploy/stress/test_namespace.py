"""The workload ``namespace`` predicts a local disk, and accepts only a prefix after a crash."""

import errno
import json
import os

import pytest
from tidefs.deploy.fstest.stress.model import ViolationError
from tidefs.deploy.fstest.stress.worker import STATS, InterruptedByFaultError
from tidefs.deploy.fstest.stress.workloads.namespace import (
    CONSERVED,
    ONE_WINNER,
    PREDICTED,
    PREFIX,
    PrivateTree,
    Races,
)
from tidefs.deploy.fstest.stress.workloads.tree_model import TreeCall
from tidefs.tests.deploy.stress.local_round import local_round


@pytest.mark.full
@pytest.mark.parametrize("seed", range(3))
def test_the_model_predicts_a_local_disk(tmp_path, seed):
    with local_round("namespace", tmp_path, seed=seed) as round_:
        round_.run(500)
        round_.fault(restarts=("m1",))
        round_.run(100)
        counts = round_.check()
    assert counts[PREDICTED] > 1000
    assert counts[PREFIX] == 1


@pytest.mark.parametrize("call", ["rename", "chmod", "utime", "unlink", "link"])
def test_a_call_without_effect_is_detected(tmp_path, monkeypatch, call):
    with local_round("namespace", tmp_path, mounts=1) as round_, monkeypatch.context() as patch:
        patch.setattr(os, call, lambda *arguments, **named: None)
        with pytest.raises(ViolationError) as caught:
            round_.run(2000)
    assert caught.value.guarantee == PREDICTED


@pytest.mark.parametrize(
    ("guarantees", "lost", "is_allowed"),
    [
        ("strict", "", True),
        ("strict", "c", True),
        ("strict", "bc", True),
        ("strict", "b", False),
        ("strict", "abc", False),
        ("nfs", "", True),
        ("nfs", "c", False),
    ],
)
def test_a_killed_client_loses_only_a_suffix_after_fsync(tmp_path, guarantees, lost, is_allowed):
    with local_round("namespace", tmp_path, guarantees, mounts=1) as round_:
        [worker] = round_.workers
        tree = PrivateTree(worker, round_.workload.setting.plan)
        tree.call(TreeCall("mkdir", ("a",)))
        tree.sync()
        tree.call(TreeCall("mkdir", ("b",)))
        tree.call(TreeCall("mkdir", ("c",)))
        round_.fault(restarts=("m1",))
        with pytest.raises(InterruptedByFaultError) as caught:
            tree.look()
        tree.interrupted(caught.value)
        worker.wait_until_mounted()
        for name in lost:
            (round_.top / tree.name / name).rmdir()
        if is_allowed:
            tree.recover()
            assert tree.state.listing(()) == sorted({*"abc"} - {*lost})
        else:
            with pytest.raises(ViolationError, match="is missing instead of a directory"):
                tree.recover()


def test_the_cache_of_a_restarted_coda_mount_does_not_decide_what_was_lost(tmp_path):
    def report(state):
        stats = {"connection": {"state": state, "state_ms": 60_000}}
        os.setxattr(tmp_path, STATS, json.dumps(stats).encode())

    with local_round("namespace", tmp_path, "coda", mounts=1, mode="coda") as round_:
        [worker] = round_.workers
        tree = PrivateTree(worker, round_.workload.setting.plan)
        tree.call(TreeCall("mkdir", ("a",)))
        round_.fault(restarts=("m1",))
        with pytest.raises(InterruptedByFaultError) as caught:
            tree.look()
        tree.interrupted(caught.value)
        worker.wait_until_mounted()
        (round_.top / tree.name / "a").rmdir()
        report("reintegrating")
        assert not tree.recover()
        (round_.top / tree.name / "a").mkdir(tree.state.entry(("a",)).mode)
        report("connected")
        assert tree.recover()
        assert tree.state.listing(()) == ["a"]


def test_a_second_winner_is_detected(tmp_path):
    with local_round("namespace", tmp_path) as round_:
        races, (one, two) = Races(round_.workers), round_.workers
        races.claim(one, "claim")
        races.claim(two, "claim")
        assert races.check()[0].count == 1
        (round_.top / "shared/claim").rename(round_.top / "elsewhere")
        with pytest.raises(ViolationError, match="lists claim 0 times"):
            races.check()
        with pytest.raises(ViolationError, match="both m1 and m2") as caught:
            races.claim(two, "claim")
    assert caught.value.guarantee == ONE_WINNER


def test_a_duplicated_token_is_detected(tmp_path):
    with local_round("namespace", tmp_path) as round_:
        (round_.top / "shared/token-1.2").touch()
        with pytest.raises(ViolationError, match="token-1 has 2 names") as caught:
            round_.check()
    assert caught.value.guarantee == CONSERVED


def test_a_failed_rename_is_no_checked_result(tmp_path, monkeypatch):
    def rename(old, new):
        raise OSError(error, "")

    with local_round("namespace", tmp_path) as round_:
        races, error = Races(round_.workers), errno.ENOENT
        races.move_token(round_.workers[0])
        monkeypatch.setattr(os, "rename", rename)
        races.move_token(round_.workers[0])
        assert races.check()[1].count == 1
        error = errno.ESTALE
        with pytest.raises(ViolationError, match="Stale"):
            races.move_token(round_.workers[0])
