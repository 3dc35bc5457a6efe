"""The migration to cluster version 3, and the propagation of directory sizes.

Operations maintain back references from ``RaiseVersion`` on. The migration adds the back references
of older names in a pass over the listings, and then counts all inodes in a second pass. Its cursor
is in the totals, so all members perform the same steps, and a new leader continues where the
previous one stopped.
"""

from itertools import islice

from ....fs.codec import unpack
from ....fs.replicated_limits import MIGRATED_AT_ONCE, PROPAGATED_AT_ONCE
from .. import keys
from ..effects import Context
from ..entries import Migrate, PropagateSizes
from ..tables.back_references import key_of
from ..tables.catalog import Tables
from ..tables.inode import decoded
from ..versions import BACK_REFERENCES
from .registry import unconditional


@unconditional(Migrate)
def migrate(tables: Tables, request: Migrate, context: Context) -> None:
    """Apply ``Migrate``."""
    continue_migration(tables, context)


def continue_migration(tables: Tables, context: Context) -> None:
    """Visit the next MIGRATED_AT_ONCE records, if a migration is in progress."""
    totals, left = tables.totals, MIGRATED_AT_ONCE
    if totals.version < BACK_REFERENCES or totals.migrated_index:
        return
    if totals.migration[:1] != keys.INODE:
        for key, packed in _next_records(tables, keys.LISTING, left):
            inode, name = unpack(packed)
            # Bypass the history: older snapshots have no back references to preserve.
            tables.kv.put(key_of(inode, keys.first_number(key), keys.last_number(key)), name)
            left -= 1
        if not left:
            return
        totals.migration = keys.INODE
    for _, packed in _next_records(tables, keys.INODE, left):
        tables.usage.count_first(decoded(packed))
        left -= 1
    if left:
        totals.migration, totals.migrated_index = b"", context.log_index


def _next_records(tables: Tables, table: bytes, most: int) -> list[tuple[bytes, bytes]]:
    """Return the records after the cursor, and move the cursor to the last of them."""
    totals = tables.totals
    records = list(islice(tables.kv.scan(table, totals.migration), most))
    if records:
        totals.migration = records[-1][0]
        totals.migrated += len(records)
    return records


@unconditional(PropagateSizes)
def propagate_sizes(tables: Tables, request: PropagateSizes, context: Context) -> None:
    """Apply ``PropagateSizes``."""
    tables.sizes.propagate(PROPAGATED_AT_ONCE)
