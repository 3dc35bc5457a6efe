"""How the locks on one file restrict its writes. Pure."""

import msgspec


class LockState(msgspec.Struct, frozen=True):
    """A value: all files without locks share ``UNLOCKED``."""

    session: int | None = None
    """The session that holds locks on the file, if any. Changes are sent only in that session."""
    fence: int = 0
    """The fencing token for writes: the highest token of the locks, or its replacement."""

    def held(self, session: int, token: int) -> "LockState":
        """The state after the locks have changed. ``token``: their highest; 0: none is left."""
        assert token >= 0
        return LockState(session, max(self.fence, token)) if token else UNLOCKED

    def raised(self, token: int) -> "LockState":
        """The state with a token that a chunkserver has seen, if that token is higher."""
        return LockState(self.session, max(self.fence, token))

    def in_any_session(self) -> "LockState":
        """The state in which changes may also be sent in a later session."""
        return LockState(None, self.fence)


UNLOCKED = LockState()
