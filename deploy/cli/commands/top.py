"""``tidefs top``: operations, bytes and latency by client and by volume, live."""

import itertools
import json
import shutil
import sys
from collections.abc import Callable
from typing import Any

import click
import trio

from ....fs.errors import TideError
from ....fs.escapes import on_one_line
from ....fs.messages.monitoring import Activity, GetActivity
from ....fs.process.quantities import format_size, parse_duration
from ...admin.leader.group_view import RETRYABLE
from ...admin.leader.leader_client import LeaderClient
from ...admin.leader.sources import HELP
from ...admin.leader.target import Target
from ...admin.reports.activity import ActivityWatch, Interval
from ...terminal.console import echo, shell_word, table
from ...terminal.exits import Exit, Failure
from .common import print_lines, source_argument

INTERVAL_MIN_MS = 100
RATES = ["META OPS/S", "META MS", "DATA OPS/S", "DATA MS", "READ/S", "WRITTEN/S"]
HOME_AND_CLEAR = "\x1b[H\x1b[J"

Rates = dict[str, Any]


@click.command(
    help="Show operations, bytes and mean latency by client and by volume, until interrupted.\n\n"
    "The META columns show metadata operations on the leader, and the DATA columns show operations"
    " on chunks. Operations that a client serves from its cache are not shown. The command needs"
    " unlimited access."
    f"\n\nSOURCE is {HELP}."
)
@source_argument
@click.option(
    "--interval",
    default="2s",
    metavar="DURATION",
    help="The time that each report covers, at least 100ms (default: 2s).",
)
@click.option(
    "--count",
    "reports",
    type=click.IntRange(min=1),
    metavar="N",
    help="Exit after N reports. Default: run until interrupted.",
)
@click.option("--once", is_flag=True, help="Exit after one report; same as --count 1.")
@click.option("--json", "as_json", is_flag=True, help="Print each report as one line of JSON.")
def top(source: str, interval: str, reports: int | None, once: bool, as_json: bool) -> None:
    """Print reports. On a terminal, and without --count, each replaces the previous one."""
    if once and reports not in (None, 1):
        raise Failure(Exit.USAGE, "--once and --count exclude each other")
    reports = 1 if once else reports
    seconds = _seconds(interval)
    target = Target(source)
    if target.cluster is not None and not (
        target.cluster.running() or target.cluster.file.elsewhere
    ):
        raise Failure(
            Exit.UNREACHABLE,
            f"{target.name} does not run: `tidefs up {shell_word(target.name)}` starts it",
        )

    def show(measured: Interval) -> None:
        if as_json:
            click.echo(json.dumps(measured.as_builtins()))
        elif reports is None and sys.stdout.isatty():
            columns, rows = shutil.get_terminal_size()
            screen = [line[:columns] for line in lines(target.name, measured, rows - 1)]
            click.echo(HOME_AND_CLEAR + "\n".join(screen))
        else:
            print_lines([*lines(target.name, measured), ""])

    try:
        target.run(lambda observer: _watch(LeaderClient(observer), seconds, reports, show))
    except KeyboardInterrupt:
        if reports is not None:
            raise
    except BrokenPipeError:
        pass  # a closed pipe is normal, as with head(1)


def _seconds(text: str) -> float:
    try:
        interval_ms = parse_duration(text)
    except TideError as error:
        raise Failure(Exit.USAGE, f"--interval: {error.detail}") from None
    if interval_ms < INTERVAL_MIN_MS:
        raise Failure(Exit.USAGE, f"--interval: must be at least {INTERVAL_MIN_MS}ms")
    return interval_ms / 1000


async def _watch(
    leader: LeaderClient, seconds: float, reports: int | None, show: Callable[[Interval], None]
) -> None:
    """Report at each interval. Once started, an unlimited run survives any outage; other runs fail
    without a leader."""
    may_retry = False

    async def query() -> Activity:
        nonlocal may_retry
        while True:
            try:
                activity = await leader.call(GetActivity())
            except TideError as error:
                if not may_retry or error.code not in RETRYABLE:
                    raise
                echo(f"waiting for a leader: {error.detail}")
                await trio.sleep(seconds)
            else:
                may_retry = reports is None
                return activity

    watch = ActivityWatch(query)
    for _ in itertools.islice(itertools.count(), reports):
        show(await watch.measure(seconds))


def lines(source: str, interval: Interval, height: int | None = None) -> list[str]:
    """Format a report as text, in at most ``height`` lines."""
    report = interval.as_builtins()
    text = [f"{on_one_line(source)}: the last {interval.seconds:.1f} s"]
    if interval.interrupted:
        text.append("the leader has changed: a part of the interval was not measured")
    if not interval.rows:
        return [*text, "no client is active"]
    clients = [[*_client(rates), *_rates(rates)] for rates in report["clients"]]
    volumes = [[on_one_line(rates["volume"] or "-"), *_rates(rates)] for rates in report["volumes"]]
    if height is not None:
        free = max(4, height - len(text) - 4)  # each table has an empty line and a heading
        volumes = _first(volumes, max(free // 2, free - len(clients)))
        clients = _first(clients, free - len(volumes))
    return [
        *text,
        "",
        *table([["HOST", "SESSION", *RATES], *clients]),
        "",
        *table([["VOLUME", *RATES], *volumes]),
    ]


def _first(rows: list[list[str]], most: int) -> list[list[str]]:
    if len(rows) <= most:
        return rows
    return [*rows[: most - 1], [f"({len(rows) - most + 1:,} more)", *[""] * (len(rows[0]) - 1)]]


def _client(rates: Rates) -> list[str]:
    if rates["session"] is None:
        return ["(others)", "-"]
    return [on_one_line(rates["host"]) or "-", str(rates["session"])]


def _rates(rates: Rates) -> list[str]:
    return [
        _operations(rates["metadata_ops_per_s"]),
        _latency(rates["metadata_latency_ms"]),
        _operations(rates["data_ops_per_s"]),
        _latency(rates["data_latency_ms"]),
        format_size(rates["read_bytes_per_s"]),
        format_size(rates["written_bytes_per_s"]),
    ]


def _operations(rate: float) -> str:
    return f"{rate:.1f}" if 0 < rate < 10 else f"{rate:,.0f}"


def _latency(mean_ms: float | None) -> str:
    return "-" if mean_ms is None else f"{mean_ms:,.2f}"
