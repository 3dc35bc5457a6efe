"""What a machine learns of its own access."""

from .base import Message

ANY_USER = -1
"""In place of a user id: the machine acts as any user, including root."""
ANY_BUT_ROOT = -2
"""In place of a user id: the machine is shared."""


class OwnAccess(Message):
    """The present limits of a machine: see ``Access``. ``volume`` is ``Access.root``. ``gid``: the
    primary group of a personal machine's user; None on any other machine."""

    volume: int = 0
    read_only: bool = False
    uid: int = ANY_USER
    groups: tuple[int, ...] = ()
    until_s: int = 0
    gid: int | None = None

    @property
    def is_limited(self) -> bool:
        """Whether the servers check each request of the machine against restrictions."""
        return bool(self.volume) or self.read_only or self.uid != ANY_USER

    @property
    def ids(self) -> tuple[int, ...]:
        """The user, then the groups."""
        return (self.uid, *self.groups)
