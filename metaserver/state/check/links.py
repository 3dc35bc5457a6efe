"""Compares link counts with names, for very many inodes in little memory.

To check that each inode has as many names as links, each side sums a hash of the inode number
multiplied by the count. For a range of inodes, the two sums are equal if all counts are equal, and
otherwise almost never. Only the inodes in unequal ranges are counted individually, in a second
pass.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator

from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.codec import unpack
from ....fs.ids import ROOT
from .. import keys
from ..entries import CorrectRecords, Reconnect, RecordChange
from ..records import VolumeRecord
from ..tables.catalog import Tables
from ..tables.dentries import Dentry, printable
from ..tables.inode import Inode, decoded
from .finding import Finding, found

RANGES_MAX = 1 << 16
COUNTED_MAX = 1 << 19
"""The maximum number of inodes that are counted individually."""
_SALT = 0x5F1C


class Tally:
    """The difference between two counts of each inode."""

    def __init__(self, numbers_end: int) -> None:
        """All inode numbers are below ``numbers_end``."""
        self._span = numbers_end // RANGES_MAX + 1
        self._sums: defaultdict[int, int] = defaultdict(int)
        self._suspects: set[int] = set()
        self._unequal: frozenset[int] = frozenset()

    def add(self, inode: int, count: int) -> None:
        """Add to the count of an inode. The other side adds negative counts."""
        self._sums[inode // self._span] += count * hash((inode, _SALT))

    def suspect(self, inode: int) -> None:
        """Include an inode in the second pass, whatever the sums are."""
        self._suspects.add(inode // self._span)

    def __contains__(self, inode: int) -> bool:
        """Whether the second pass covers an inode: its counts may differ, and it is within the
        limit."""
        return inode // self._span in self._unequal

    def compare(self) -> list[range]:
        """After the first pass, return the ranges of inodes whose counts may differ, in order."""
        found = {bucket for bucket, difference in self._sums.items() if difference} | self._suspects
        buckets = sorted(found)[: COUNTED_MAX // self._span + 1]
        self._unequal = frozenset(buckets)
        return [range(bucket * self._span, (bucket + 1) * self._span) for bucket in buckets]


def check_links(tables: Tables, names: Tally) -> Iterator[Finding]:
    """Yield all findings. Nothing is read if the sums are equal."""
    ranges = names.compare()
    count: Counter[int] = Counter()
    if ranges:
        count.update(dentry.inode for _, _, dentry in tables.names.all() if dentry.inode in names)
    for numbers in ranges:
        before = keys.numbered(keys.INODE, max(0, numbers.start - 1))
        for _, packed in tables.kv.scan(keys.INODE, before):
            inode = decoded(packed)
            if inode.number >= numbers.stop:
                break
            yield from _check(tables, inode, packed, count[inode.number])
            if inode.kind is Kind.DIRECTORY and count[inode.number] > 1:
                yield from _other_names(tables, inode)


def _check(tables: Tables, inode: Inode, packed: bytes, names: int) -> Iterator[Finding]:
    """Compare the names of an inode with its links and with the list of orphans."""
    table = keys.TRASHED if tables.inodes.is_trashed(inode.number) else keys.ORPHAN
    what = f"inode {inode.number}"
    orphan_key = keys.numbered(table, inode.number)
    orphan = tables.kv.get(orphan_key)
    is_linked = names > 0 or _is_top(tables, inode)
    if not is_linked and orphan is None:
        repair = Reconnect(inode.number, packed, 0, b"")
        yield Finding(what, f"it has {inode.links} links, and no name", (repair,))
        return
    expected = replace(inode, links=names)
    if inode.kind is Kind.DIRECTORY:
        expected.links = 2 + _subdirectories(tables, inode.number) if is_linked else 0
    changes = []
    if expected != inode:
        expected.change += 1
        changes.append(
            RecordChange(keys.numbered(keys.INODE, inode.number), packed, expected.packed())
        )
    if is_linked and orphan is not None:
        changes.append(RecordChange(orphan_key, orphan, None))
    if changes:
        state = "not an orphan" if orphan is None else "an orphan"
        reason = f"it has {inode.links} links and {names} names, and is {state}"
        yield Finding(what, reason, (CorrectRecords(changes),))


def _is_top(tables: Tables, inode: Inode) -> bool:
    """Whether the inode is the root of an existing volume that needs no name."""
    if inode.number == ROOT:
        return True
    if inode.number != inode.volume or inode.mounted_in:
        return False
    packed = tables.kv.get(keys.numbered(keys.VOLUME, inode.number))
    orphan = tables.kv.get(keys.numbered(keys.ORPHAN, inode.number))
    return packed is not None and not (VolumeRecord(*unpack(packed)).removed and orphan is not None)


def _subdirectories(tables: Tables, number: int) -> int:
    below = tables.kv.scan(keys.numbered(keys.DENTRY, number))
    return sum(Dentry(*unpack(packed)).kind == Kind.DIRECTORY for _, packed in below)


def _other_names(tables: Tables, directory: Inode) -> Iterator[Finding]:
    """A directory has one name, in its parent. If that name exists, the repair removes the
    others."""
    entries = [
        (number, name, dentry)
        for number, name, dentry in tables.names.all()
        if dentry.inode == directory.number
    ]
    own = next((entry for entry in entries if entry[0] == directory.parent), None)
    for entry in entries if own is not None else ():
        if entry is not own:
            number, name, dentry = entry
            key = keys.named(keys.DENTRY, number, name)
            line_key = keys.paired(keys.LISTING, number, dentry.cookie)
            changes = [
                RecordChange(record_key, tables.kv.get(record_key), None)
                for record_key in (key, line_key)
            ]
            what = f"name {printable(name)} in directory {number}"
            yield found(what, f"directory {directory.number} has another name", *changes)
