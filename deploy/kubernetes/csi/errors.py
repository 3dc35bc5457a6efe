"""The failure of a call, and the status code for each error of TideFS."""

import errno
import logging

from grpc import StatusCode

from ....fs.errors import TideError
from ...terminal.exits import Exit, Failure, failure_of

log = logging.getLogger(__name__)

_OF_EXIT: dict[int, StatusCode] = {
    Exit.USAGE: StatusCode.INVALID_ARGUMENT,
    Exit.UNREACHABLE: StatusCode.UNAVAILABLE,
    Exit.BUSY: StatusCode.FAILED_PRECONDITION,
    Exit.MISSING_PREREQUISITE: StatusCode.FAILED_PRECONDITION,
    Exit.CONFIG: StatusCode.FAILED_PRECONDITION,
}
NO_SPACE = (errno.ENOSPC, errno.EDQUOT)


class CallError(Exception):
    """A call has failed. Kubernetes shows ``message`` to the owner of the claim or the pod."""

    def __init__(self, code: StatusCode, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


def invalid(message: str) -> CallError:
    """The error for a field that is missing or has a bad value."""
    return CallError(StatusCode.INVALID_ARGUMENT, message)


def of_exit_code(exit_code: int, message: str) -> CallError:
    """The error for a failed ``tidefs`` command."""
    return CallError(_OF_EXIT.get(exit_code, StatusCode.INTERNAL), message)


def call_error(error: Exception) -> CallError:
    """The error that the caller receives for any exception."""
    if isinstance(error, TideError):
        error = failure_of(error)
    if isinstance(error, CallError):
        return error
    if isinstance(error, Failure):
        return of_exit_code(error.exit_code, error.message)
    if isinstance(error, OSError):
        return _of_os_error(error)
    if isinstance(error, ValueError):  # from the library: a refused value, or the driver stops
        is_refused = isinstance(error.__cause__, Failure | TideError)
        return invalid(str(error)) if is_refused else CallError(StatusCode.INTERNAL, str(error))
    log.error("a call failed unexpectedly", exc_info=error)
    return CallError(StatusCode.INTERNAL, f"{type(error).__name__}: {error}; see the driver's log")


def _of_os_error(error: OSError) -> CallError:
    message = ": ".join(str(part) for part in (error.filename, error.strerror or error) if part)
    if isinstance(error, FileNotFoundError):
        # The message lists the volumes of other users, so only the log receives it.
        log.warning("%s", message)
        message = "a volume, snapshot or file has disappeared (see the driver's log): try again"
        return CallError(StatusCode.ABORTED, message)
    code = StatusCode.RESOURCE_EXHAUSTED if error.errno in NO_SPACE else StatusCode.INTERNAL
    if isinstance(error, ConnectionError | TimeoutError):
        code = StatusCode.UNAVAILABLE
    elif isinstance(error, PermissionError):
        code = StatusCode.PERMISSION_DENIED
    elif isinstance(error, FileExistsError):
        code = StatusCode.ABORTED  # another driver was faster, and a repetition finds its result
    return CallError(code, message)
