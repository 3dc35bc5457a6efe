"""What the leader may log while the group may have members of an earlier release."""

from typing import Any

from msgspec.structs import replace

from ....fs.errors import Code, TideError
from ....fs.messages.meta import Change, ShareData
from ....fs.messages.modlog import BatchedChange, Reintegrate
from ....fs.messages.replace import Replace
from ....fs.messages.tails import CloseTail, OpenTail
from ..operations.checks import writes_to_trash
from ..tables.catalog import Tables
from .refusals import check_available


def for_older_members(tables: Tables, request: Change[Any]) -> Change[Any]:
    """Return a client's change in a form that every member can apply, or raise TideError."""
    if isinstance(request, Replace | OpenTail | CloseTail | ShareData):
        # The precheck refuses these too, but may not have been conclusive.
        check_available(tables.totals.rules, type(request))
    return _batch_for(tables, request) if isinstance(request, Reintegrate) else request


def _batch_for(tables: Tables, batch: Reintegrate) -> Reintegrate:
    rules = tables.totals.rules
    if any(batched.method == ShareData.METHOD for batched in batch.changes):
        check_available(rules, ShareData)
    if batch.guards is not None and not rules.transactions:
        raise TideError(
            Code.NOT_SUPPORTED, "a transaction needs release 0.4 or later on all metaservers"
        )
    if batch.closes and not rules.closes_in_batches:  # members may not know the field
        batch = replace(batch, closes=[])
    if rules.unchanged_in_trash:
        return batch
    return replace(batch, changes=[_diverted(tables, batched) for batched in batch.changes])


def _diverted(tables: Tables, batched: BatchedChange) -> BatchedChange:
    """A correct client may write to a file that was deleted meanwhile. Where ``apply`` would write
    to the trash, the change gets inode 0 instead, so that only that change is refused."""
    if not writes_to_trash(tables, batched.request):
        return batched
    return replace(batched, fields=[0, *batched.fields[1:]])
