"""The pages Files and Trash in a browser."""

import os
import random
import signal
import threading
from urllib.parse import quote

import tidefs
from tidefs import admin
from tidefs.tests.deploy.dashboard.browsing import PHONE, expect
from tidefs.tests.deploy.dashboard.running import Dashboard

SCRIPT = "<script>alert(1)<\\script><img src=x onerror=alert(2)>"
ODD = os.fsdecode(b"a\xff\n%41#?&'\";") + "\u202eé😀.txt"
ODD_SHOWN = "a\\xff\\x0a%41#?&'\";\\u202eé😀.txt"


def button(scope, name):
    return scope.get_by_role("button", name=name, exact=True)


def link(scope, name):
    return scope.get_by_role("link", name=name, exact=True)


def downloaded(page, name):
    with page.expect_download() as started:
        button(page, f"Download {name}").first.click()
    return started.value


def confirm(page):
    button(page.get_by_role("dialog"), "Restore").click()
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_the_styles_of_files_leave_the_form_of_semantics_alone(dashboard, visit):
    expect(visit(dashboard, "semantics").locator("form.choice")).to_have_css("display", "grid")


def test_names_stay_text_and_downloads_are_exact(visit, dashboard, fs, root):
    data = random.Random(1).randbytes(3 * 2**20 + 17)
    fs.mkdir(ODD)
    fs.put(f"{ODD}/{ODD}", data)
    fs.put(SCRIPT, b"<script>alert(3)</script>")
    fs.symlink(ODD, "link")
    page = visit(dashboard, f"files?path={root}")
    expect(page.get_by_role("row").filter(has=link(page, ODD_SHOWN))).to_contain_text("3.0 MiB")
    assert downloaded(page, SCRIPT).path().read_bytes() == b"<script>alert(3)</script>"
    link(page, SCRIPT).click()
    expect(page.get_by_text("the metaservers store its data")).to_be_visible()
    assert page.locator("main script, main img").count() == 0

    page.go_back()
    link(page, ODD_SHOWN).press("Enter")
    link(page.get_by_role("table", name="entries"), ODD_SHOWN).and_(
        page.locator("[href*='.txt/']")
    ).click()
    expect(page.get_by_role("table", name="chunks")).to_contain_text("127.0.0.1:")
    page.reload()
    saved = downloaded(page, ODD_SHOWN)
    assert (saved.path().read_bytes(), saved.suggested_filename[-7:]) == (data, "_é😀.txt")

    page.get_by_label("Path").fill(f"{root}/link")
    page.get_by_label("Path").press("Enter")
    expect(page.locator(".facts")).to_contain_text(f"symbolic linkTarget{ODD_SHOWN}")
    page.goto(f"{dashboard.origin}/#/files?path={root}/link/below")
    expect(page.locator("main").get_by_role("alert")).to_contain_text("follows no symbolic link")


def test_a_deleted_file_is_restored(visit, dashboard, fs, root):
    for text in (b"first", b"second version"):
        fs.put(ODD, text, permissions=0o640)
        fs.remove(ODD)
    page = visit(dashboard, f"files?path={root}", color_scheme="dark", **PHONE)
    link(page, "Deleted files").click()
    rows = page.get_by_role("row").filter(has_text=ODD_SHOWN)
    button(rows.filter(has_text="5 B"), f"Restore {ODD_SHOWN}").click()
    confirm(page)
    assert (fs.read_bytes(ODD), fs.stat(ODD).st_mode & 0o777) == (b"first", 0o640)
    expect(rows).to_have_count(1)
    assert page.evaluate("document.documentElement.scrollWidth") <= PHONE["viewport"]["width"]

    button(rows, f"Restore {ODD_SHOWN}").click()
    page.get_by_label("Restore as").press("Enter")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("choose another path")
    page.get_by_label("Restore as").fill("other.2")  # in the same directory
    confirm(page)
    assert (fs.read_bytes(ODD), fs.read_bytes("other.2")) == (b"first", b"second version")


def test_the_trash_of_the_whole_tree_includes_the_volumes_below(visit, dashboard, live, fs, root):
    fs.mkdir(ODD)
    for name, path in (
        ("outer", ODD + "/outer"),
        ("inner", ODD + "/outer/inner"),
        ("idle", "idle"),
    ):
        admin.create_volume(live.directory, name, path=f"{root}/{path}")
    deleted = [f"{ODD}/outer/inner/first", "second", f"{ODD}/outer/{SCRIPT}"]
    for path in deleted:
        fs.put(path, b"data")
        fs.remove(path)
    shown = [f"{root}/{path.replace(ODD, ODD_SHOWN)}" for path in reversed(deleted)]
    page = visit(dashboard, "trash")
    names = page.locator("tbody .name").filter(has_text=root)
    expect(names).to_have_text(shown)
    assert downloaded(page, "first").path().read_bytes() == b"data"
    button(page, "Restore first").click()
    confirm(page)
    assert fs.read_bytes(deleted[0]) == b"data"
    expect(names).to_have_text(shown[:2])
    fs.remove(deleted[0])
    expect(names).to_have_text([shown[2], *shown[:2]])
    page.goto(f"{dashboard.origin}/#/trash?volume=root")
    expect(names).to_have_text([f"{root}/second"])
    page.goto(f"{dashboard.origin}/#/trash?volume=outer")
    expect(page.locator("tbody .name").filter(has_text="/")).to_have_text([f"/{SCRIPT}"])


def test_only_regular_files_are_downloaded_from_the_trash(visit, dashboard, fs, root):
    fs.put("empty", b"")
    fs.symlink("empty", "link")
    for name in ("link", "empty"):
        fs.remove(name)
    page = visit(dashboard, f"trash?path={root}")
    assert downloaded(page, "empty").path().read_bytes() == b""
    expect(page.get_by_role("button", name="Restore")).to_have_count(2)
    expect(page.get_by_role("button", name="Download")).to_have_count(1)


def test_a_version_is_restored_from_a_snapshot(visit, dashboard, fs, root):
    fs.put(ODD, b"old")
    fs.setxattr(ODD, "user.colour", b"blue")
    before = fs.stat(ODD)
    for name in ("monday", "tuesday"):
        fs.create_snapshot("/", name)
    fs.put(ODD, b"current")
    page = visit(dashboard, f"files?path={root}/{quote(os.fsencode(ODD))}")
    expect(page.get_by_role("table", name="versions")).to_contain_text("also in 1 older snapshot")
    button(page, "Restore from tuesday").click()
    confirm(page)
    beside = ODD.replace(".txt", ".restored-tuesday.txt")
    assert (fs.read_bytes(ODD), fs.read_bytes(beside)) == (b"current", b"old")

    link(page, "tuesday").click()
    expect(page.get_by_text("as it was in the snapshot")).to_be_visible()
    button(page, "Restore from tuesday").click()
    page.get_by_label("Replace the current version").check()
    confirm(page)
    assert (fs.read_bytes(ODD), fs.getxattr(ODD, "user.colour")) == (b"old", b"blue")
    assert fs.stat(ODD).st_mtime_ns == before.st_mtime_ns
    assert fs.read_bytes(f"{fs.snapshots('/')[-1].path}/{ODD}") == b"current"


def test_a_detached_volume_is_browsed_in_pages_without_restore_buttons(visit, read_only, live):
    admin.create_volume(live.directory, "apart", detached=True)
    with tidefs.connect(live.directory, volume="apart") as inside:
        inside.put("file", b"")
        for number in range(500):
            inside.link("file", f"name-{number}")
        inside.create_snapshot("/", "one")
    page = visit(read_only, "files")
    page.get_by_label("Volume", exact=True).select_option(label="apart (detached)")
    button(page, "Go").click()
    expect(link(page, "name-98")).to_be_visible()
    link(page, "Next").first.click()
    expect(link(page, "name-99")).to_be_visible()
    expect(link(page, "name-98")).to_have_count(0)
    link(page, "Previous").first.click()
    expect(link(page, "name-98")).to_be_visible()
    expect(page.get_by_text("--allow-changes")).to_be_visible()
    assert page.get_by_role("button", name="Restore").count() == 0


def test_the_page_of_a_file_names_the_holder_of_its_lease(visit, dashboard, live, root):
    point = live.mount("mnt", "--mode", "strict")
    with (point / root[1:] / "file").open("wb", buffering=0) as file:
        os.fsync(file.fileno())
        file.write(b"unsent")
        page = visit(dashboard, f"files?path={root}/file")
        expect(page.get_by_role("table", name="clients")).to_contain_text("Write lease")
        expect(page.locator(".facts")).to_contain_text("6 B")
    live.umount(point)


def test_the_browser_reports_the_download_of_a_changing_file_as_failed(visit, dashboard, fs, root):
    fs.put("changing", b"")
    fs.truncate("changing", 2**30)
    has_ended = threading.Event()

    def change():
        size = 2**30
        while not has_ended.is_set():
            fs.truncate("changing", size := size + 1)

    writer = threading.Thread(target=change)
    page = visit(dashboard, f"files?path={root}")
    writer.start()
    try:
        assert downloaded(page, "changing").failure() is not None
    finally:
        has_ended.set()
        writer.join()
    assert "has changed during the download" in dashboard.log()


def test_a_long_restore_continues_behind_other_pages(visit, dashboard, live, fs, root):
    data = random.Random(2).randbytes(100_000)
    fs.put("file", data)
    fs.create_snapshot("/", "one")
    fs.remove("file")
    page = visit(dashboard, f"files?path={root}/file")
    button(page, "Restore from one").click()
    [chunkserver] = live.pids("chunkserver").values()
    os.kill(chunkserver, signal.SIGSTOP)
    try:
        confirm(page)
        link(page, "Trash").click()
        expect(page.get_by_role("table", name="deleted files")).to_be_visible()
        expect(button(page, "Stop")).to_be_visible()
    finally:
        os.kill(chunkserver, signal.SIGCONT)
    expect(page.locator(".jobs")).to_contain_text("Restored 1 name")
    button(page, "Dismiss").click()
    expect(page.locator(".jobs")).to_be_hidden()
    assert fs.read_bytes("file") == data


def test_files_and_trash_recover_from_an_outage(make_cluster, visit):
    cluster = make_cluster()
    with Dashboard(cluster.directory) as running:
        cluster.call("down", cluster.directory)
        files, trash = visit(running, "files"), visit(running, "trash")
        for page in (files, trash):
            expect(page.locator("main [role=alert]")).to_be_visible()
        cluster.call("up", cluster.directory)
        expect(files.locator("main")).to_contain_text("Permissions")
        expect(trash.locator("main")).to_contain_text("The trash has nothing")
        expect(files.locator("[name=volume] option")).to_have_text(["Whole tree", "root"])
