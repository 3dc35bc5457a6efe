"""All exit codes of ``tidefs``, and the error that carries one."""

from enum import IntEnum
from typing import IO, Any

import click

from ...fs.errors import Code, TideError


class Exit(IntEnum):
    """The numbers are stable, because scripts use them."""

    OK = 0
    FAILURE = 1
    USAGE = 2
    UNREACHABLE = 3
    BUSY = 4
    MISSING_PREREQUISITE = 5
    FOREIGN = 6
    CONFIG = 7
    PARTIAL = 8
    EXPIRED = 9
    INTERRUPTED = 130


MEANINGS: dict[Exit, str] = {
    Exit.OK: "success; for status: the cluster is healthy",
    Exit.FAILURE: "failure; for status: the cluster has a problem",
    Exit.USAGE: "the command line is invalid",
    Exit.UNREACHABLE: "the cluster is unreachable, or has no leader",
    Exit.BUSY: "a mount point, port, file system or server is in use",
    Exit.MISSING_PREREQUISITE: "this machine lacks /dev/fuse, a permission, space or a program",
    Exit.FOREIGN: "the directory is not a cluster directory, or is damaged",
    Exit.CONFIG: "a configuration is invalid, or an address in it is unusable",
    Exit.PARTIAL: "partial success; the output names what is missing, such as a server",
    Exit.EXPIRED: "the cursor of a watch has expired: some changes cannot be reported",
    Exit.INTERRUPTED: "the command was interrupted",
}
assert set(MEANINGS) == set(Exit), "every exit code has a meaning"

_OF_CODE = {
    Code.NO_ENTRY: Exit.MISSING_PREREQUISITE,
    Code.NOT_A_DIRECTORY: Exit.MISSING_PREREQUISITE,
    Code.NOT_SUPPORTED: Exit.MISSING_PREREQUISITE,
    Code.INVALID: Exit.CONFIG,
    Code.BUSY: Exit.BUSY,
    Code.NOT_PERMITTED: Exit.MISSING_PREREQUISITE,
    Code.ACCESS_DENIED: Exit.MISSING_PREREQUISITE,
    Code.NO_SPACE: Exit.MISSING_PREREQUISITE,
    Code.TIMED_OUT: Exit.UNREACHABLE,
    Code.DISCONNECTED: Exit.UNREACHABLE,
    Code.NOT_LEADER: Exit.UNREACHABLE,
    Code.UNAVAILABLE: Exit.UNREACHABLE,
    Code.WRONG_CLUSTER: Exit.FOREIGN,
    Code.CORRUPT: Exit.FOREIGN,
    Code.FOREIGN_FOLDER: Exit.FOREIGN,
    Code.BAD_CONFIG: Exit.CONFIG,
}


class Failure(click.ClickException):
    """An error message that names the thing, the reason and the remedy.

    For the library, ``code`` selects the exception, and ``in_python`` replaces a message whose
    remedy is an option of a command.
    """

    def __init__(
        self, exit_code: Exit, message: str, *, code: Code | None = None, in_python: str = ""
    ) -> None:
        super().__init__(message)
        self.code = code
        self.in_python = in_python or message
        self.exit_code = exit_code  # type: ignore[misc]  # click reads it from either

    def show(self, file: IO[Any] | None = None) -> None:
        """Print the message on standard error."""
        click.echo(f"tidefs: {self.message}", file=file, err=True)


_REASON_IS_THE_CODE = {
    Code.NO_ENTRY,
    Code.EXISTS,
    Code.NOT_A_DIRECTORY,
    Code.IS_A_DIRECTORY,
    Code.NOT_EMPTY,
    Code.NAME_TOO_LONG,
    Code.NO_SPACE,
    Code.READ_ONLY,
}
"""For these codes the detail names only the thing; for all others it is a complete sentence."""


def failure_of(error: TideError | Failure) -> Failure:
    """The Failure for an expected error."""
    if isinstance(error, Failure):
        return error
    if error.code is Code.SESSION_EXPIRED:
        message = f"{error}. Check the link to the cluster, and repeat the command"
        return Failure(Exit.FAILURE, message)
    named = error.code in _REASON_IS_THE_CODE or not error.detail
    return Failure(_OF_CODE.get(error.code, Exit.FAILURE), str(error) if named else error.detail)


def table() -> str:
    """The exit codes as lines of a help text."""
    return "\n".join(f"{code.value:>5}  {meaning}" for code, meaning in MEANINGS.items())
