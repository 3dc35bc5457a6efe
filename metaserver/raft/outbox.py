"""The messages and read results that a member emits with its next Ready. Does no I/O."""

from ...fs.messages.raft import AppendReply, RaftMessage
from .contract import Envelope, ReadReady


class Outbox:
    """Collects messages, separated by whether they may be sent before the local disk is written."""

    def __init__(self, server: int) -> None:
        self._server = server
        self.early: list[Envelope] = []
        """Contains no Appends of an earlier term: a leader creates its Appends with the Ready."""
        self.messages: list[Envelope] = []
        """Messages that wait until the hard state and the records are on disk."""
        self.reads: list[ReadReady] = []

    def send(self, receiver: int, message: RaftMessage) -> None:
        """Queue a message to be sent after the hard state and the records are on disk."""
        self.messages.append(Envelope(self._server, receiver, message))

    def send_early(self, receiver: int, message: RaftMessage) -> None:
        """Queue a message to be sent before the disk write: a leader's messages do not depend on
        it."""
        self.early.append(Envelope(self._server, receiver, message))

    def acknowledge(self, receiver: int, reply: AppendReply) -> None:
        """Queue a reply to an Append. It supersedes a preceding one that waits for the same
        write."""
        if reply.accepted and self.messages:
            _, last_receiver, last, _ = self.messages[-1]
            accepted = isinstance(last, AppendReply) and last.accepted and last.index <= reply.index
            if accepted and last_receiver == receiver:  # same term: older replies were retracted
                self.messages.pop()
        self.send(receiver, reply)

    def retract_acknowledgements(self) -> None:
        """Drop the queued replies to Appends: the log may change before they are sent."""
        self.messages = [m for m in self.messages if not isinstance(m.message, AppendReply)]

    def take_all(self) -> tuple[list[Envelope], list[Envelope], list[ReadReady]]:
        """Remove and return ``early``, ``messages`` and ``reads``."""
        taken = self.early, self.messages, self.reads
        self.early = []
        self.messages = []
        self.reads = []
        return taken

    def __bool__(self) -> bool:
        return bool(self.early or self.messages or self.reads)
