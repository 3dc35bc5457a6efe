"""Measures how long the dashboard takes to show a directory of 100,000 entries in Chromium.

    .venv/bin/python tests/bench/dashboard_listing.py [ENTRIES]

The time runs from the navigation until the rows are visible. The last page shows that the cost does
not depend on the position. "New tab" includes loading the dashboard itself.
"""

import statistics
import sys
import tempfile
import time
from pathlib import Path

import click
import tidefs
import trio
from tidefs.deploy.admin.leader.session import in_session
from tidefs.deploy.admin.leader.target import Target
from tidefs.fs.attributes import Kind
from tidefs.fs.messages.meta import Create
from tidefs.tests.conftest import LiveCluster, Stage
from tidefs.tests.deploy.dashboard.browsing import chromium, tab
from tidefs.tests.deploy.dashboard.running import Dashboard

RUNS = 5
WRITERS = 64


def fill(cluster, path, entries):
    """Create empty files by concurrent requests. Returns the position of the last page."""
    with tidefs.connect(cluster.directory) as fs:
        fs.mkdir(path)
        directory, numbers = fs.stat(path).st_ino, iter(range(entries))

        async def write(session):
            for number in numbers:
                name = b"file-%06d" % number
                await session.call(Create(directory, name, Kind.FILE, 0o644, 0, 0, 0, True, False))

        async def write_all(session):
            async with trio.open_nursery() as nursery:
                for _ in range(WRITERS):
                    nursery.start_soon(write, session)

        in_session(Target(str(cluster.directory)), write_all)
        return [one.position for one in fs.scandir(path)][-100]


def seconds_to_show(page, before, url):
    """The times for going from one URL to the directory at another."""
    found = []
    for _ in range(RUNS):
        page.goto(before)
        page.locator(".entries").wait_for(state="detached")
        start = time.perf_counter()
        page.goto(url)
        page.locator(".entries tbody tr").first.wait_for()
        found.append(time.perf_counter() - start)
    return f"median {statistics.median(found):.2f} s, slowest {max(found):.2f} s"


def main(entries):
    with tempfile.TemporaryDirectory() as directory:
        stage = Stage(Path(directory))
        try:
            cluster = LiveCluster(stage.directory / "cluster").start()
            fill(cluster, "/small", 1_000)
            last = fill(cluster, "/large", entries)
            with (
                Dashboard(cluster.directory) as dashboard,
                chromium() as browser,
                tab(browser, dashboard.url) as page,
            ):
                page.get_by_role("link", name="Files", exact=True).wait_for()
                for title, query in (
                    ("1,000 entries", "path=/small"),
                    (f"{entries:,} entries", "path=/large"),
                    (f"{entries:,} entries, last page", f"path=/large&after={last}"),
                ):
                    url = f"{dashboard.origin}/#/files?{query}"
                    before = f"{dashboard.origin}/#/trash"
                    click.echo(f"{title}: {seconds_to_show(page, before, url)}")
                url = f"{dashboard.origin}/#/files?path=/large"
                click.echo(
                    f"{entries:,} entries, new tab: {seconds_to_show(page, 'about:blank', url)}"
                )
        finally:
            stage.close()


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 100_000)
