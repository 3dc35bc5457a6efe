"""The Overview page in a browser, while servers fail and return."""

import os
import re
import signal

import pytest
import tidefs
from tidefs.tests.deploy.dashboard.browsing import PHONE, expect, fits_its_window
from tidefs.tests.deploy.racks import Racks
from tidefs.tests.live_cluster import LiveCluster, Stage, kill_and_wait
from tidefs.tests.waiting import wait_until

MIB = 2**20


@pytest.fixture(scope="module")
def live(tmp_path_factory, _clean_machine):
    stage = Stage(tmp_path_factory.mktemp("overview"))
    try:
        cluster = LiveCluster(stage.directory / "cluster")
        Racks(cluster.directory, cluster.call).build("abc", metaservers=3)
        yield cluster
    finally:
        stage.close()


@pytest.fixture
def page(read_only, visit):
    opened = visit(read_only)
    expect(opened.locator("#health")).to_have_text("Healthy")
    return opened


def member(page, text):
    return page.get_by_role("table", name="Metaservers").get_by_role("row").filter(has_text=text)


def fact(page, term):
    return page.locator(".facts > div").filter(has_text=term).locator("dd")


def test_space_racks_and_load_are_shown(live, page):
    expect(page.locator(".domain h3")).to_have_text(["rack a", "rack b", "rack c"])
    expect(member(page, tidefs.__version__)).to_have_count(3)
    expect(page.locator(".chunkserver").first).to_contain_text(f"release {tidefs.__version__}")
    with tidefs.connect(live.directory) as fs:
        fs.mkdir("kept")
        for name, size in (("file", 1), ("kept/old", 2), ("deleted", 3)):
            fs.put(name, bytes(size * MIB))
        fs.create_snapshot("kept", "monday")
        fs.put("kept/old", b"")
        fs.remove("deleted")
        expect(fact(page, "Files")).to_have_text("1 MiB")
        expect(fact(page, "Snapshots")).to_have_text(re.compile("[02] (Mi)?B"))
        expect(fact(page, "Trash")).to_have_text(re.compile("[35] MiB"))

        def shows_load():
            with fs.open("busy", "wb") as file:
                file.write(bytes(MIB))
            rates = page.locator("[data-series=written_bytes_per_s], [data-series=data_latency_ms]")
            return re.fullmatch(r".* [KM]iB/s .* ms", " ".join(rates.all_inner_texts()))

        wait_until(shows_load)
    expect(page.locator(".plot canvas")).to_have_count(3)


@pytest.mark.parametrize("size", [(1280, 600), (360, 640)], ids=["laptop", "phone"])
def test_the_first_line_of_the_status_and_the_leader_need_no_scrolling(
    live, read_only, visit, size
):
    page = visit(read_only, viewport=dict(zip(("width", "height"), size, strict=True)))

    def are_shown():
        line = live.call("status", live.directory, check=False).stdout.splitlines()[0]
        (leader,) = (name for name, pid in live.pids().items() if pid == live.leader())
        shown = [
            page.locator(part).inner_text() for part in ("#headline", "#leader .name >> nth=0")
        ]
        return shown == [line, leader]

    for verdict in (": healthy", ": not healthy"):
        expect(page.locator("#headline")).to_contain_text(verdict)
        wait_until(are_shown)
        for part in ("#headline", "#leader"):
            expect(page.locator(part)).to_be_in_viewport(ratio=1)
        assert fits_its_window(page)
        if verdict == ": healthy":
            kill_and_wait(live.leader())
    live.up()


def test_two_killed_servers_are_two_problems(live, page):
    follower = next(name for name, pid in live.pids("metaserver").items() if pid != live.leader())
    with tidefs.connect(live.directory) as fs:
        fs.put("on each chunkserver", bytes(MIB))
    kill_and_wait(live.pids()[follower], live.pids()["chunk-1"])
    expect(page.locator("#replication")).to_contain_text("to re-replicate")
    expect(member(page, follower)).to_contain_text("down")
    try:
        expect(page.locator("#health")).to_have_text(re.compile("1 problem|2 problems"))
        for name in (follower, "chunk-1"):
            expect(page.locator("#checks .notice").filter(has_text=name)).to_have_count(1)
    finally:
        live.up()


def test_the_space_of_a_nearly_empty_cluster_looks_nearly_empty(live, page):
    with tidefs.connect(live.directory) as fs:
        fs.put("little", bytes(MIB))
    bar = page.locator(".shares")
    expect(bar.locator(".series-1")).to_be_visible()
    filled = sum(part.bounding_box()["width"] for part in bar.locator("span").all())
    assert filled < bar.bounding_box()["width"] / 10


def test_a_killed_leader_is_shown_with_its_successor_and_the_remedy(live, page):
    leader = live.leader()
    (name,) = (name for name, pid in live.pids().items() if pid == leader)
    expect(member(page, "leader")).to_contain_text(name)
    os.kill(leader, signal.SIGKILL)
    expect(member(page, name)).to_contain_text("down")
    expect(member(page, "leader")).to_have_count(1)
    expect(page.locator("#checks")).to_contain_text(f"Remedy: tidefs up {live.directory}")
    live.up()
    expect(page.locator("#health")).to_have_text("Healthy")


def test_a_lost_rack_is_shown_with_the_chunks_to_re_replicate(live, page):
    with tidefs.connect(live.directory) as fs:
        fs.put("replicated", bytes(MIB))
    Racks(live.directory, live.call).switch_off("b")
    expect(page.locator(".domain").filter(has_text="rack b")).to_contain_text("down")
    expect(page.locator("#replication")).to_contain_text("to re-replicate")
    live.up()
    expect(page.locator("#replication")).to_contain_text("Complete")


def test_a_silent_or_stopped_cluster_never_looks_healthy(live, page, read_only, visit):
    volumes = visit(read_only, "volumes")
    expect(volumes.get_by_role("link", name="root")).to_be_visible()
    pids = live.pids("metaserver").values()
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        expect(page.locator("#health")).to_have_text(re.compile("No answer|Unreachable"))
        expect(page.locator("[data-feed=activity] > .stale")).to_be_attached()
        expect(volumes.locator("main")).to_contain_text("Out of date")
        expect(page.locator("main")).not_to_contain_text(re.compile("Healthy|: healthy"))
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
    live.down()
    expect(page.locator("#health")).to_have_text("Unreachable")
    expect(page.locator("main")).to_contain_text("Unknown until a leader answers")
    live.up()
    expect(page.locator("#health")).to_have_text("Healthy")
    for one in (page, volumes):
        expect(one.locator(".stale")).to_have_count(0)


def test_the_page_fits_a_phone_in_both_themes(read_only, visit):
    page = visit(read_only, color_scheme="dark", **PHONE)
    expect(page.locator(".domain")).to_have_count(3)
    assert fits_its_window(page)
    expect(page.locator("body")).to_have_css("background-color", "rgb(14, 20, 27)")
    page.get_by_role("button", name="Switch to the light theme").click()
    page.reload()
    expect(page.locator("body")).to_have_css("background-color", "rgb(242, 245, 248)")
