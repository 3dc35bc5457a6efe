"""The operations that upgrade a state: ``Upgrade``, and ``Migrate``.

The migration gives the inodes of versions 0 to 2 what version 3 has added: back references, in a
pass over the listings, and then their usage, in a pass over the inodes. Its cursor is in the
totals, so all members perform the same steps, and a new leader continues where the previous one
stopped.
"""

from itertools import islice

from ...fs.codec import unpack
from ...fs.errors import Code, TideError
from ...fs.releases import THIS_RELEASE
from ...fs.replicated_limits import MIGRATED_AT_ONCE
from ..state import keys
from ..state.effects import Context
from ..state.entries import Migrate, Upgrade
from ..state.operations.access import limit_token
from ..state.operations.registry import unconditional
from ..state.records import CLUSTER_VERSION
from ..state.tables.back_references import key_of
from ..state.tables.catalog import Tables
from ..state.tables.inode import decoded
from .catalog import ReplayTables


def check_version(version: int) -> None:
    """Raise WRONG_PROTOCOL for the cluster version of a later release."""
    if version > CLUSTER_VERSION:
        raise TideError(
            Code.WRONG_PROTOCOL,
            f"the metadata is at cluster version {version}, and TideFS {THIS_RELEASE} knows none"
            f" above {CLUSTER_VERSION}: install the later release again, or restore a copy from"
            " before the upgrade",
        )


@unconditional(Upgrade)
def upgrade(tables: Tables, request: Upgrade, context: Context) -> None:
    """Apply ``Upgrade``. The version only increases, so a repetition changes nothing."""
    check_version(request.version)  # its error ends this process, which must not continue
    if isinstance(tables, ReplayTables):
        totals = tables.totals
        had_people = tables.rules.people
        totals.version = max(totals.version, request.version)
        totals.lease_ms = totals.lease_ms or request.lease_ms
        tables.adopt_rules()
        for access in list(tables.accesses.all()) if tables.rules.people != had_people else ():
            limit_token(tables, access.number, context)
        _continue(tables, context)  # a small cluster needs no further entry


@unconditional(Migrate)
def migrate(tables: Tables, request: Migrate, context: Context) -> None:
    """Apply ``Migrate``."""
    if isinstance(tables, ReplayTables):
        _continue(tables, context)


def _continue(tables: ReplayTables, context: Context) -> None:
    """Visit the next MIGRATED_AT_ONCE records. Afterwards the cursor is empty only at the end."""
    totals = tables.totals
    left = MIGRATED_AT_ONCE
    if totals.migrated_index or not tables.rules.writes_back_references:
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
        totals.migration = b""
        totals.migrated_index = context.log_index
        tables.adopt_rules()


def _next_records(tables: Tables, table: bytes, most: int) -> list[tuple[bytes, bytes]]:
    """Return the records after the cursor, and move the cursor to the last of them."""
    totals = tables.totals
    records = list(islice(tables.kv.scan(table, totals.migration), most))
    if records:
        totals.migration = records[-1][0]
        totals.migrated += len(records)
    return records
