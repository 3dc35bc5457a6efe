"""What the command and its worker processes say to each other, one line at a time. Pure."""

from typing import TypeAlias

from msgspec import Struct

from .checkers.excuses import Usage
from .latencies import Histogram
from .model import Check, Step

WORK, STOP, CHECK = b"work", b"stop", b"check"
"""The orders to a workload process, which follow its ``Setting`` in this sequence."""
JANITOR = "janitor"
"""The first argument of a removal process that the janitor starts."""


class Done(Struct, tag=True):
    """The process has prepared the round, or has stopped its workers. ``omitted``: see
    ``Workload.omitted``."""

    omitted: dict[str, str] = {}


class Progress(Struct, tag=True):
    """The operations since the last message. ``pending``: the operations that have not returned.
    ``needs_time``: see ``Workload.needs_time``. ``excuses``: all that were needed so far."""

    at_s: float
    latencies: Histogram
    pending: list[Step]
    needs_time: bool = False
    excuses: tuple[Usage, ...] = ()


class Checked(Struct, tag=True):
    """The results. This is the last message, and it comes early after a violation."""

    checks: list[Check]


Message: TypeAlias = Done | Progress | Checked
