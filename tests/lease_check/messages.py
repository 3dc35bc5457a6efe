"""The messages of the model, and the base of its processes."""

from msgspec import Struct

CHANGES = ("change", "commit")
LOGGED = (*CHANGES, "lock", "unlock")
NEXT_SESSION = 10
"""The difference between the numbers of the sessions of one client."""


class Call(Struct, frozen=True):
    """``kind``: read, claim, or one of LOGGED. A commit sends a buffered write."""

    kind: str
    inode: int
    number: int
    session: int


class Reply(Struct, frozen=True):
    """``version``: of the inode; None: the call is refused. ``generation``: of a lock grant."""

    call: Call
    version: int | None
    leased: int = 0
    generation: int = 0


class Process:
    """An event is a tuple: the name of a method, and its arguments. A message is an event of its
    receiver. ``out`` collects the (connection, message) pairs that one event sends, and a
    connection is (client, number)."""

    def __init__(self):
        self.out = []

    def events(self):
        """Yield (cause, event) for what can happen without a message. The cause is ``due`` if the
        event will happen, ``may`` if a program can cause it, or else the name of a fault."""
        raise NotImplementedError
