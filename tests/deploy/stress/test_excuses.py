"""Each excuse is documented, and each bug has its test. Doubtful files are still compared."""

from importlib import import_module
from pathlib import Path

import pytest
import tidefs
from tidefs.deploy.stress import agreement_process, doubts
from tidefs.deploy.stress.checkers import excused
from tidefs.deploy.stress.checkers.excuses import Excuse, Scope, Usage
from tidefs.deploy.stress.model import Mount, Setting, Verdict
from tidefs.tests.deploy.stress.outcomes import PLAN
from tidefs.tests.docs.test_pages import anchors_of

EXCUSES = {one.name: one for one in vars(excused).values() if isinstance(one, Excuse)}


@pytest.mark.parametrize("name", EXCUSES)
def test_an_excuse_cites_the_manual_and_is_listed_in_it(name):
    page, anchor = EXCUSES[name].source.split("#")
    assert anchor in anchors_of(f"docs/{page}")
    text = (Path(tidefs.__file__).parent / "docs/reference/stress-results.md").read_text()
    allowed, bugs = text.split("### Known bugs")
    assert f"| `{name}` |" in (bugs if EXCUSES[name].bug_test else allowed)


@pytest.mark.parametrize("name", [name for name, one in EXCUSES.items() if one.bug_test])
def test_a_bug_has_a_strict_xfail_test(name):
    file, function = EXCUSES[name].bug_test.split(".py::")
    test = getattr(import_module(f"tidefs.{file.replace('/', '.')}"), function)
    (mark,) = (mark for mark in test.pytestmark if mark.name == "xfail")
    assert mark.kwargs["strict"]
    assert mark.kwargs["raises"]


@pytest.mark.parametrize(
    ("doubtful", "contents", "verdict", "uses"),
    [
        ("file", "same", Verdict.PASSED, 0),
        ("file", "SAME", Verdict.PASSED, 1),
        ("file", "longer", Verdict.VIOLATED, 0),
        ("other", "SAME", Verdict.VIOLATED, 0),
    ],
)
def test_mounts_may_differ_only_in_the_data_of_a_doubtful_file(
    tmp_path, doubtful, contents, verdict, uses
):
    mounts = [Mount(name, str(tmp_path / name), "strict") for name in ("m1", "m2")]
    setting = Setting(PLAN, 1, mounts, None, "round", "", str(tmp_path), "")
    for mount, text in zip(mounts, ("same", contents), strict=True):
        Path(mount.point, "round").mkdir(parents=True)
        Path(mount.point, "round/file").write_text(text)
    usage = Usage(excused.CACHED_LOSS, 1, Scope(f"round/{doubtful}", "m1", 0, 1))
    doubts.add(setting, usage)
    check = agreement_process.check(setting)
    assert (check.verdict, check.excuses) == (verdict, (usage,) * uses)
    assert check.paths == ("round/file",) * (verdict is Verdict.VIOLATED)
