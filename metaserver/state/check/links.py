"""Compares link counts with names, inode by inode, where their sums differ (``tally.py``)."""

from collections import Counter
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
from .tally import Tally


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
    what, orphan_key = f"inode {inode.number}", keys.numbered(table, inode.number)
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
            changes = [RecordChange(one, tables.kv.get(one), None) for one in (key, line_key)]
            what = f"name {printable(name)} in directory {number}"
            yield found(what, f"directory {directory.number} has another name", *changes)
