"""How far the sending of the offline log has come, as a restart must know it. Does no I/O."""

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from ....fs.codec import pack
from ....metaserver.state.kv import KeyValue
from ..tree import records
from ..tree.records import ChannelRecord, Sending
from ..tree.tree import decoded
from .stored_settings import StoredSettings


class SendProgress:
    """The batch or transaction whose outcome is unknown, and the session that sends.

    ``sending`` describes a batch of the write-back log or of an earlier release, and ``channel`` a
    transaction of the planner. ``sent`` ends both. Their changes are *frozen*: the servers may have
    applied them, so no optimisation may modify them. The sender also freezes the changes of a plan
    before ``channel`` names them; a restart freezes only those in the two records.
    """

    def __init__(self, kv: KeyValue, settings: StoredSettings) -> None:
        self._kv = kv
        self._settings = settings
        sending = self.sending
        self._frozen = {*(() if sending is None else sending.changes), *self.channel.changes}

    @property
    def is_in_doubt(self) -> bool:
        """Whether the outcome of a batch or a transaction is unknown."""
        return bool(self.channel.effects) or self.sending is not None

    @property
    def sending(self) -> Sending | None:
        """The batch that is in doubt, if any."""
        packed = self._kv.get(records.SENDING)
        return None if packed is None else decoded(Sending, packed)

    def send(self, sending: Sending) -> None:
        """Record a batch that is about to be sent, and freeze its changes."""
        self._kv.put(records.SENDING, pack(sending))
        self.freeze(sending.changes)

    def sent(self) -> None:
        """Record that the outcome of the batch is known, and unfreeze the remaining changes."""
        self._kv.delete(records.SENDING)
        self.note_channel(changes=[], effects=b"")
        self._frozen.clear()

    @property
    def channel(self) -> ChannelRecord:
        """The state of the transactions."""
        packed = self._kv.get(records.CHANNEL)
        return ChannelRecord() if packed is None else decoded(ChannelRecord, packed)

    def note_channel(self, **fields: Any) -> None:
        """Change fields of ``channel``."""
        self._kv.put(records.CHANNEL, pack(replace(self.channel, **fields)))

    @property
    def sender(self) -> int:
        """The session in which changes were last sent; 0: it was closed cleanly."""
        return self._settings.value.sender

    def set_sender(self, session: int) -> None:
        """Record the session in which changes are sent; 0: none."""
        if session != self.sender:
            self._settings.update(sender=session)

    def freeze(self, numbers: Iterable[int]) -> None:
        """Freeze changes in flight, until they leave the log or the batch is ``sent``."""
        self._frozen.update(numbers)

    def unfreeze(self, number: int) -> None:
        """Forget a change that has left the log."""
        self._frozen.discard(number)

    def is_frozen(self, number: int) -> bool:
        """Whether a change is in flight, and must not be modified."""
        return number in self._frozen
