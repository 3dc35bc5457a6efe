"""Watches whose directory is renamed, replaced or removed."""

import pytest
import tidefs
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import call

pytestmark = pytest.mark.smoke

SITE = "/www/site"


@pytest.fixture
def watch(fs):
    fs.makedirs(f"{SITE}/old")
    fs.makedirs(f"/next{SITE}/new")
    return fs.watch(SITE, recursive=True)


@pytest.mark.parametrize("path", [SITE, "/www"])
@pytest.mark.parametrize("is_removed", [False, True])
@pytest.mark.parametrize("is_created", [False, True])
def test_a_replacement_ends_the_watch_and_its_cursors(
    path, is_removed, is_created, watch, fs, connect
):
    first, other = watch.cursor, connect()
    if is_removed:
        other.rmtree(path)
        expected = [("delete", f"{SITE}/old"), ("delete", SITE)]
    else:
        other.rename(path, "/away")
        other.mkdir(SITE.replace(path, "/away") + "/elsewhere")
        expected = [("move", SITE)]
    if is_created:
        other.makedirs(f"{SITE}/new")
    else:
        other.rename(f"/next{path}", path)
    assert [one[:2] for one in watch.read(0)] == expected
    with pytest.raises(OSError, match="directory was removed"):
        watch.read(0)
    for cursor in [first] if is_created else [first, watch.cursor]:
        with pytest.raises(tidefs.CursorExpiredError):
            fs.watch(SITE, since=cursor)
    assert fs.watch(SITE, since=fs.watch(SITE).cursor).read(0) == []


def test_a_watch_resumes_under_the_new_name(watch, fs):
    first = watch.cursor
    fs.rename("/www", "/new")
    fs.mkdir("/new/site/later")
    assert next(watch).kind == "move"
    with pytest.raises(OSError, match="or moved"):
        next(watch)
    resumed = fs.watch("/new/site", since=first)
    assert [next(resumed).path for _ in range(2)] == ["/new/site", "/new/site/later"]


def test_a_watch_resumes_in_a_directory_that_was_created_again(watch, fs):
    fs.rmtree(SITE)
    fs.makedirs(f"{SITE}/new")
    assert next(fs.watch(SITE, since=watch.read(0)[-1].cursor)).path == f"{SITE}/new"


def test_a_watch_continues_while_its_path_leads_to_the_directory(watch, fs):
    fs.rename(SITE, "/away")
    fs.rename("/away", SITE)
    fs.mkdir(f"{SITE}/later")
    assert [next(watch).kind for _ in range(3)] == ["move", "move", "create"]


@pytest.mark.full
def test_the_command_takes_a_cluster(watch, fs, live, root):
    fs.rmtree(SITE)
    fs.mkdir(SITE)
    words = ["watch", "--cluster", live.directory, "--since", watch.cursor]
    for path in (f"{root}{SITE}", f"tidefs://{root}{SITE}"):
        assert call(*words, path, check=False).returncode == Exit.EXPIRED
    assert call(*words, live.directory, root, check=False).returncode == Exit.USAGE
