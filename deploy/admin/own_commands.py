"""Helpers for running other ``tidefs`` commands as subprocesses."""

import sys

from ..exits import Failure
from ..local_cluster.processes import exit_code_of


def command(*arguments: str) -> list[str]:
    """The command line of ``tidefs`` with these arguments."""
    return [sys.executable, "-P", "-m", "tidefs.deploy", *arguments]


def failure_of(returncode: int, stderr: str, what: str = "") -> Failure:
    """Build a Failure from the last line of a failed command's standard error (``stderr``).
    ``what``: a prefix for the message."""
    lines = stderr.strip().splitlines() or ["it printed nothing"]
    reason = lines[-1].removeprefix("tidefs: ")
    return Failure(exit_code_of(returncode), f"{what}: {reason}" if what else reason)
