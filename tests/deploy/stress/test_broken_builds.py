"""A stress test finds deliberate bugs in a copy of the product, and shows the operations."""

import re
from typing import NamedTuple

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.internal_errors import COPY_VARIABLE
from tidefs.tests.capabilities import require
from tidefs.tests.deploy.builds import copy_product
from tidefs.tests.deploy.stress.browser import check_in_browser
from tidefs.tests.deploy.stress.runs import stress, violations
from tidefs.tests.tidy.packages import ROOT


class Bug(NamedTuple):
    """The text ``right`` in ``file`` becomes ``wrong``. ``guarantee``: a pattern for the violated
    one."""

    file: str
    right: str
    wrong: str
    workload: str
    fault: str
    guarantee: str


BUGS = {
    "a chunkserver acknowledges before its sync": Bug(
        "chunkserver/storage/journal.py",
        "if self.synced >= sequence:\n            done(None)",
        "if True:\n            done(None)",
        "durability",
        "power-loss",
        "synced data survives",
    ),
    "a client acknowledges before its sync": Bug(
        "client/vfs/files.py",
        "syncing = self._io.sync(opened, data_only=data_only)",
        "syncing = None",
        "durability",
        "kill-client",
        "synced data survives",
    ),
    "a recall is skipped": Bug(
        "metaserver/sessions/arbiter.py",
        "self._leases.conflicts(session, written) or ",
        "",
        "registers",
        "none",
        "the latest write|are up to date",
    ),
    "a checksum is not verified": Bug(
        "chunkserver/storage/chunk.py",
        "if expected and block_sum(part) != expected:",
        "if False:",
        "durability",
        "bitflip",
        "only data that was written",
    ),
    "a replaced file is left out of the trash": Bug(
        "metaserver/state/operations/rename.py",
        "tables.trash.record_removal(",
        "False and tables.trash.record_removal(",
        "mixed",
        "none",
        "trash",
    ),
    "an offline write ignores its base version": Bug(
        "client/coda/planner/working_copy.py",
        "if now is not None and was_only_invalidated(base.attributes, now):",
        "if now is not None and now.kind is Kind.FILE:",
        "mixed",
        "none",
        "version",
    ),
}


REFERENCE_BUGS = {
    "a reference is dropped": Bug(
        "metaserver/state/tables/aliases.py",
        'self._kv.put(reference_key(handle, alias), b"")',
        "pass",
        "clones",
        "none",
        "Input/output error|it does not count that",
    ),
    "a reference survives its alias": Bug(
        "metaserver/state/tables/aliases.py",
        "self._kv.delete(reference_key(handle, alias))",
        "pass",
        "clones",
        "none",
        "it counts the alias",
    ),
}
"""These may violate several guarantees at once, so the pattern is for the detail."""


def stress_with(bug, directory, *options):
    broken = copy_product(directory / "build" / "tidefs") / bug.file
    broken.write_text(broken.read_text().replace(bug.right, bug.wrong))
    chosen = "--workload", bug.workload, "--fault", bug.fault
    return stress(directory, *chosen, *options, build=directory / "build")


@pytest.mark.parametrize("bug", (BUGS | REFERENCE_BUGS).values(), ids=BUGS | REFERENCE_BUGS)
def test_the_text_to_break_exists_once(bug):
    assert (ROOT / bug.file).read_text().count(bug.right) == 1


@pytest.mark.full
@pytest.mark.mount
@pytest.mark.parametrize("bug", BUGS.values(), ids=BUGS)
def test_the_bug_is_found(bug, tmp_path):
    if bug.fault == "power-loss":
        require("loop")
    report = tmp_path / "report.html"
    code, result = stress_with(bug, tmp_path, "--duration", "5m", "--report", report)
    assert code == Exit.FAILURE
    (violation,) = violations(result)
    assert re.search(bug.guarantee, violation["guarantee"])
    assert 1 <= len(violation["steps"]) <= 12
    for view in check_in_browser(report):
        assert all(step["operation"] in view["text"] for step in violation["steps"])


@pytest.mark.full
@pytest.mark.mount
@pytest.mark.parametrize("bug", REFERENCE_BUGS.values(), ids=REFERENCE_BUGS)
def test_a_wrong_reference_is_found(bug, tmp_path, monkeypatch):
    monkeypatch.delenv(COPY_VARIABLE)  # a broken build may or may not reach an assertion first
    code, result = stress_with(bug, tmp_path, "--duration", "20s", "--mounts", "2")
    assert code == Exit.FAILURE
    assert re.search(bug.guarantee, "\n".join(one["detail"] for one in violations(result)))
