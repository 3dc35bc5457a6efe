"""``tidefs bench``: measure the file system of a directory, or compare two."""

import json
import math
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import click

from ....fs.errors import TideError
from ....fs.ports.clock import RealClock
from ....fs.process.quantities import parse_duration
from ...fstest.bench import report
from ...fstest.bench.caches import Caches
from ...fstest.bench.cases import CASES
from ...fstest.bench.place import BenchDirectory
from ...fstest.bench.rounds import BenchPlan, run_rounds
from ...fstest.bench.sizes import LONG, QUICK, STANDARD
from ...fstest.command_line import SEVERAL, selected
from ...machine import probes
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from ...terminal.interruption import interruption

DURATION_S = 60
LONG_ROUNDS = 3

_PATH = click.Path(path_type=Path, readable=False)


@click.command(
    help="Measure the file system of the directory PATH, which need not be TideFS.\n\nThe command"
    " takes about a minute and needs no root. It works in new directories below PATH, verifies the"
    " data that it reads, and removes its files, also from the trash of TideFS. Reads are cold only"
    " with --remount or --drop-caches; the table shows the state of the caches for each row."
    "\n\nExit code 1: the file system returned wrong data or an I/O error. Exit code 8: tar or git"
    " failed, or files could not be removed.",
    epilog="\b\nCases for --only, and their rows:\n"
    + "\n".join(
        click.wrap_text(" ".join(case.rows), 90, f"{name:<13}", " " * 13)
        for name, case in CASES.items()
    ),
)
@click.argument("path", metavar="PATH", type=_PATH)
@click.option(
    "--compare",
    type=_PATH,
    metavar="OTHER_PATH",
    help="Measure this directory in turns with PATH, and print the ratios of the speeds.",
)
@click.option("--json", "in_json", is_flag=True, help="Print the results as JSON.")
@click.option(
    "--duration",
    metavar="TIME",
    help=f"The approximate total time, such as 20s or 5min. Default: {DURATION_S}s.",
)
@click.option(
    "--rounds",
    type=click.IntRange(1, 1000),
    metavar="N",
    help="The number of rounds; each figure is their median. Default: as many as fit the duration.",
)
@click.option(
    "--only",
    multiple=True,
    metavar="NAME",
    help=f"A case to run (see below). {SEVERAL} Default: all.",
)
@click.option("--quick", is_flag=True, help="Run small workloads, by default for one round.")
@click.option(
    "--long",
    is_flag=True,
    help=f"Run the largest workloads, by default for {LONG_ROUNDS} rounds and with no time limit.",
)
@click.option(
    "--remount",
    metavar="COMMAND",
    default="",
    help="A shell command that unmounts and mounts PATH. It runs before each first read.",
)
@click.option(
    "--compare-remount",
    metavar="COMMAND",
    default="",
    help="A shell command that unmounts and mounts OTHER_PATH. It runs before each first read.",
)
@click.option(
    "--drop-caches",
    is_flag=True,
    help="Drop the kernel's caches before each first read. Needs root, and slows down all programs"
    " on this machine.",
)
@click.option("--label", metavar="TEXT", help="The column heading for PATH. Default: PATH.")
def bench(
    path: Path,
    compare: Path | None,
    in_json: bool,
    duration: str | None,
    rounds: int | None,
    only: tuple[str, ...],
    quick: bool,
    long: bool,
    remount: str,
    compare_remount: str,
    drop_caches: bool,
    label: str | None,
) -> None:
    """Check the arguments and the directories, then measure."""
    plan = _plan(only, duration, rounds, quick=quick, long=long)
    if compare_remount and compare is None:
        raise Failure(Exit.USAGE, "--compare-remount needs --compare")
    if drop_caches and (obstacle := probes.drop_caches()):
        raise Failure(Exit.MISSING_PREREQUISITE, f"--drop-caches: {obstacle}, or use --remount")
    places = [BenchDirectory(path, label, Caches(remount, drop_caches))]
    if compare is not None:
        places.append(BenchDirectory(compare, None, Caches(compare_remount, drop_caches)))
        if places[0].device == places[1].device:
            echo(f"{places[0].name} and {places[1].name} are on the same file system")
    # Every loop polls for an interruption, so that none can strike during a removal or a remount.
    with interruption.caught(), interruption.deferred():
        try:
            completed = run_rounds(places, _fitted(plan, places), RealClock())
        except Failure:
            interruption.check()  # a signal can make a system call on a FUSE mount fail
            raise
    rows = report.rows_of(places, plan.cases)
    if in_json:
        click.echo(json.dumps(report.as_json(places, rows, completed), indent=2))
    else:
        click.echo(report.as_text(places, rows, completed))
    _check_complete(places)


def _plan(
    only: Sequence[str], duration: str | None, rounds: int | None, *, quick: bool, long: bool
) -> BenchPlan:
    if quick and long:
        raise Failure(Exit.USAGE, "give either --quick or --long")
    cases = selected("--only", "case", only, CASES)
    duration_s = math.inf if long else DURATION_S
    if duration is not None:
        try:
            duration_s = parse_duration(duration) / 1000
        except TideError as error:
            raise Failure(Exit.USAGE, f"--duration: {error.detail}") from None
    elif rounds is None and (quick or long):
        rounds = 1 if quick else LONG_ROUNDS
    sizes = QUICK if quick else LONG if long else STANDARD
    return BenchPlan(cases, sizes, duration_s, rounds)


def _fitted(plan: BenchPlan, places: Sequence[BenchDirectory]) -> BenchPlan:
    """Check the places, and shrink the stream to the free space of the fullest."""
    stream_mib = min(place.check(plan.sizes) for place in places)
    if stream_mib >= plan.sizes.stream_mib or "stream" not in plan.cases:
        return plan
    echo(f"the large file is limited to {stream_mib} MiB, half of the free space")
    return plan._replace(sizes=replace(plan.sizes, stream_mib=stream_mib))


def _check_complete(places: Sequence[BenchDirectory]) -> None:
    problems = [
        f"{row} on {place.label}: {missing.reason}"
        for place in places
        for row, missing in place.missing.items()
        if missing.is_failure
    ]
    if any(place.leftovers for place in places):
        problems.append("files of the benchmark remain; the messages above name them")
    if problems:
        raise Failure(Exit.PARTIAL, "; ".join(problems))
