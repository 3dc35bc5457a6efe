"""Records as the releases of older cluster versions store them."""

import msgspec

from ....fs.errors import TideError
from ....fs.messages.base import Message, in_version_1
from ..records import Totals

_FIRST_OMITTED = {0: "_version", 1: "snapshot", 2: "migration"}
"""The first field of the totals that the release of each cluster version cannot read."""


def earlier_totals(totals: Totals) -> tuple[object, ...]:
    """The stored fields of the totals, without the rule ``all_totals_stored``."""
    count = Totals.__struct_fields__.index(_FIRST_OMITTED[totals.version])
    return msgspec.structs.astuple(totals)[:count]


def reply_with_texts(reply: Message | TideError) -> tuple[object, ...] | TideError:
    """The cached reply, without the rule ``error_codes_only``."""
    if isinstance(reply, TideError):
        return reply
    return tuple(in_version_1(reply, msgspec.structs.astuple(reply)))
