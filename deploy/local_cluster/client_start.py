"""Starts the client of a mount as a child process, for the commands that test a cluster."""

import os
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from ..exits import Exit, Failure
from .processes import exit_code_of, last_log_line, spawn

STARTS_PER_CPU = 3
"""The number of clients that start concurrently. With more, a connection attempt could time out on
a slow machine."""


class StartingClient(NamedTuple):
    """A client that is mounting. The descriptor ``ready``, which the caller must close, yields data
    when the mount is usable, and the end of the file if the process exits instead."""

    process: subprocess.Popen[bytes]
    ready: int


def starts_max() -> int:
    """How many clients may start concurrently."""
    return STARTS_PER_CPU * len(os.sched_getaffinity(0))


def start_client(
    arguments: Sequence[str], log: Path, environment: Mapping[str, str] | None = None
) -> StartingClient:
    """Start ``tidefs mount ARGUMENTS`` in its own session, in the directory of ``log``."""
    reader, writer = os.pipe()
    words = ["mount", *arguments, "--foreground", "--ready-descriptor", str(writer)]
    try:
        process = spawn(words, log.parent, log, keep=[writer], environment=environment)
    except BaseException:
        os.close(reader)
        raise
    finally:
        os.close(writer)
    return StartingClient(process, reader)


def mount_failure(what: str, returncode: int, log: Path) -> Failure:
    """The Failure for a client that has exited without mounting ``what``."""
    return Failure(exit_code_of(returncode), f"{what} cannot be mounted: {last_log_line(log, 0)}")


def unwritable_root(reason: str) -> Failure:
    """The Failure for a test that cannot create its directory."""
    return Failure(
        Exit.MISSING_PREREQUISITE,
        f"cannot create a directory in the root of the file system ({reason}): run the command as a"
        " user who may write there; if the access of this machine is limited with --user, as that"
        " user",
    )
