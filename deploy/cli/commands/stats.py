"""``tidefs stats``: the requests that a mount received and sent, and its cache hits."""

import itertools
import json
from collections.abc import Callable
from typing import Any

import click
import trio

from ....fs.errors import TideError
from ....fs.process.quantities import parse_duration
from ...admin.mounts.statistics_reader import StatisticsReader
from ...admin.offline.connection_format import connection_lines
from ...terminal.console import table
from ...terminal.exits import Exit, Failure

MS_PER_S = 1_000
HEADING = f"{'ASKED':>10}{'FROM MEMORY':>13}{'ROUND TRIPS':>13}{'RECALLS':>9}{'DIRTY':>14}"
LINES_PER_HEADING = 20
_COUNTERS = ("operations", "waited", "round_trips")
Statistics = dict[str, Any]


@click.command()
@click.argument("mount_point", metavar="MOUNT")
@click.option(
    "--json",
    "as_json",
    is_flag=True,
    help="Print the result as JSON; with --watch, one object per line.",
)
@click.option(
    "--watch",
    metavar="EVERY",
    is_flag=False,
    flag_value="1s",
    help="Print one line of counts at the interval EVERY, such as 5s, until interrupted. If EVERY"
    " is omitted, the interval is 1s.",
)
def stats(mount_point: str, as_json: bool, watch: str | None) -> None:
    """Show the request counts and cache hit rates of a mount, since it was mounted.

    MOUNT is a mount point, or any path below it. The column FROM MEMORY is the share of kernel
    requests that needed no server. Requests that the kernel answers from its own cache are not
    counted. ROUND TRIPS are requests to servers.
    """
    reader = StatisticsReader(mount_point, lambda warning: click.echo(warning, err=True))
    if watch is not None:
        trio.run(_watch, reader.read, _every_s(watch), as_json)
        return
    found = reader.read()
    click.echo(json.dumps(found, indent=2) if as_json else "\n".join(lines(found)))


def _every_s(text: str) -> float:
    try:
        every_ms = parse_duration(text)
    except TideError as error:
        raise Failure(Exit.USAGE, f"--watch: {error.detail}") from None
    if not every_ms:
        raise Failure(Exit.USAGE, "--watch: give an interval above 0, such as 1s")
    return every_ms / MS_PER_S


def lines(found: Statistics) -> list[str]:
    """Format the statistics as text."""
    operations = found["operations"]
    waited = found["waited"]
    asked = [["THE KERNEL ASKED", "TIMES", "FROM MEMORY"]]
    for name in sorted(operations, key=lambda name: (-operations[name], name)):
        asked.append([name, f"{operations[name]:,}", _part(operations[name], waited.get(name, 0))])
    trips = [["ROUND TRIPS", "TIMES"]]
    for name, count in sorted(found["round_trips"].items(), key=lambda item: (-item[1], item[0])):
        trips.append([name, f"{count:,}"])
    return [
        f"mode {found['mode']}; {found['open_files']:,} files are open,"
        f" {found['dirty_bytes']:,} bytes are buffered, {found['recalls']:,} recalls",
        *connection_lines(found.get("connection")),
        *_delta_lines(found),
        *_disk_cache_lines(found),
        *_access_log_lines(found),
        *_inotify_lines(found),
        "",
        *table(asked),
        "",
        *table(trips),
    ]


def _delta_lines(found: Statistics) -> list[str]:
    saved = found["delta_saved_bytes"]
    if not any(saved.values()):
        return []
    return [f"delta transfers saved {saved['upload']:,} bytes up and {saved['fetch']:,} bytes down"]


def _disk_cache_lines(found: Statistics) -> list[str]:
    cache = found["disk_cache"]
    if not any(cache.values()):
        return []
    return [
        f"disk cache: {cache['hit_bytes']:,} bytes found, {cache['miss_bytes']:,} bytes fetched;"
        f" bypasses: {cache['bypasses']:,}"
    ]


def _access_log_lines(found: Statistics) -> list[str]:
    lost = found["access_log_lost_lines"]
    return [f"the access log has lost {lost:,} lines; the mount's log says why"] if lost else []


def _inotify_lines(found: Statistics) -> list[str]:
    inotify = found["inotify"]
    if not any(inotify.values()):
        return []
    counts = (
        f"inotify: {inotify['watches']:,} files and directories are watched; changes from other"
        f" machines: {inotify['replayed']:,} reported, {inotify['queued']:,} waiting,"
        f" {inotify['missed']:,} missed"
    )
    if late := inotify.get("late"):
        counts += f"; new watches that may have missed their first changes: {late:,}"
    trouble = inotify["trouble"]
    return [counts, f"inotify has missed changes: {trouble}"] if trouble else [counts]


def _part(asked: int, waited: int) -> str:
    return f"{100 * (asked - waited) / asked:.1f} %" if asked else "-"


async def _watch(sample: Callable[[], Statistics], every_s: float, as_json: bool) -> None:
    """Print one line per interval until interrupted."""
    before = sample()
    for number in itertools.count():
        if not as_json and number % LINES_PER_HEADING == 0:
            click.echo(HEADING)
        await trio.sleep(every_s)
        now = sample()
        click.echo(json.dumps(_interval(before, now)) if as_json else line(before, now))
        before = now


def _interval(before: Statistics, now: Statistics) -> Statistics:
    """Return the counts between two samples, and the current number of dirty bytes."""
    counts = {
        key: {name: total - before[key].get(name, 0) for name, total in now[key].items()}
        for key in _COUNTERS
    }
    recalls = now["recalls"] - before["recalls"]
    return {**counts, "recalls": recalls, "dirty_bytes": now["dirty_bytes"]}


def line(before: Statistics, now: Statistics) -> str:
    """Format the difference between two samples."""
    asked, waited, trips = (sum(now[key].values()) - sum(before[key].values()) for key in _COUNTERS)
    recalls = now["recalls"] - before["recalls"]
    part = _part(asked, waited)
    return f"{asked:>10,}{part:>13}{trips:>13,}{recalls:>9,}{now['dirty_bytes']:>14,}"
