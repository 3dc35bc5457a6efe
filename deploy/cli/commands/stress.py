"""``tidefs stress``: run workloads under faults, and check the guarantees of a mode."""

import json
from collections import Counter
from collections.abc import Callable, Collection
from pathlib import Path

import click
import trio
from msgspec.structs import replace

from ....client.modes import DEFAULT_MODE, MODES
from ....fs import log
from ...admin.leader.sources import HELP
from ...fstest.command_line import SEVERAL, names_in, show
from ...fstest.stress import faults, rounds
from ...fstest.stress.model import COMMAND, StressPlan, Verdict
from ...fstest.stress.outcome import StressOutcome
from ...fstest.stress.report.as_json import as_json
from ...fstest.stress.report.layout import wrapped
from ...fstest.stress.report.page import page
from ...fstest.stress.report.text import brief, lines
from ...fstest.stress.workloads import catalogue
from ...fstest.stress.workloads.reference import syntax
from ...local_cluster.cluster_directory import write_safely
from ...terminal.exits import Exit, Failure
from ..report_file import check_writable
from .crash_test import crash_test
from .mode_choice import ModeChoice
from .stress_options import (
    EXITS,
    check_fuse,
    check_temporary_directory,
    check_texts,
    command_option,
    created_logs,
    duration_seconds,
    logs_option,
    seed_or_random,
    working_directory,
)

ALL = "all"
NONE = "none"
MOUNTS = 3
MOUNTS_MAX = 16
NOT_WITH_CRASH_STATES = {
    "as_if": "--as-if",
    "workloads": "--workload",
    "kinds": "--fault",
    "calls": "--call",
    "paths": "--path",
    "fault_command": "--fault-command",
    "repair_command": "--repair-command",
    "disk_cache": "--disk-cache",
}


def _listing(title: str, summaries: dict[str, str]) -> str:
    return "\n".join(["\b", title, *(f"  {name:<19}{text}" for name, text in summaries.items())])


@click.command(
    help=f"""Run workloads on several mounts while faults are injected, and check that the results
    agree with the guarantees of the mode.

    Without SOURCE, the test runs on a temporary cluster of three metaservers and three
    chunkservers, with all faults. With SOURCE, it works in directories of its own, and injects only
    the faults that --fault names. SOURCE is {HELP}.

    The exit code is 1 if a guarantee was violated, and 8 if a check could not finish.""",
    epilog=_listing(
        "Workloads:", {name: workload.summary for name, workload in catalogue.WORKLOADS.items()}
    )
    + "\n\n"
    + _listing("Faults:", faults.FAULTS),
)
@click.argument("source", required=False)
@click.option(
    "--duration",
    default="1m",
    show_default=True,
    help="How long to run, such as 90s, 5m or 1h. Set-up and the last checks take additional time.",
)
@click.option(
    "--mode",
    type=ModeChoice(),
    help=f"The consistency mode of the mounts. Default: {DEFAULT_MODE}.",
)
@click.option(
    "--as-if",
    type=ModeChoice(),
    help=f"Check the guarantees of this mode. Default: --mode; {DEFAULT_MODE} with --path.",
)
@click.option(
    "--workload",
    "workloads",
    multiple=True,
    metavar="NAME",
    help=f"A workload (see below), or all. {SEVERAL} Default: all, but none with --run.",
)
@click.option(
    "--fault",
    "kinds",
    multiple=True,
    metavar="NAME",
    help=f"A fault (see below), kill or pause for all of that kind, all, or none. {SEVERAL}"
    " Default: all on a temporary cluster, otherwise none.",
)
@click.option(
    "--run",
    "commands",
    multiple=True,
    metavar="COMMAND",
    help="Run this shell command repeatedly on each mount, in a new directory. It must exit with 0."
    " Repeat the option for several commands.",
)
@command_option(
    "--check",
    help="After each repair, run this shell command in the directory of the program of --run. It"
    " must exit with 0: no fault excuses a failure.",
)
@click.option(
    "--crash-states",
    is_flag=True,
    help="Inject no faults, and do what `tidefs crash-test` does with the same options.",
)
@command_option(
    "--prepare",
    help="With --crash-states: a shell command that creates the files which exist before the run.",
)
@click.option(
    "--call",
    "calls",
    multiple=True,
    metavar="CALL",
    help="Run the workload reference with these calls instead of random ones, as in the script that"
    " it prints. Repeat the option for each call. Other workloads and faults default to none.",
)
@click.option(
    "--mounts",
    type=click.IntRange(1, MOUNTS_MAX),
    help=f"The number of mounts. Default: {MOUNTS}.",
)
@click.option(
    "--path",
    "paths",
    multiple=True,
    type=click.Path(exists=True, file_okay=False, writable=True, resolve_path=True),
    metavar="DIRECTORY",
    help="Test any mounted file system. Repeat the option for each mount of the same directory.",
)
@command_option(
    "--fault-command",
    help="With --path: a shell command that injects a fault, every few seconds.",
)
@command_option(
    "--repair-command",
    help="The shell command that undoes --fault-command. It also runs after Ctrl-C or a failure.",
)
@click.option("--disk-cache", is_flag=True, help="Give the mounts a shared, temporary disk cache.")
@click.option(
    "--seed",
    type=click.IntRange(0, 2**53),
    help="The seed of operations and faults; their timing still varies. Default: random.",
)
@click.option(
    "--report",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE.html",
    help="Write an HTML page with the verdict, and latencies and faults over time.",
)
@logs_option
@click.option("--json", "in_json", is_flag=True, help="Print the results as JSON.")
@click.option(
    "--verbose",
    is_flag=True,
    help="Print each fault as it begins, and at the end each check, workload and excuse.",
)
def stress(
    source: str | None,
    duration: str,
    mode: str | None,
    as_if: str | None,
    workloads: tuple[str, ...],
    kinds: tuple[str, ...],
    commands: tuple[str, ...],
    check: str,
    crash_states: bool,
    prepare: str,
    calls: tuple[str, ...],
    mounts: int | None,
    paths: tuple[str, ...],
    fault_command: str,
    repair_command: str,
    disk_cache: bool,
    seed: int | None,
    report: Path | None,
    logs: Path | None,
    in_json: bool,
    verbose: bool,
) -> None:
    """Run the test. Arguments are validated before anything is created."""
    if crash_states:
        _run_crash_test(click.get_current_context())
    elif prepare:
        raise Failure(Exit.USAGE, "--prepare needs --crash-states")
    if paths and (source is not None or mode or mounts):
        raise Failure(
            Exit.USAGE,
            "--path tests existing mounts, and excludes SOURCE, --mode and --mounts; --as-if"
            " selects the guarantees",
        )
    if paths and disk_cache:
        raise Failure(Exit.USAGE, "--path tests existing mounts: leave out --disk-cache")
    check_texts(source, commands, [*paths, check, fault_command, repair_command])
    _check_calls(calls, mode)
    plan = StressPlan(
        source=source or "",
        paths=[*paths],
        mode="" if paths else mode or DEFAULT_MODE,
        guarantees=as_if or mode or DEFAULT_MODE,
        mounts=len(paths) or mounts or MOUNTS,
        workloads=[],
        faults=[],
        commands=[*commands],
        duration_s=duration_seconds(duration),
        seed=seed_or_random(seed),
        origin=working_directory() if commands else "",
        calls=calls,
        check=check,
        fault_command=fault_command,
        repair_command=repair_command,
        disk_cache=disk_cache,
    )
    _check_commands(plan, kinds)
    check_temporary_directory()  # the probes of the machine use it
    plan, omitted = _completed(plan, workloads, kinds)
    if not paths:
        check_fuse()
    if report is not None:
        check_writable(report)
    if logs is not None:
        plan = replace(plan, logs=created_logs(logs))
    _announce(plan, omitted, verbose=verbose)
    # The test's own connections warn of the faults that it injects.
    log.set_up("warning" if verbose else "error")
    outcome = trio.run(rounds.run, plan, omitted, verbose)
    _finish(outcome, report, in_json=in_json, verbose=verbose)


def _run_crash_test(context: click.Context) -> None:
    """Run ``tidefs crash-test`` with the options of this command, and exit."""
    given = context.params
    if len(given["commands"]) != 1 or not given["check"]:
        raise Failure(Exit.USAGE, "--crash-states needs --check, and exactly one --run")
    excluded = [option for name, option in NOT_WITH_CRASH_STATES.items() if given[name]]
    if given["mounts"] not in (None, 1):
        excluded.append("--mounts")
    if excluded:
        raise Failure(
            Exit.USAGE,
            "--crash-states records one run on one mount, without faults: omit"
            f" {', '.join(excluded)}",
        )
    if given["report"]:
        raise Failure(Exit.USAGE, "--crash-states writes no page: omit --report, or use --json")
    shared = {option.name for option in crash_test.params}.intersection(given)
    context.invoke(crash_test, run=given["commands"][0], **{name: given[name] for name in shared})


def _check_commands(plan: StressPlan, kinds: Collection[str]) -> None:
    if plan.check and not plan.commands:
        raise Failure(Exit.USAGE, "--check examines the files of a program: give --run too")
    if bool(plan.fault_command) != bool(plan.repair_command):
        raise Failure(Exit.USAGE, "give both --fault-command and --repair-command")
    if plan.fault_command and (kinds or not plan.paths):
        raise Failure(Exit.USAGE, "--fault-command needs --path, and excludes --fault")


def _check_calls(calls: syntax.Program, mode: str | None) -> None:
    for call in calls:
        try:
            if call not in syntax.EVENTS:
                syntax.parse(call)
            elif not MODES[mode or DEFAULT_MODE].disconnects:
                raise ValueError("this event needs --mode coda")
        except ValueError as error:
            raise Failure(Exit.USAGE, f"--call {call!r}: {error}") from None
    for call in Counter(calls) - Counter(syntax.without_unopened(calls)):
        raise Failure(
            Exit.USAGE, f"--call {call!r}: no earlier call of this process opens the slot"
        )


def _completed(
    plan: StressPlan, workloads: Collection[str], kinds: Collection[str]
) -> tuple[StressPlan, dict[str, str]]:
    """Return the plan with its workloads and faults, and the reason for each omitted one."""
    named = names_in([*workloads, catalogue.REFERENCE] if plan.calls else workloads)
    chosen, omitted = _select(
        "workload",
        named or {NONE if plan.commands else ALL},
        catalogue.WORKLOADS,
        lambda name: (
            catalogue.obstacle(name, plan)
            or ("" if name in named else catalogue.exclusion(name, plan))
        ),
        {},
    )
    if plan.commands:
        chosen.append(catalogue.RUN)
    if not chosen:
        raise Failure(Exit.USAGE, "there is nothing to run: give --workload or --run")
    injected, impossible = _select(
        "fault",
        names_in(kinds) or {ALL if plan.is_temporary and not plan.calls else NONE},
        faults.FAULTS,
        lambda name: faults.obstacle(name, plan),
        faults.GROUPS,
    )
    if plan.fault_command:
        injected.append(COMMAND)
    return replace(plan, workloads=chosen, faults=injected), omitted | impossible


def _select(
    noun: str,
    names: set[str],
    known: Collection[str],
    obstacle: Callable[[str], str],
    groups: dict[str, list[str]],
) -> tuple[list[str], dict[str, str]]:
    """Return the selected names, and why ``all`` or a group omits the others. Raises Failure if a
    name that the user has given is unknown or unusable."""
    for name in sorted(names - {ALL, NONE}):
        if name not in known and name not in groups:
            choices = ", ".join([*known, *groups, ALL, NONE])
            raise Failure(Exit.USAGE, f"there is no {noun} {name!r}; choose from {choices}")
        obstacles = [obstacle(member) for member in groups.get(name, [name])]
        if all(obstacles):
            raise Failure(Exit.MISSING_PREREQUISITE, f"--{noun} {name}: {obstacles[0]}")
    if NONE in names and len(names) > 1:
        raise Failure(Exit.USAGE, f"--{noun} {NONE} excludes other values")
    names = names.union(*(members for group, members in groups.items() if group in names))
    reasons = {name: obstacle(name) for name in known if names & {ALL, name}}
    selected = [name for name, reason in reasons.items() if not reason]
    return selected, {f"{noun} {name}": reason for name, reason in reasons.items() if reason}


def _announce(plan: StressPlan, omitted: dict[str, str], *, verbose: bool) -> None:
    announced = [
        f"seed: {plan.seed}",
        f"workloads: {', '.join(plan.workloads)}",
        f"faults: {', '.join(plan.faults) or NONE}",
        *(f"omitting the {name}: {reason}" for name, reason in omitted.items()),
    ]
    show("\n".join(wrapped(announced if verbose else announced[:1])), err=True)


def _finish(outcome: StressOutcome, report: Path | None, *, in_json: bool, verbose: bool) -> None:
    """Show the results and exit. An interrupted test writes no report."""
    text = lines if verbose else brief
    show(json.dumps(as_json(outcome), indent=2) if in_json else "\n".join(text(outcome)))
    if outcome.is_interrupted and outcome.verdict is not Verdict.VIOLATED:
        raise Failure(Exit.INTERRUPTED, "interrupted")
    if report is not None:
        write_safely(report.absolute(), page(outcome))
        show(f"the report is in {report}", err=True)
    raise SystemExit(EXITS[outcome.verdict])
