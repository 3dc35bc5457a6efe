"""The limits of this machine, as the leader has last stated them. Does no I/O."""

from collections.abc import Callable

from ...fs.messages.own_access import OwnAccess


class KnownAccess:
    """The leader states them when a session is opened or resumed, before the link is used."""

    def __init__(self) -> None:
        self.now = OwnAccess()
        self.on_change: list[Callable[[], None]] = []

    def learn(self, stated: OwnAccess | None) -> None:
        """None: the reply says nothing about them."""
        if stated is not None and stated != self.now:
            self.now = stated
            for changed in self.on_change:
                changed()
