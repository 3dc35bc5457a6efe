"""The error for the changes of a process that has lost a lock."""

from ...fs.errors import Code, TideError


def fenced(what: object) -> TideError:
    """The error for a change that is refused or dropped."""
    return TideError(Code.FENCED, f"{what}: its process held a lock when the session expired")
