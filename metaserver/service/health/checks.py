"""All health checks of the leader."""

from collections.abc import Callable, Iterable

from ....fs.messages.health import Alert
from ..leader import Leader

Check = Callable[[Leader], Iterable[Alert]]

CHECKS: tuple[Check, ...] = ()


def alerts(leader: Leader) -> list[Alert]:
    """The findings of all checks."""
    return [alert for check in CHECKS for alert in check(leader)]
