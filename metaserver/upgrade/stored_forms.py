"""Records as older cluster versions store them."""

from typing import Any

import msgspec

from ...fs.attributes import Attributes
from ...fs.messages.base import Message, to_wire
from ...fs.messages.locks import LockAnswer
from ...fs.messages.meta import SessionOpened
from ...fs.messages.modlog import Reintegrated
from ...fs.messages.volumes import Volume
from ..state.records import Totals

_TOTALS_FIELDS = {0: 14, 1: 17, 2: 18}
"""The number of stored fields of the totals, in the versions that lack some."""

_REPLY_FIELDS: dict[type[Message], int] = {
    Attributes: 16,
    LockAnswer: 4,
    Reintegrated: 2,
    SessionOpened: 4,
    Volume: 11,
}
"""The number of fields in release 0.3, of the replies and their parts that have more now."""


def old_totals(totals: Totals) -> tuple[object, ...]:
    """The stored fields of the totals."""
    return msgspec.structs.astuple(totals)[: _TOTALS_FIELDS.get(totals.version)]


def old_fields(reply: Message) -> tuple[object, ...]:
    """The fields that a reply has in release 0.3, at any depth."""
    return tuple(map(_old_value, _own_fields(reply)))


def old_fields_to_wire(reply: Message) -> tuple[object, ...]:
    """Like ``old_fields``, without trailing defaults."""
    return tuple(map(_old_value, to_wire(type(reply)(*_own_fields(reply)))))


def _own_fields(message: Message) -> tuple[object, ...]:
    return msgspec.structs.astuple(message)[: _REPLY_FIELDS.get(type(message))]


def _old_value(value: Any) -> object:
    if isinstance(value, Message):
        return list(old_fields(value))
    return [*map(_old_value, value)] if isinstance(value, list | tuple) else value
