"""Runs ``--prepare``, ``--run`` and ``--check``. Only for a worker thread of trio."""

import random
from pathlib import Path

import trio

from ...testbed.process_group import ending, running, with_output
from ...testbed.time_source import now_s
from ..model import CannotContinueError, Plan
from ..workloads.commands import ORIGIN, advice_on_command, anchored
from .model.calls import FILES, OUTPUT

POLL_S = 0.1
OUTPUT_VARIABLE = "TIDEFS_STRESS_OUTPUT"
_PRINTING_TO_FILE = f'exec sh -c "$0" >> ../{OUTPUT}'


class UserCommands:
    """The commands of a plan. ``top`` contains FILES, in which they run, and OUTPUT."""

    def __init__(self, plan: Plan, top: Path) -> None:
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

    def check(self) -> tuple[int, str]:
        """The exit code and the output of the check. CannotContinueError if it does not end."""
        with_output_file = {**self._variables, OUTPUT_VARIABLE: str(self.top / OUTPUT)}
        return self._execute(self._plan.check, ["sh", "-c"], with_output_file)

    def _succeed(self, command: str, shell: list[str], variables: dict[str, str]) -> None:
        status, output = self._execute(command, shell, variables)
        if status:
            sentence = f"`{command}` failed ({ending(status)}) without a crash."
            advice = advice_on_command(status, "Check the command itself.")
            raise CannotContinueError(with_output(f"{sentence} {advice}", output))

    def _execute(
        self, command: str, shell: list[str], variables: dict[str, str]
    ) -> tuple[int, str]:
        line = [*shell, anchored(command, self._plan.origin)]
        deadline_s = now_s() + self._plan.duration_s
        with running(line, self.top / FILES, variables) as program:
            while (status := program.wait(POLL_S)) is None and now_s() < deadline_s:
                trio.from_thread.check_cancelled()
        output = program.output.decode(errors="replace")
        if status is None:
            sentence = f"`{command}` did not end within {self._plan.duration_s:g} s."
            raise CannotContinueError(with_output(f"{sentence} Give a longer --duration.", output))
        return status, output


def _variables(plan: Plan, top: Path) -> dict[str, str]:
    """The variables that a test with faults sets too."""
    return {
        "TIDEFS_STRESS_SHARED": str(top / FILES),
        "TIDEFS_STRESS_MOUNT": str(top.parent),
        "TIDEFS_STRESS_SEED": str(random.Random(plan.seed).randrange(1, 1 << 31)),
        ORIGIN: plan.origin,
    }
