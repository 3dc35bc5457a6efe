"""Runs tar and git so that none of their processes outlives an interruption or a time limit."""

import errno
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO

from ...interruption import interruption
from .timer import Timer

POLL_S = 0.1


class NotMeasuredError(Exception):
    """A row has no figure, for the reason in the message."""


class ProgramError(NotMeasuredError):
    """A program exited with an error."""


def run(
    command: Sequence[str],
    directory: Path,
    timer: Timer,
    timeout_s: float,
    *,
    variables: Mapping[str, str] | None = None,
    stdin: IO[bytes] | None = None,
) -> str:
    """Return the output of a program. Of the user's environment it gets only PATH, so that GIT_DIR
    or TAR_OPTIONS cannot direct it to other files."""
    name = command[0]
    try:
        process = subprocess.Popen(
            command,
            cwd=directory,
            env={"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C", **(variables or {})},
            stdin=stdin or subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            errors="replace",
            start_new_session=True,
        )
    except FileNotFoundError as error:
        if error.filename != name:
            raise
        raise NotMeasuredError(f"{name} is not installed") from None
    with process:
        try:
            while (texts := _output(process)) is None:
                interruption.check()
                if timer.seconds() > timeout_s:
                    raise NotMeasuredError(f"{name} needs more time: raise --duration")
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
    output, complaint = texts
    if process.returncode == 0:
        return output
    for number in (errno.ENOSPC, errno.EDQUOT):
        if os.strerror(number) in complaint:
            raise OSError(number, os.strerror(number))
    first_line = complaint.strip().partition("\n")[0]
    raise ProgramError(f"{name} failed with exit code {process.returncode}: {first_line}")


def _output(process: "subprocess.Popen[str]") -> tuple[str, str] | None:
    try:
        return process.communicate(timeout=POLL_S)
    except subprocess.TimeoutExpired:
        return None
