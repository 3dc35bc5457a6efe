"""``tidefs semantics``: test on a running cluster what each consistency mode guarantees."""

import json
import math
import os
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click
import trio

from ...client.modes import MODES
from ...client.mount.point import check_machine
from ...fs.ports.clock import RealClock
from ..admin.leader.group_view import STATUS_TIMEOUT_MS
from ..admin.leader.sources import HELP
from ..admin.leader.target import Target
from ..console import count, echo
from ..exits import Exit, Failure
from ..fstest.command_line import SEVERAL, selected, show
from ..fstest.semantics import tables
from ..fstest.semantics.as_json import as_json
from ..fstest.semantics.catalogue import CATALOGUE
from ..fstest.semantics.formatting import observed
from ..fstest.semantics.guarantees import MODES as LEASED
from ..fstest.semantics.leader_kills import LeaderKills
from ..fstest.semantics.model import Litmus, Result
from ..fstest.semantics.mounts import mounted
from ..fstest.semantics.page import Heading, page
from ..fstest.semantics.plan import plan_of
from ..fstest.semantics.run import Runner
from ..fstest.semantics.schedule import Schedule
from ..fstest.semantics.tables import overview
from ..fstest.testbed.health import Health
from ..fstest.testbed.janitor import employed
from ..fstest.testbed.together import until_signal
from ..interruption import interruption
from ..local_cluster.cluster_directory import write_safely
from ..local_cluster.mount_refs import use_cluster
from ..report_file import check_writable

ROUNDS = 3
NAME = "tidefs-semantics"
"""The name of this command in the list of mounts that use the cluster."""

_clock = RealClock()


class Selection(NamedTuple):
    """The tests to run. ``judge``: the mode whose guarantees apply; None: each mode is checked
    against its own."""

    tests: Sequence[Litmus]
    modes: Sequence[str]
    rounds: int
    judge: str | None

    def tests_in(self, mode: str) -> list[Litmus]:
        """Return the tests that can be run and evaluated in a mode. Not every mode can work
        offline, for example."""
        needed = {mode, self.judge or mode}
        return [test for test in self.tests if needed <= test.guarantees.keys()]

    @property
    def total(self) -> int:
        """The number of results of a complete run."""
        return sum(len(self.tests_in(mode)) for mode in self.modes)

    def in_order(self, results: Sequence[Result]) -> list[Result]:
        """Sort results by test, and then by mode."""
        return sorted(
            results, key=lambda one: (self.tests.index(one.test), self.modes.index(one.mode))
        )


Publish = Callable[[Sequence[Result]], None]


@click.command(
    help="Test the guarantees of each consistency mode on a running cluster.\n\nThe command"
    " mounts the cluster several times in a temporary directory and runs litmus tests: small"
    " experiments that show when one mount sees the changes of another. The output begins with a"
    " table of tests by modes. For each test it then lists the outcomes and their frequencies, how"
    " long stale data was visible, and how many requests to the servers the steps needed. Tests"
    " run concurrently on separate mounts. They use a new directory in the root of the file"
    " system, which is removed afterwards, also from the trash. After Ctrl-C, the command prints"
    " the results of the finished tests, and writes no report.\n\nExit code 1: an outcome"
    f" occurred that the mode forbids.\n\nSOURCE is {HELP}.",
    epilog="\b\nTests for --only:\n"
    + "\n".join(f"{name}\n    {test.question}" for name, test in CATALOGUE.items()),
)
@click.argument("source", metavar="SOURCE")
@click.option(
    "--modes",
    multiple=True,
    metavar="NAME",
    help=f"A mode to test. {SEVERAL} Default: {','.join(MODES)}.",
)
@click.option(
    "--rounds",
    type=click.IntRange(1, 10_000),
    default=ROUNDS,
    show_default=True,
    help="The number of rounds of each test. Tests with races run several times in each round.",
)
@click.option(
    "--only",
    multiple=True,
    metavar="NAME",
    help=f"A test to run (see below). {SEVERAL} Default: all.",
)
@click.option(
    "--report",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE.html",
    help="Write an HTML page with a timeline of each test in each mode.",
)
@click.option("--json", "in_json", is_flag=True, help="Print all results as JSON.")
@click.option("--steps", is_flag=True, help="Also print the steps of each test with their times.")
@click.option(
    "--kill-leader",
    is_flag=True,
    help="Periodically kill the leader (SIGKILL) between two steps, and restart it. The tests then"
    " run one at a time. SOURCE must be a cluster directory.",
)
@click.option(
    "--as-if",
    type=click.Choice(LEASED),
    help="Check all outcomes against the guarantees of this mode. Default: each tested mode is"
    " checked against its own.",
)
def semantics(
    source: str,
    modes: tuple[str, ...],
    rounds: int,
    only: tuple[str, ...],
    report: Path | None,
    in_json: bool,
    steps: bool,
    kill_leader: bool,
    as_if: str | None,
) -> None:
    """Run the tests. Arguments are validated before anything is mounted."""
    tests = [CATALOGUE[name] for name in selected("--only", "test", only, CATALOGUE)]
    wanted = _checked(Selection(tests, selected("--modes", "mode", modes, MODES), rounds, as_if))
    for test in tests if only else ():
        if not any(test in wanted.tests_in(mode) for mode in wanted.modes):
            echo(f"{test.name} is left out: it needs mode {' or '.join(test.guarantees)}")
    target = Target(source)
    if kill_leader and target.cluster is None:
        raise Failure(
            Exit.USAGE, f"--kill-leader: {source} is not a directory; give the cluster directory"
        )
    check_machine()
    if report is not None:
        check_writable(report)
    directory = None if target.cluster is None else target.cluster.directory

    def publish(results: Sequence[Result]) -> None:
        _show(results, in_json=in_json, steps=steps)
        if len(results) < wanted.total:
            show(f"only {len(results)} of {wanted.total} tests have finished", err=True)
        elif report is not None:
            now = datetime.fromtimestamp(_clock.wall_ns() // 10**9, UTC)
            heading = Heading(target.name, now.strftime("%Y-%m-%d %H:%M UTC"), rounds)
            write_safely(report.absolute(), page(heading, results))
            show(f"the report is in {report}", err=True)
        show("unmounting, and removing the test files ...", err=True)

    with (
        interruption.caught(),
        use_cluster(directory, Path(NAME), echo) if directory else nullcontext(),
    ):
        results = trio.run(_until_interrupted, target, wanted, kill_leader, publish)
    if any(result.forbidden for result in results):
        raise SystemExit(Exit.FAILURE)


def _checked(wanted: Selection) -> Selection:
    """Drop the modes to which no selected test applies. Failure if no mode remains."""
    modes = [mode for mode in wanted.modes if wanted.tests_in(mode)]
    if modes:
        return wanted._replace(modes=modes)
    names = ", ".join(test.name for test in wanted.tests)
    able = [mode for mode in MODES if all(mode in test.guarantees for test in wanted.tests)]
    raise Failure(
        Exit.USAGE,
        f"{names}: only mode {', '.join(able)} can do that; leave out --modes and --as-if",
    )


async def _until_interrupted(
    target: Target, wanted: Selection, kills: bool, publish: Publish
) -> list[Result]:
    signals = 0

    def note_signal() -> None:
        nonlocal signals
        signals += 1
        if signals == 2:
            echo("removing the test files and unmounting; interrupt again to skip the wait")
        elif signals > 2:
            echo(f"{NAME}-* may remain in the root of the file system: remove it yourself")
            os._exit(Exit.INTERRUPTED)  # the janitor unmounts

    async with until_signal(note_signal):
        results = await _run_all(target, wanted, kills, publish)
    if signals:
        raise KeyboardInterrupt
    return results


async def _run_all(
    target: Target, wanted: Selection, kills: bool, publish: Publish
) -> list[Result]:
    """Run every test in every mode, and publish the results before the clean-up.

    With kills, one test runs at a time: a kill must fall between two steps, and appear in the
    timeline of each test that it affects.
    """
    plans = [plan_of(mode, wanted.tests_in(mode), overlap=not kills) for mode in wanted.modes]
    done: list[Result] = []

    def report(result: Result) -> None:
        outcomes = result.skipped or observed(result)
        wrong = " FORBIDDEN" if result.forbidden else ""
        done.append(result)
        echo(f"{len(done)}/{wanted.total} {result.mode}, {result.test.name}: {outcomes}{wrong}")

    async def publish_done() -> None:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(publish, wanted.in_order(done))

    health = Health(target)
    # Without a leader, a mount would block.
    await health.ask(lambda observer: observer.wait_leader(STATUS_TIMEOUT_MS))
    echo(f"mounting {target.name} {count(sum(plan.mounts for plan in plans), 'time')} ...")
    async with (
        employed(NAME, target.cluster.directory if target.cluster else None, echo) as janitor,
        mounted(target, plans, janitor.layout, echo) as site,
        trio.open_nursery() as restarts,
    ):
        faults = LeaderKills(health, janitor, restarts) if kills else None
        trial = partial(_tried, wanted=wanted, kills=kills)
        try:
            await Schedule(site, faults, trial, report).run(plans, overlap=not kills)
        except BaseException:
            if done and trio.current_effective_deadline() == -math.inf:  # interrupted
                await publish_done()
            raise
        if faults:
            echo(f"the leader was killed {count(faults.count, 'time')}")
        await publish_done()
    return done


def _tried(runner: Runner, test: Litmus, mode: str, wanted: Selection, kills: bool) -> Result:
    judge = wanted.judge or mode
    if test.kills and not kills:
        return Result(test, mode, judge, [], "not tried: give --kill-leader")
    times = wanted.rounds * test.repeats
    runs = [runner.run(test, number, measure=number == 0) for number in range(times)]
    return Result(test, mode, judge, runs)


def _show(results: Sequence[Result], *, in_json: bool, steps: bool) -> None:
    if in_json:
        show(json.dumps({"results": as_json(results)}, indent=2))
        return
    show("\n".join(overview(results)) + "\n")
    if steps:
        for result in results:
            show("\n".join(tables.steps(result)) + "\n")
    show("\n".join(tables.summary(results)))
