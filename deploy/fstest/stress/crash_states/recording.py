"""Runs the program once on a mount that records its calls. Only for a worker thread of trio."""

import os
from pathlib import Path

from .....client import call_trace
from ..model import CannotContinueError
from . import directories
from .model.calls import FILES, OUTPUT, NotModelledError, TracedRun, read_run
from .model.persistence import changes_if_only_synced
from .model.trees import Listing, Trees
from .user_commands import UserCommands


def record(commands: UserCommands, trace: Path) -> TracedRun:
    """``trace``: the file of the mount that has ``commands.top``. CannotContinueError."""
    top = commands.top
    try:
        (top / FILES).mkdir(parents=True)
        commands.prepare()
        commands.run_program()
        (top / OUTPUT).unlink()
        run = read_run(call_trace.decode(trace.read_bytes()), top.name)
        _compare(run, directories.read(top / FILES))
    except NotModelledError as error:
        raise CannotContinueError(str(error)) from None
    except OSError as error:
        raise CannotContinueError(f"The run cannot be recorded: {described(error)}.") from None
    if not any(call.edits for call in run.calls[run.start :]):
        raise CannotContinueError(
            "The program has changed nothing in its working directory. Changes elsewhere are not"
            " recorded: give the program relative paths."
        )
    return run


def _compare(run: TracedRun, real: Listing) -> None:
    """A replay of all calls must give the files on the mount, or else the model lacks an effect."""
    changes = changes_if_only_synced(run)
    modelled = Trees(run, changes).build(range(len(changes))).listing()
    for path in sorted(real.keys() | modelled.keys()):
        if real.get(path) != modelled.get(path):
            raise NotModelledError(
                f"The recorded calls do not explain the final state of {os.fsdecode(path)}. A"
                " process may have outlived the program, or a call has an effect that is not"
                " modelled."
            )


def described(error: OSError) -> str:
    """The file, if the error names one, and the cause."""
    return f"{os.fsdecode(error.filename)}: {error.strerror}" if error.filename else str(error)
