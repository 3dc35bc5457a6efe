"""The migration to cluster version 3: back references and usage for the older inodes.

Operations maintain back references from ``RaiseVersion`` on. The migration adds the back references
of older names in a pass over the listings, and then counts all inodes in a second pass. Its cursor
is in the totals, so all members perform the same steps, and a new leader continues where the
previous one stopped. Until the second pass has reached an inode, its changes are not counted.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

from ....fs.codec import unpack
from ....fs.replicated_limits import MIGRATED_AT_ONCE
from .. import keys
from ..effects import Context
from ..records import Totals
from ..tables.back_references import key_of
from ..tables.inode import decoded

if TYPE_CHECKING:
    from ..tables.catalog import Tables


def is_migrating(totals: Totals) -> bool:
    """Whether the migration has begun, and is not complete."""
    return totals.rules.writes_back_references and not totals.rules.is_migrated


def has_counted(totals: Totals, inode: int) -> bool:
    """Whether the second pass is in progress, and has reached an inode."""
    cursor = totals.migration
    return cursor[:1] == keys.INODE and keys.numbered(keys.INODE, inode) <= cursor


def continue_migration(tables: Tables, context: Context) -> None:
    """Visit the next MIGRATED_AT_ONCE records, if a migration is in progress."""
    totals = tables.totals
    left = MIGRATED_AT_ONCE
    if not is_migrating(totals):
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
        totals.complete_migration(context.log_index)


def _next_records(tables: Tables, table: bytes, most: int) -> list[tuple[bytes, bytes]]:
    """Return the records after the cursor, and move the cursor to the last of them."""
    totals = tables.totals
    records = list(islice(tables.kv.scan(table, totals.migration), most))
    if records:
        totals.migration = records[-1][0]
        totals.migrated += len(records)
    return records
