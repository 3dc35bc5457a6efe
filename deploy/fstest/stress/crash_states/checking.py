"""Runs the check in the crash states of a run. Only for a worker thread of trio."""

import os
import random
import tempfile
from collections.abc import Callable
from pathlib import Path

import trio

from .....client.modes import mode_named
from ....console import count
from ...testbed.process_group import ending, with_output
from ..model import CannotContinueError
from ..workloads.commands import advice_on_command
from ..workloads.file_calls import remove_tree
from . import directories
from .model.calls import FILES, OUTPUT, Run
from .model.crashes import Crash, Search, State
from .model.explanation import explain
from .model.persistence import changes_if_only_synced, changes_in_mode
from .outcome import ONLY_SYNCED, CrashOutcome, FailedState, Judgement
from .recording import described
from .user_commands import UserCommands

RETAINED_PREFIX = "tidefs-crash-state-"


class Checker:
    """Checks each state once, even if both sets of rules permit it.

    Each state is created at ``commands.top``, where the program ran before the unmount. Absolute
    paths that the program has stored thus lead into the state.
    """

    def __init__(
        self, run: Run, commands: UserCommands, seed: int, show: Callable[[str], None]
    ) -> None:
        """``show`` replaces the line of progress."""
        self._run = run
        self._commands = commands
        self._seed = seed
        self._show = show
        self._results: dict[State, tuple[int, str]] = {}
        self._retained: dict[State, str] = {}

    def judge(self, outcome: CrashOutcome) -> None:
        """Fill in the judgements. CannotContinueError."""
        run, (in_mode, only_synced) = self._run, outcome.judgements
        search = Search(run, changes_if_only_synced(run))
        try:
            self._check_without_crash(search)
            self._judge(in_mode, Search(run, changes_in_mode(run, mode_named(in_mode.rules))))
            self._judge(only_synced, search)
        except OSError as error:
            raise CannotContinueError(
                f"A state cannot be created: {described(error)}. Set TMPDIR to a directory that has"
                " space, and supports such files."
            ) from None

    def _check_without_crash(self, search: Search) -> None:
        crash = Crash(len(search.changes) - 1)
        status, output = self._check(search, search.state(crash), crash)
        if status:
            sentence = f"The check failed ({ending(status)}) after a run without a crash."
            advice = advice_on_command(status, "Examine the program and the check.")
            raise CannotContinueError(with_output(f"{sentence} {advice}", output))

    def _judge(self, judgement: Judgement, search: Search) -> None:
        title = "only synced" if judgement.rules == ONLY_SYNCED else f"mode {judgement.rules}"
        for _ in search.steps(random.Random(self._seed).shuffle):
            trio.from_thread.check_cancelled()
            self._show(f"{title}: {count(len(search.found), 'state')} found")
        judgement.states, judgement.is_complete = len(search.found), search.is_complete
        total = f"{judgement.states:,} {'' if search.is_complete else 'sampled '}states"
        for state, crash in search.simplest_first():
            trio.from_thread.check_cancelled()
            self._show(f"{title}: {judgement.checked:,} of {total} checked")
            if self._check(search, state, crash)[0]:
                judgement.failure = self._failure(search, crash)
            judgement.checked += 1
            if judgement.failure is not None:
                return

    def _failure(self, search: Search, found: Crash) -> FailedState:
        def fails(crash: Crash) -> bool:
            return self._check(search, search.state(crash), crash)[0] != 0

        crash = search.simplified(found, fails)
        state = search.state(crash)
        status, output = self._results[state]
        directory = self._retain(search, state, crash)
        return FailedState(explain(search, crash), ending(status), output, directory)

    def _check(self, search: Search, state: State, crash: Crash) -> tuple[int, str]:
        if state not in self._results:
            top = self._commands.top
            try:
                top.mkdir()
                self._create(search, state, crash, top)
                self._results[state] = self._commands.check()
            finally:
                if os.path.lexists(top):
                    remove_tree(top)
        return self._results[state]

    def _retain(self, search: Search, state: State, crash: Crash) -> str:
        """Create the state again, because the check may have changed it."""
        if state not in self._retained:
            self._retained[state] = tempfile.mkdtemp(prefix=RETAINED_PREFIX)
            self._create(search, state, crash, Path(self._retained[state]))
        return self._retained[state]

    def _create(self, search: Search, state: State, crash: Crash, top: Path) -> None:
        directories.create(search.tree(crash), top / FILES)
        (top / OUTPUT).write_bytes(self._run.output[: state.printed_bytes])
