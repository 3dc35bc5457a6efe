"""The HTML page of a stress test, as markup and as Chromium renders it."""

import re

import pytest
from tidefs.deploy.fstest.stress.latencies import Histogram
from tidefs.deploy.fstest.stress.model import Check, Fault, Verdict, WorkloadStep
from tidefs.deploy.fstest.stress.report.markup import SHEET, colour_of
from tidefs.deploy.fstest.stress.report.page import page
from tidefs.tests.deploy.stress.browser import check_in_browser
from tidefs.tests.deploy.stress.outcomes import (
    CONTROLS,
    KINDS,
    MARKUP,
    START_S,
    empty,
    healthy,
    violated,
    with_text,
)


@pytest.fixture
def rendered(tmp_path):
    def render(outcome):
        report = tmp_path / "report.html"
        report.write_text(page(outcome), encoding="utf-8")
        assert report.stat().st_size < 1_000_000
        return check_in_browser(report)

    return render


def with_latencies(latencies_s):
    """A test of 10 s with one operation in each of the given seconds."""
    outcome = empty(workloads=["data"])
    outcome.ended_s = START_S + 10
    outcome.rounds.append((START_S + 1, START_S + 9))
    for second in range(10):
        histogram = Histogram()
        if second in latencies_s:
            histogram.observe(latencies_s[second], failed=False)
        outcome.series.add("data", START_S + second, histogram)
    return outcome


def test_latency_is_logarithmic_and_has_gaps_where_nothing_returned():
    text = page(with_latencies({1: 0.001, 2: 0.01, 4: 0.1, 6: 0.01, 7: 0.001}))
    assert '<path class="line longest" d="M300 200 500 100M1300 100 1500 200"/>' in text
    assert '<path class="dots longest" d="M900 0h.01"/>' in text
    assert re.findall(r'top:([\d.]+)%">(\d+ ms)', text) == [
        ("0.0", "100 ms"),
        ("50.0", "10 ms"),
        ("100.0", "1 ms"),
    ]


def test_time_outside_the_load_is_marked():
    idle = re.findall(r'class="idle" x="([\d.]+)" width="([\d.]+)"', page(with_latencies({1: 0})))
    assert idle == [("0.0", "200.0"), ("1800.0", "200.0")]


def test_users_text_stays_text():
    text = page(with_text(MARKUP + CONTROLS))
    assert not re.search("<script|<img", text)
    assert text.replace("\n", "").isprintable()


def test_each_family_of_faults_has_one_colour():
    assert colour_of("kill-leader") == colour_of("kill-client")
    assert len({*map(colour_of, KINDS)}) == len({kind.split("-")[0] for kind in KINDS})


def test_every_variable_of_the_style_sheet_is_defined():
    assert set(re.findall(r"var\(--(\w+)\)", SHEET)) <= set(re.findall(r"--(\w+):", SHEET))


def test_only_a_long_table_of_faults_is_collapsed():
    assert "<details open>" in page(healthy(10))
    assert "<details>" in page(healthy(120))
    assert "<details" not in page(healthy(10, faults=[]))


def test_overlapping_steps_of_one_mount_do_not_hide_each_other():
    outcome = empty()
    steps = (WorkloadStep("mount-1", "read", START_S), WorkloadStep("mount-1", "write", START_S))
    outcome.add([Check("cluster", "calls return", Verdict.VIOLATED, 1, "stuck", steps)])
    assert page(outcome).count('class="track"') == 2


@pytest.mark.full
def test_the_timeline_shows_the_order_of_the_steps(rendered):
    for view in rendered(violated()):
        lanes = {lane["label"]: lane for lane in view["steps"]}
        assert [*lanes] == ["mount-1", "mount-2", "mount-3", "partition"]
        first, second, _ = lanes["mount-1"]["marks"]
        (read,), (pending,), (fault,) = (lanes[name]["marks"] for name in [*lanes][1:])
        assert first["right"] < second["left"] < pending["left"] < second["right"]
        assert second["right"] < fault["right"] < read["left"]
        assert read["width"] > 15
        assert pending["right"] == pytest.approx(lanes["mount-3"]["area"]["right"], abs=1)


@pytest.mark.full
def test_bands_and_lines_share_the_time_axis(rendered):
    outcome = with_latencies({2: 0.001, 3: 0.1, 4: 0.01})
    outcome.faults.append(Fault("delay", "delay the network", START_S + 2.5, START_S + 4.5))
    for view in rendered(outcome):
        chart = view["charts"][1]
        left, width = chart["area"]["left"], chart["area"]["width"]
        for box in (*view["faults"][0]["marks"], *view["bands"], *chart["marks"]):
            assert box["left"] == pytest.approx(left + 0.25 * width, abs=2)
            assert box["right"] == pytest.approx(left + 0.45 * width, abs=2)
        assert [line["height"] > 80 for line in chart["marks"]] == [True] * 3


@pytest.mark.full
def test_markup_in_a_name_does_nothing_and_a_long_name_fits(rendered):
    text = MARKUP + "x" * 200
    for view in rendered(with_text(text)):
        assert view["title"] == "TideFS stress test: violated"
        assert f"{text} returned 5" in view["text"]


@pytest.mark.full
def test_one_hour(rendered):
    outcome = healthy(3600)
    assert len(outcome.faults) > 700
    for view in rendered(outcome):
        assert sum(len(lane["marks"]) for lane in view["faults"]) == len(outcome.faults)
        assert [chart["label"] for chart in view["charts"]][1:] == outcome.plan.workloads


@pytest.mark.full
def test_no_faults_and_no_operations(rendered):
    for view in rendered(empty(faults=[])):
        assert view["faults"] == view["charts"] == []
        assert "No operation returned." in view["text"]
