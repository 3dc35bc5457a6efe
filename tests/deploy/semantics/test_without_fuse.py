"""`tidefs semantics` on real clients and servers, without the kernel."""

import json
import re

import pytest
from tidefs.deploy.fstest.semantics import run
from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.terminal.exits import Exit

pytestmark = pytest.mark.timeout(400)

LESSON = {
    "read-after-write": ["new", "old", "old"],
    "read-after-close": ["new", "new", "new"],
    "already-open": ["new", "old", "old"],
    "last-close": ["B's", "A's", "A's"],
    "two-halves": ["both", "both", "only A's"],
    "create-seen": ["there", "not yet", "there"],
}
NFS_TTL_US = 3_000_000


@pytest.mark.smoke
def test_the_lesson_has_the_outcomes_of_mounts(without_fuse, tmp_path):
    report = tmp_path / "lesson.html"
    document = json.loads(without_fuse("--json", "--report", report).stdout)
    for name, outcomes in LESSON.items():
        row = [one for one in document["results"] if one["test"] == name]
        for result, outcome in zip(row, outcomes, strict=True):
            has_expired = result["mode"] == "nfs" and result["steps"][-1]["ended_us"] > NFS_TTL_US
            assert result["observed"] == {outcome: 1} or has_expired, result
    assert re.search("without FUSE: .*fuse cannot be opened", document["notes"][-1])
    for text in (*document["notes"], ">Claim<", ">Recall x<", ">callback break<"):
        assert text in report.read_text()


def test_every_kind_of_step_has_one_outcome_either_way(either_way):
    texts = [
        "file x contains old\nA opens x to write\nA writes new to x\nA syncs x\nA crashes\n"
        "B opens, reads and closes x until new",
        "file x contains old\nA opens x\nB opens x\nA locks x\nB tries to lock x\nA crashes\n"
        "B locks x\nA opens x\nA tries to lock x\nB unlocks x\nA tries to lock x",
        "A creates x\nB replaces x with 2 blocks of v2\nB renames x to y\nA gets the size of y\n"
        "A opens, reads and closes y with O_DIRECT\nA deletes y\nB looks up y",
        "file x is empty\nA opens x to append\nA appends 2 records to x\nA closes x\n"
        "B opens x to append\nB appends 3 records to x\nB closes x\nB counts the records in x",
    ]
    results = either_way.results("--modes=sequential,session", texts=texts)
    assert [one["became_fresh"] for one in results[:2]] == [True, True]
    assert [name for one in results[2::2] for name in one["observed"]] == [
        "refused, refused, got it",
        "2 blocks, v2, absent",
        "5 records",
    ]
    assert [one["observed"] for one in results[2::2]] == [one["observed"] for one in results[3::2]]


def test_a_blocked_lock_ends_with_its_run(without_fuse, monkeypatch):
    monkeypatch.setattr(run, "BLOCKED_S", 3)
    start = "file x contains old\nA opens x\nB opens x\nB locks x\n"
    texts = [start + "A locks x", start + "A tries to lock x"]
    assert without_fuse.outcomes("--modes=unix", texts=texts) == ["blocked", "refused"]


def test_a_given_cluster_is_tested_and_left_clean(without_fuse, make_cluster, tidefs_command):
    cluster = make_cluster()
    offline = [name for name, test in CATALOGUE.items() if test.uses("disconnect")]
    only = ",".join(["mapped", "locked-update", "publish-by-rename", *offline])
    options = "--modes=coda", "--rounds=1", "--disk-cache", f"--only={only}"
    results = {one["test"]: one for one in without_fuse.results(cluster.directory, *options)}
    assert results.pop("mapped")["skipped"] == "unsupported: a mapping needs FUSE"
    assert all(one["observed"] and not one["forbidden"] for one in results.values())
    assert len(results) == len(offline) + 2
    assert not tidefs_command("ls", "--cluster", cluster.directory, "tidefs:///").stdout


def test_a_mapping_is_refused_with_cause_and_remedy(without_fuse):
    texts = ["file x contains old\nA opens x to write\nA maps x"]
    said = without_fuse(texts=texts, exit_code=Exit.MISSING_PREREQUISITE).stderr
    assert re.search("a mapping needs FUSE, but .*fuse cannot be opened.*modprobe fuse", said)
