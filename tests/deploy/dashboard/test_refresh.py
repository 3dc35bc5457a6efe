"""Pages follow the cluster without disturbing their user, or say that they cannot."""

import os
import re
import signal

import pytest
import tidefs
from tidefs import admin
from tidefs.tests.deploy.dashboard.browsing import expect
from tidefs.tests.deploy.dashboard.running import Dashboard
from tidefs.tests.waiting import wait_until

OUTDATED = re.compile(r"Out of date: read (\d+) s ago")


def rows(page, table):
    return page.get_by_role("table", name=table).locator("tbody tr")


def age_s(page):
    notice = page.get_by_text(OUTDATED).first
    expect(notice).to_be_in_viewport()
    return int(OUTDATED.search(notice.inner_text())[1])


def next_answer(page, route):
    with page.expect_response(f"**/api/files/{route}?*") as answer:
        pass
    return answer.value.json()


@pytest.mark.parametrize(("route", "table"), [("files", "entries"), ("trash", "deleted files")])
def test_a_list_follows_and_keeps_the_position_the_selection_and_typed_text(
    read_only, visit, fs, root, route, table
):
    for number in range(80):
        fs.put(f"file-{number:02}", b"")
    for number in range(40):
        fs.remove(f"file-{2 * number:02}")
    page = visit(read_only, f"{route}?path={root}")
    expect(rows(page, table)).to_have_count(40)
    if route == "files":
        page.get_by_role("searchbox").fill("file")
    page.get_by_label("Volume", exact=True).select_option("root")
    page.get_by_label("Path").fill("/half typed")
    chosen = rows(page, table).nth(25).locator(".name").first
    text = chosen.inner_text()
    chosen.evaluate("name => name.scrollIntoView({block: 'center'})")
    chosen.evaluate("name => getSelection().selectAllChildren(name)")
    top = page.get_by_text(text).bounding_box()["y"]

    fs.remove("file-01")  # above the window in both lists

    expect(rows(page, table)).to_have_count(39 if route == "files" else 41)
    assert page.evaluate("getSelection().toString()") == text
    assert page.get_by_text(text).bounding_box()["y"] == pytest.approx(top, abs=1)
    expect(page.get_by_label("Path")).to_have_value("/half typed")
    expect(page.get_by_label("Volume", exact=True)).to_have_value("root")
    if route == "files":
        expect(page.get_by_role("searchbox")).to_have_value("file")
        page.get_by_role("searchbox").focus()
        fs.remove("file-03")
        expect(rows(page, table)).to_have_count(38)
        expect(page.get_by_role("searchbox")).to_be_focused()


def test_the_page_of_a_file_follows_its_size_its_versions_and_its_deletion(
    read_only, visit, fs, root
):
    for number in range(12):
        fs.put("file", bytes(number))
        fs.create_snapshot("/", f"day-{number}")
    page = visit(read_only, f"files?path={root}/file")
    page.get_by_role("button", name="Show older versions").click()
    expect(rows(page, "versions")).to_have_count(12)
    assert list(next_answer(page, "versions")) == ["version"]
    fs.put("file", bytes(77))
    fs.create_snapshot("/", "today")
    expect(page.locator(".facts")).to_contain_text("77 B")
    expect(rows(page, "versions")).to_have_count(13)
    fs.remove("file")
    expect(page.locator("main")).to_contain_text("This path does not exist")
    expect(page.get_by_role("table", name="versions")).not_to_contain_text("Current")


def test_a_refresh_of_a_large_directory_reads_one_page(read_only, visit, fs, root):
    fs.put("file", b"")
    for number in range(600):
        fs.link("file", f"name-{number}")
    page = visit(read_only, f"files?path={root}")
    expect(rows(page, "entries").first).to_contain_text("file")
    fs.remove("file")
    expect(rows(page, "entries").first).to_contain_text("name-0")
    assert len(next_answer(page, "entry")["entries"]) == rows(page, "entries").count() == 100


def test_a_large_trash_is_searched_again_only_on_request(live, read_only, visit):
    admin.create_volume(live.directory, "large")
    with tidefs.connect(live.directory) as fs:
        fs.put("large/file", b"")
        for number in range(300):
            fs.link("large/file", name := f"large/{number:0200}")
            fs.remove(name)
        page = visit(read_only, "trash?volume=large")
        expect(page.locator(".pager")).to_contain_text("of 300")
        unchanged = next_answer(page, "trash")
        assert list(unchanged) == ["version"]
        fs.put("in another volume", b"")
        fs.remove("in another volume")
        assert [next_answer(page, "trash") for _ in range(2)] == [unchanged] * 2
        fs.remove("large/file")
    expect(page.locator("main")).to_contain_text("The trash has changed")
    first = age_s(page)
    assert list(next_answer(page, "trash")) == ["version"]
    wait_until(lambda: age_s(page) > first)
    page.get_by_role("button", name="Update").click()
    expect(rows(page, "deleted files").first).to_contain_text("/file")
    expect(page.get_by_text(OUTDATED)).to_have_count(0)


def test_each_page_states_the_age_of_its_values_while_it_cannot_refresh(make_cluster, visit):
    cluster = make_cluster()
    with tidefs.connect(cluster.directory) as fs:
        for number in range(40):
            fs.put(f"kept-{number}", b"")
        fs.remove("kept-0")
    shown = {"files": "kept-1", "trash": "kept-0", "volumes": "root", "locks": "No "}
    with Dashboard(cluster.directory) as running:
        pages = {route: visit(running, route) for route in shown}

        def all_are(*, outdated):
            for route, page in pages.items():
                expect(page.locator("main")).to_contain_text(shown[route])
                expect(page.get_by_text(OUTDATED)).to_have_count(int(outdated))
                expect(page.locator(".stale")).to_have_count(int(outdated))

        all_are(outdated=False)
        pages["files"].get_by_text("kept-39").scroll_into_view_if_needed()
        cluster.down()
        all_are(outdated=True)
        first = age_s(pages["files"])
        wait_until(lambda: all(age_s(page) > first for page in pages.values()))
        cluster.up()
        all_are(outdated=False)

        os.kill(running.process.pid, signal.SIGSTOP)
        try:
            all_are(outdated=True)
        finally:
            os.kill(running.process.pid, signal.SIGCONT)
        all_are(outdated=False)
    all_are(outdated=True)
