"""Each excuse is documented, and each bug has its test. Mounts must agree without excuse."""

from importlib import import_module
from pathlib import Path

import pytest
import tidefs
from tidefs.deploy.fstest.stress import agreement_process
from tidefs.deploy.fstest.stress.checkers import excused
from tidefs.deploy.fstest.stress.checkers.excuses import Excuse
from tidefs.deploy.fstest.stress.model import Setting, StressMount, Verdict
from tidefs.tests.deploy.stress.outcomes import PLAN
from tidefs.tests.docs.pages import anchors_of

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
    ("contents", "verdict"), [("same", Verdict.PASSED), ("SAME", Verdict.VIOLATED)]
)
def test_mounts_may_not_differ_in_their_data(tmp_path, contents, verdict):
    mounts = [StressMount(name, str(tmp_path / name), "strict") for name in ("m1", "m2")]
    setting = Setting(PLAN, 1, mounts, None, "round", "", str(tmp_path), "")
    for mount, text in zip(mounts, ("same", contents), strict=True):
        Path(mount.point, "round").mkdir(parents=True)
        Path(mount.point, "round/file").write_text(text)
    check = agreement_process.check(setting)
    assert (check.verdict, check.excuses) == (verdict, ())
    assert check.paths == ("round/file",) * (verdict is Verdict.VIOLATED)
