"""Turns the errors of the administrative code into the exceptions of the library, and back."""

import errno
from collections.abc import Iterator
from contextlib import contextmanager

from ...client.api.errors import os_error
from ...fs.errors import Code, TideError
from ..terminal.exits import Exit, Failure, failure_of

_BAD_ARGUMENT = frozenset({Code.INVALID, Code.NAME_TOO_LONG})
_OF_EXIT = {
    Exit.USAGE: Code.INVALID,
    Exit.UNREACHABLE: Code.DISCONNECTED,
    Exit.BUSY: Code.IN_USE,
    Exit.CONFIG: Code.BAD_CONFIG,
}
"""For a Failure that has no code."""


@contextmanager
def library_errors() -> Iterator[None]:
    """Raise ValueError for a bad argument, and an OSError for any other Failure or TideError."""
    try:
        yield
    except Failure as failure:
        raise _of_failure(failure) from failure
    except TideError as error:
        described = failure_of(error)
        if described.exit_code == Exit.UNREACHABLE:  # the message of os_error has a remedy
            raise os_error(error) from error
        raise _exception(error, described.message) from error


@contextmanager
def command_errors() -> Iterator[None]:
    """Undo ``library_errors``, because the original error determines the exit code."""
    try:
        yield
    except (OSError, ValueError) as error:
        if isinstance(error.__cause__, Failure | TideError):
            raise error.__cause__ from None
        raise


def _of_failure(failure: Failure) -> Exception:
    code = failure.code or _OF_EXIT.get(Exit(failure.exit_code))
    if code is not None:
        return _exception(TideError(code, failure.in_python), failure.in_python)
    local = failure.__context__  # for example, a cluster directory that the user may not read
    number = local.errno if isinstance(local, OSError) and local.errno else errno.EIO
    return OSError(number, failure.in_python)


def _exception(error: TideError, message: str) -> Exception:
    if error.code in _BAD_ARGUMENT:
        return ValueError(message)
    found = os_error(error)
    return type(found)(found.errno, message)
