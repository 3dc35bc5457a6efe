"""``tidefs crash-test``: check a program's files in each state that a crash could leave."""

import json
from pathlib import Path

import click
import trio
from msgspec.structs import replace

from ....client.modes import DEFAULT_MODE
from ...admin.leader.sources import HELP
from ...fstest.command_line import show
from ...fstest.stress.crash_states import report
from ...fstest.stress.crash_states.checking import FAILURES_MAX
from ...fstest.stress.crash_states.model.crashes import STATES_MAX
from ...fstest.stress.crash_states.run import run as run_test
from ...fstest.stress.crash_states.user_commands import OUTPUT_VARIABLE
from ...fstest.stress.model import StressPlan, Verdict
from ...fstest.stress.workloads.catalogue import RUN
from ...terminal.exits import Exit, Failure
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


@click.command(
    "crash-test",
    help=f"""Find out whether a program survives a crash or a power loss.

    The test records one run of the program in an empty directory, and runs the check in each state
    that a crash could leave there. It gives one verdict for TideFS, and one for any file system on
    which only synced changes are certain. All processes of a command end with it, also daemons.

    \b
    tidefs crash-test --prepare 'echo a >f' --run 'echo b >f' --check 'grep . f'

    Without SOURCE, the run is recorded on a temporary cluster. SOURCE is {HELP}.

    The exit code is 1 if the check fails or hangs in a state, and 8 if the test could not
    finish.""",
)
@click.argument("source", required=False)
@command_option("--prepare", help="A shell command that creates the files before the run.")
@command_option("--run", required=True, help="The shell command of the program.")
@command_option(
    "--check",
    required=True,
    help=f"A shell command that exits with 0 if a state is acceptable. ${OUTPUT_VARIABLE} names a"
    " file with the program's output until the crash.",
)
@click.option(
    "--keep-going",
    is_flag=True,
    help=f"Continue after a failure, and report up to {FAILURES_MAX} kinds of failure per verdict.",
)
@click.option("--duration", default="1m", show_default=True, help="The time limit of each command.")
@click.option(
    "--mode",
    type=ModeChoice(),
    help=f"The consistency mode of the verdict for TideFS. Default: {DEFAULT_MODE}.",
)
@click.option(
    "--seed",
    type=click.IntRange(0, 2**53),
    help=f"Chooses the sample if there are more than {STATES_MAX:,} states. Default: random.",
)
@logs_option
@click.option("--json", "in_json", is_flag=True, help="Print the result as JSON.")
def crash_test(
    source: str | None,
    prepare: str,
    run: str,
    check: str,
    keep_going: bool,
    duration: str,
    mode: str | None,
    seed: int | None,
    logs: Path | None,
    in_json: bool,
) -> None:
    """Run the test, and exit. Arguments are validated before anything is created."""
    check_texts(source, [run], [check, prepare])
    plan = StressPlan(
        source=source or "",
        paths=[],
        mode=mode or DEFAULT_MODE,
        guarantees=mode or DEFAULT_MODE,
        mounts=1,
        workloads=[RUN],
        faults=[],
        commands=[run],
        duration_s=duration_seconds(duration),
        seed=seed_or_random(seed),
        origin=working_directory(),
        check=check,
        crash_states=True,
        prepare=prepare,
    )
    check_temporary_directory()  # the probe of FUSE uses it
    check_fuse()
    if logs is not None:
        plan = replace(plan, logs=created_logs(logs))
    outcome = trio.run(run_test, plan, keep_going)
    if in_json:
        show(json.dumps(report.as_json(outcome), indent=2))
    else:
        show("\n".join(report.lines(outcome)))
    if outcome.is_interrupted and outcome.verdict is Verdict.UNKNOWN:
        raise Failure(Exit.INTERRUPTED, "interrupted")
    raise SystemExit(EXITS[outcome.verdict])
