"""Runs ``--prepare``, ``--run`` and ``--check``. Only for a worker thread of trio."""

import random
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import trio

from ...testbed.process_group import Reaper, ending, with_output
from ...testbed.time_source import now_s
from ..model import CannotContinueError, StressPlan
from ..workloads.commands import ORIGIN, advice_on_command, anchored
from .model.calls import FILES, OUTPUT

POLL_S = 0.1
OUTPUT_VARIABLE = "TIDEFS_STRESS_OUTPUT"
_PRINTING_TO_FILE = f'exec sh -c "$0" >> ../{OUTPUT}'


class CommandResult(NamedTuple):
    """``status``: the exit code of a command; None if the command has not ended in time."""

    status: int | None
    output: str

    @property
    def has_failed(self) -> bool:
        """Whether the command has not exited with 0."""
        return self.status != 0


class UserCommands:
    """The commands of a plan. ``top`` contains FILES, in which they run, and OUTPUT."""

    def __init__(self, plan: StressPlan, top: Path) -> None:
        self.top = top
        self._plan = plan
        self._variables = _variables(plan, top)

    def prepare(self) -> None:
        """Run the command of ``--prepare``, if any. CannotContinueError if it fails."""
        if self._plan.prepare:
            self._succeed(self._plan.prepare, ["sh", "-c"], self._variables)

    def run_program(self) -> None:
        """Run the program, which creates OUTPUT. CannotContinueError if it fails."""
        # Python would print an acknowledgement only at its exit, after the syncs that it precedes.
        unbuffered = {**self._variables, "PYTHONUNBUFFERED": "1"}
        self._succeed(self._plan.commands[0], ["sh", "-c", _PRINTING_TO_FILE], unbuffered)

    def check(self, reaper: Reaper) -> CommandResult:
        """Run the check. One reaper serves all checks, because its start costs more than a small
        check. CannotContinueError."""
        with_output_file = {**self._variables, OUTPUT_VARIABLE: str(self.top / OUTPUT)}
        return self._execute(reaper, self._plan.check, ["sh", "-c"], with_output_file)

    def described(self, result: CommandResult) -> str:
        """What a command did that has not succeeded."""
        if result.status is None:
            return f"did not end within {self._plan.duration_s:g} s"
        return f"failed ({ending(result.status)})"

    def obstacle(self, subject: str, result: CommandResult, advice: str) -> CannotContinueError:
        """The error for a command that has not succeeded, although no crash has preceded it."""
        if result.status is None:
            advice = "Start a server in the background, or give a longer --duration."
        else:
            advice = advice_on_command(result.status, advice)
        sentence = f"{subject} {self.described(result)} without a crash. {advice}"
        return CannotContinueError(with_output(sentence, result.output))

    def _succeed(self, command: str, shell: list[str], variables: dict[str, str]) -> None:
        with closing(Reaper()) as reaper:
            result = self._execute(reaper, command, shell, variables)
        if result.has_failed:
            raise self.obstacle(f"`{command}`", result, "Check the command itself.")

    def _execute(
        self, reaper: Reaper, command: str, shell: list[str], variables: dict[str, str]
    ) -> CommandResult:
        line = [*shell, anchored(command, self._plan.origin)]
        deadline_s = now_s() + self._plan.duration_s
        with reaper.running(line, self.top / FILES, variables) as program:
            while (status := program.wait(POLL_S)) is None and now_s() < deadline_s:
                trio.from_thread.check_cancelled()
        if program.survivors:
            raise CannotContinueError(
                f"`{command}` has left processes of another user, which could answer for later"
                f" states: {', '.join(map(str, program.survivors))}. End them, and run the command"
                " without sudo."
            )
        return CommandResult(status, program.output.decode(errors="replace"))


def _variables(plan: StressPlan, top: Path) -> dict[str, str]:
    """The variables that a test with faults sets too."""
    return {
        "TIDEFS_STRESS_SHARED": str(top / FILES),
        "TIDEFS_STRESS_MOUNT": str(top.parent),
        "TIDEFS_STRESS_SEED": str(random.Random(plan.seed).randrange(1, 1 << 31)),
        ORIGIN: plan.origin,
    }
