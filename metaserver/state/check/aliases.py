"""Checks the invariants of shared chunks, which `tables/aliases.py` states."""

from collections.abc import Iterator

from ....fs.codec import pack
from ....fs.limits import CHUNK_BYTES
from .. import keys
from ..entries import RecordChange
from ..records import Alias
from ..tables.aliases import reference_key
from ..tables.catalog import Tables
from .finding import Finding, found, unchanged


def check_aliases(tables: Tables) -> Iterator[Finding]:
    """Yield all findings."""
    end = tables.aliases.next_handle
    for handle, alias in tables.aliases.all():
        yield from _check_alias(tables, handle, alias)
        if handle >= end:
            yield found(f"alias {handle:016x}", "its handle has not been issued yet")
    for key, value in tables.kv.scan(keys.REFERENCE):
        handle = keys.last_number(key)
        record = tables.aliases.get(handle)
        if record is None or reference_key(handle, record) != key:
            alias_key = keys.numbered(keys.ALIAS, handle)
            condition = unchanged(alias_key, tables.kv.get(alias_key))
            reason = f"it counts the alias {handle:016x}, which does not share it"
            change = RecordChange(key, value, None)
            yield found(f"chunk {keys.first_number(key)}", reason, condition, change)
    for key, value in tables.kv.scan(keys.BASE):
        record_key = keys.numbered(keys.CHUNK, keys.last_number(key))
        if tables.kv.get(record_key) is None:
            changes = unchanged(record_key, None), RecordChange(key, value, None)
            yield found(f"chunk {keys.last_number(key)}", "it is shared, but is missing", *changes)


def _check_alias(tables: Tables, handle: int, alias: Alias) -> Iterator[Finding]:
    what = f"chunk {alias.base}"
    record = unchanged(keys.numbered(keys.ALIAS, handle), pack(alias))
    sharer = f"index {alias.index} of inode {alias.inode} shares it"
    reference = reference_key(handle, alias)
    mark = keys.numbered(keys.BASE, alias.base)
    if not (tables.retention.is_mapped(handle) or tables.history.is_pinned(handle)):
        yield found(f"alias {handle:016x}", f"it is not mapped, but {sharer}")
    if tables.kv.get(keys.numbered(keys.CHUNK, alias.base)) is None:
        yield found(what, f"it is missing, but {sharer}")
        return
    if tables.kv.get(reference) is None:
        changes = record, RecordChange(reference, None, b"")
        yield found(what, f"it does not count that {sharer}", *changes)
    if tables.kv.get(mark) is None:
        changes = record, RecordChange(mark, None, pack(CHUNK_BYTES))
        yield found(what, f"it can be written in place, but {sharer}", *changes)


def is_shared(tables: Tables, handle: int) -> bool:
    """Whether any alias names a chunk, whatever the references say. This reads all aliases."""
    return any(alias.base == handle for _, alias in tables.aliases.all())
