"""The table of tests by modes."""

from tidefs.deploy.fstest.semantics.catalogue import CATALOGUE
from tidefs.deploy.fstest.semantics.guarantees import MODES
from tidefs.deploy.fstest.semantics.model import LitmusResult, LitmusRun
from tidefs.deploy.fstest.semantics.tables import overview
from tidefs.tests.client.litmus.results import ALL


def test_the_signs():
    assert list(overview(ALL))[:5] == [
        "TEST            uncached nfs",
        "already-open    ok       NO",
        "store-buffering ok       ~",
        "leader-dies     -        -",
        "",
    ]


def test_all_tests_in_all_modes_fit_one_screen():
    results = [
        LitmusResult(test, mode, mode, [LitmusRun(min(test.guarantees[mode].allowed), {}, [])])
        for test in CATALOGUE.values()
        for mode in MODES
        if mode in test.guarantees
    ]
    lines = list(overview(results))
    assert len(lines) < 24
    assert max(map(len, lines)) <= 80
    halves = (half.split() for line in lines[: lines.index("")] for half in line.split("|") if half)
    rows = {name: signs for name, *signs in halves}
    assert rows.keys() == {"TEST", *CATALOGUE}
    assert len(set(rows["TEST"])) == len(MODES), "the abbreviations differ"
    assert rows["already-open"] == ["ok", "ok", "ok", "~", "~"]
    assert rows["slow-link"] == ["-", "-", "-", "-", "~"]
