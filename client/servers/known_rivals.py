"""What the leader has told this client about its rivals (`metaserver/sessions/rivals.py`)."""

from collections.abc import Callable

from ...fs.messages.meta import Rivalry


class KnownRivals:
    """The leader's latest statement. It stays valid while the leader is unreachable."""

    def __init__(self, *, exist: bool = True) -> None:
        self.exist = exist
        """Whether another client can create names. That is assumed until a leader has answered."""
        self.on_arrival: list[Callable[[], None]] = []
        """Called when a client that was alone gets a rival."""
        self._version = 0

    def linking(self) -> None:
        """Record that a session is about to be opened or resumed, perhaps with another leader."""
        self._version = 0

    def learn(self, rivalry: Rivalry | None) -> None:
        """Handle a statement. A notice can overtake an earlier reply."""
        if rivalry is None or rivalry.version < self._version:
            return
        has_arrived = rivalry.exists and not self.exist
        self._version = rivalry.version
        self.exist = rivalry.exists
        for arrived in self.on_arrival if has_arrived else ():
            arrived()
