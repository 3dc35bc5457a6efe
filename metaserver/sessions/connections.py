"""Maps each session to its connection. A session has at most one connection at a time."""

from ...fs.errors import Code, TideError
from ...fs.messages.base import Notice
from ...fs.rpc.peer import Peer

_MOVED = "its session continues on another connection"


class SessionConnections:
    """The session connections of one leader."""

    def __init__(self) -> None:
        self._session_of: dict[Peer, int] = {}
        self._peer_of: dict[int, Peer] = {}
        self._latest: dict[int, int] = {}
        """By session, the number of its latest connection, even if that is closed."""

    def session_on(self, peer: Peer) -> int:
        """The session that was last opened or resumed on this connection, or 0."""
        return self._session_of.get(peer, 0)

    def peer_of(self, session: int) -> Peer | None:
        """The connection of a session, or None while it is disconnected."""
        return self._peer_of.get(session)

    def peers(self) -> list[Peer]:
        """The connections of all connected sessions."""
        return list(dict.fromkeys(self._peer_of.values()))

    def check_not_superseded(self, session: int, peer: Peer) -> None:
        """Close a connection that is older than the session's latest, and raise DISCONNECTED. A
        delayed request on it must not end the leases that the client has received since."""
        if peer.number < self._latest.get(session, 0):
            peer.close(_MOVED)
            raise TideError(Code.DISCONNECTED, _MOVED)

    def bind(self, session: int, peer: Peer) -> bool:
        """Bind the session to this connection. Return whether the binding is new.

        The old connection is closed, so that its requests in flight cannot undo what the session
        reports now.
        """
        before = self._peer_of.get(session)
        if before is not None and before is not peer:
            before.close(_MOVED)
        self._latest[session] = peer.number
        if peer.closed:
            self._peer_of.pop(session, None)
        else:
            self._session_of[peer] = session
            self._peer_of[session] = peer
        return before is not peer

    def drop(self, peer: Peer) -> None:
        """Forget a closed connection."""
        session = self._session_of.pop(peer, 0)
        if self._peer_of.get(session) is peer:
            del self._peer_of[session]

    def end(self, session: int) -> None:
        """Forget the order of the connections of an ended session."""
        self._latest.pop(session, None)

    def notify(self, session: int, notice: Notice) -> None:
        """Send a notification to a session if it is connected. A notification may be lost."""
        peer = self._peer_of.get(session)
        if peer is not None:
            peer.notify(notice)
