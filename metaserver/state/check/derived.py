"""Checks the derived records: back references, directory sizes, and the usage of owners. Pure.

The migration to cluster version 3 creates these records, so they are checked once it is complete.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from ....fs.attributes import Kind
from ....fs.codec import unpack
from .. import keys
from ..entries import CorrectUsage, RecordChange
from ..tables import back_references, owner_usage
from ..tables.catalog import Tables
from ..tables.inode import decoded
from ..tables.owner_usage import Owner, owners_of
from ..tables.tree_sizes import WIDTH, size_of
from .finding import Finding, found, unchanged


def check_derived(tables: Tables) -> Iterator[Finding]:
    """Yield all findings."""
    if tables.totals.migrated_index:
        yield from _back_references(tables)
        yield from _sizes(tables)
        yield from _owners(tables)


def _back_references(tables: Tables) -> Iterator[Finding]:
    kv = tables.kv
    for key, packed in kv.scan(keys.LISTING):
        (inode, name), directory = unpack(packed), keys.first_number(key)
        reference = back_references.key_of(inode, directory, keys.last_number(key))
        if (stored := kv.get(reference)) != name:
            reason = f"it does not refer to its name in directory {directory}"
            changes = unchanged(key, packed), RecordChange(reference, stored, name)
            yield found(f"inode {inode}", reason, *changes)
    for key, name in kv.scan(keys.BACK_REFERENCE):
        inode, line_key = keys.first_number(key), keys.LISTING + key[9:]
        line = kv.get(line_key)
        if line is None or unpack(line)[0] != inode:
            reason = f"it refers to a name that directory {keys.first_number(line_key)} lacks"
            changes = unchanged(line_key, line), RecordChange(key, name, None)
            yield found(f"inode {inode}", reason, *changes)


def _sizes(tables: Tables) -> Iterator[Finding]:
    for _, packed in tables.kv.scan(keys.INODE):
        inode = decoded(packed)
        if inode.kind is not Kind.DIRECTORY:
            continue
        number = inode.number
        size, reported = tables.sizes.of(number), tables.sizes.reported(number)
        missing = _difference(_counted_size(tables, number), size)
        is_marked = tables.kv.get(keys.numbered(keys.UNREPORTED, number)) is not None
        if any(missing) or (size != reported and not is_marked):
            repair = CorrectUsage(number, [*map(str, missing)], [])
            yield Finding(f"directory {number}", "its recursive size is wrong", (repair,))


def _counted_size(tables: Tables, directory: int) -> list[int]:
    total = [0] * WIDTH
    for listed in tables.names.listing(directory, 0):
        inode = tables.inodes.get(listed.inode)
        primary = next(tables.back_references.of(listed.inode), None)
        if inode is not None and primary is not None and primary[:2] == (directory, listed.cookie):
            parts = total, size_of(inode), tables.sizes.reported(inode.number)
            total = [sum(column) for column in zip(*parts, strict=True)]
    return total


def _owners(tables: Tables) -> Iterator[Finding]:
    counted: defaultdict[Owner, list[int]] = defaultdict(lambda: [0, 0])
    for inode in tables.inodes.all():
        for owner in () if tables.inodes.is_trashed(inode.number) else owners_of(inode):
            counted[owner][0] += inode.stored_bytes
            counted[owner][1] += 1
    for owner in sorted({*counted, *tables.owners.owners()}):
        missing = _difference(counted[owner], tables.owners.of(owner))
        if any(missing):
            kind = owner_usage.OwnerKind(owner.kind).name.lower()
            repair = CorrectUsage(0, [*map(str, missing)], [*map(int, owner)])
            what = f"{kind} {owner.id} in volume {owner.volume}"
            yield Finding(what, "the usage for its quota is wrong", (repair,))


def _difference(expected: Sequence[int], stored: Sequence[int]) -> list[int]:
    return [one - other for one, other in zip(expected, stored, strict=True)]
