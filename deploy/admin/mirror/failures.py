"""Turns the errors of the clients into Failures, and keeps those of one volume from the others."""

from collections.abc import Iterator
from contextlib import contextmanager

from ....client.api.errors import os_errors
from ...terminal.console import echo
from ...terminal.exits import Exit, Failure
from .sites import MirrorSite
from .walk import explained


class WrongDirection(Failure):
    """A refusal that concerns all volumes, and that no later round can overcome."""

    def __init__(self, message: str) -> None:
        super().__init__(Exit.USAGE, message)


@contextmanager
def failures() -> Iterator[None]:
    """Raise each OSError of the clients as a Failure."""
    try:
        yield
    except OSError as error:
        is_cut = isinstance(error, ConnectionError | TimeoutError)
        raise Failure(Exit.UNREACHABLE if is_cut else Exit.FAILURE, explained(error)) from None


@contextmanager
def volume_step(name: str, failed: dict[str, str], *sites: MirrorSite) -> Iterator[None]:
    """Print the failure of a volume, and add its message to ``failed``."""
    try:
        with failures(), os_errors():
            yield
    except WrongDirection:
        raise
    except Failure as failure:
        echo(f"volume {name} has failed: {failure.message}")
        failed[name] = failure.message
        for site in sites:
            if not site.meta.is_linked or site.session not in (None, site.meta.session):
                raise Failure(
                    Exit.UNREACHABLE,
                    f"the connection to {site.name} was lost. The last complete round is intact:"
                    " check the link and that cluster, and repeat the command",
                ) from None
