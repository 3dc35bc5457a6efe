"""The Semantics page, which runs litmus tests on real mounts of a temporary cluster."""

import os
import tempfile
from pathlib import Path

import pytest
from tidefs import admin
from tidefs.deploy.dashboard.semantics import CANCEL, COMPARE, RUN, TESTS
from tidefs.tests.deploy.dashboard.browsing import PHONE, expect, fits_its_window
from tidefs.tests.deploy.dashboard.running import Dashboard
from tidefs.tests.live_cluster import Stage
from tidefs.tests.waiting import wait_until
from tidefs.tests.watchdog import fuse_mounts

pytestmark = pytest.mark.mount

OFFLINE = next(name for name, test in TESTS.items() if list(test.guarantees) == ["coda"])


@pytest.fixture
def scratch(_clean_machine):
    """The temporary directory of the dashboard."""
    with tempfile.TemporaryDirectory() as name:
        stage = Stage(Path(name))
        yield stage.directory
        stage.close()


@pytest.fixture
def running(live, scratch):
    with Dashboard(live.directory, env={**os.environ, "TMPDIR": str(scratch)}) as dashboard:
        yield dashboard


def leftovers(scratch):
    """The files, mounts and processes of a run."""
    found = [*scratch.iterdir(), *fuse_mounts(scratch)]
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            found += [path] * (bytes(scratch) in path.read_bytes())
        except OSError:
            continue  # the process has ended
    return found


def test_the_page_begins_with_the_comparison_and_measures_it(running, scratch, visit):
    page = visit(running, "semantics")
    table = page.locator("main .card").first.locator("table")
    expect(table.locator("thead th")).to_contain_text(["sequential", "close-to-open", "session"])
    halves, cost = (table.locator("tr", has_text=text) for text in ("half", "Cost"))
    expect(halves.locator("td").last).to_have_text("only A's *")
    expect(cost.locator("td")).to_have_text(["not measured"] * 3)

    page.get_by_role("button", name="Measure").click()
    expect(cost.locator("td")).to_contain_text(["request"] * 3)
    expect(halves.locator("td")).to_have_text(["both", "both", "only A's *"])
    sequential, close_to_open, session = page.locator("#lesson .timeline").all()
    expect(sequential).to_contain_text("Recall x")
    expect(close_to_open).not_to_contain_text("Recall")
    expect(session).to_contain_text("callback break")
    halves.get_by_role("button").click()
    expect(page.locator("#lesson .question h2")).to_have_text(TESTS["two-halves"].question)
    assert leftovers(scratch) == []

    phone = visit(running, "semantics", **PHONE)
    expect(phone.locator(".timeline svg")).to_have_count(3)
    assert fits_its_window(phone)


def test_two_modes_are_drawn_side_by_side_without_touching_the_cluster(
    live, running, scratch, visit
):
    before = admin.status(live.directory)
    page = visit(running, "semantics")
    page.get_by_label("Second mode").select_option("strict")
    page.get_by_role("button", name="Run").click()
    expect(page.locator("main")).to_contain_text("Choose two different modes")
    page.get_by_label("Second mode").select_option("afs")
    page.get_by_role("button", name="Run").click()
    timelines = page.locator(".timeline svg")
    expect(timelines).to_have_count(2)
    expect(page.locator("#run .card h2")).to_have_text(["sequential (strict)", "session (afs)"])
    expect(page.locator("#run .badge")).to_have_text(["allowed", "allowed"])
    expect(timelines.first).to_contain_text("Recall x")
    expect(page.locator("#run .result strong")).to_contain_text(["sees the change", "as it was"])
    left, right = (one.bounding_box() for one in timelines.all())
    assert left["x"] + left["width"] < right["x"]
    assert leftovers(scratch) == []
    after = admin.status(live.directory)
    assert (after.inodes, after.sessions) == (before.inodes, before.sessions)

    phone = visit(running, "semantics", **PHONE)
    expect(phone.locator(".timeline svg")).to_have_count(2)
    assert fits_its_window(phone)


def test_one_run_at_a_time_which_a_cancellation_or_the_exit_removes(running, scratch):
    choice = {"test": OFFLINE, "modes": ["coda", "nfs"]}
    for bad in ({"test": "--help"}, {"modes": ["nfs", "afs"]}, {"modes": ["coda", "--json"]}):
        assert running.post(RUN, choice | bad).status == 400
    assert running.post(RUN, choice).status == 200
    assert running.post(RUN, choice).status == 409
    assert running.post(COMPARE, {}).status == 409
    running.post(CANCEL, {})
    with running.events("litmus") as events:
        next(event for event in events if event["value"]["state"] == "idle")
    assert leftovers(scratch) == []

    assert running.post(RUN, choice).status == 200
    wait_until(lambda: list(fuse_mounts(scratch)))
    assert running.stop() == 0
    assert leftovers(scratch) == []
