"""The names in the trash at cluster version 2. They remain readable until they expire.

A *bin* is an hourly directory in this older format; there is one for each hour and volume. It
preserves the record of a directory with the times from before the removal of its entries.

A bin shows a tree: the removed names, and their ancestor directories. A name whose file has another
link stays hidden until the last link is removed. If a name is removed several times, its earlier
versions are numbered like the backups of cp(1): ``NAME.~1~`` is the first.
"""

import heapq
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind
from ....fs.codec import decode, pack, unpack_stored
from ....fs.errors import Code, TideError
from ....fs.messages.base import Message
from ....fs.messages.meta import Removed
from ....fs.replicated_limits import NAME_MAX_BYTES
from ....fs.snapshot_inodes import TRASH, inode_in, split
from .. import keys
from ..effects import Context, Orphaned
from ..kv import KeyValue
from ..tables.dentries import Dentry, Listed, Names
from ..tables.inode import Inode, decoded
from ..tables.inodes import Inodes
from ..tables.trash_tree import private_mode
from ..tables.xattrs import Xattrs

EARLIER_MAX = 9
"""The limit of earlier versions of a name in a bin: a database removes its journal at each
commit."""
_LIVE = 0
"""The version number of a live directory whose name a removed entry also has."""
_COOKIES = 16
"""The bin's cookies for each directory cookie: the name, its earlier versions, a live directory."""

_LEADS = b"z"
"""Prefix of (directory, subdirectory) in a bin: a name below the subdirectory was removed."""
_ALL_BINS = 0
"""In place of an epoch, for keys with the two prefixes below."""
_LEADS_INTO = b"w"
"""Prefix of (directory, epoch): that bin has a name from below the directory."""
_NAMES = b"y"
"""Prefix of the number of names that an inode has in all bins."""


class Bin(Message):
    """The deletions of one hour in one volume. ``removed``: purged, but not swept yet."""

    epoch: int
    number: int
    volume: int
    begun_ns: int
    removed: bool = False


class _Preserved(NamedTuple):
    """A directory as it was before names were removed from it, and its ``change`` after that."""

    inode: Inode
    change: int


class Bins:
    """All bins."""

    def __init__(self, kv: KeyValue, inodes: Inodes, names: Names, xattrs: Xattrs) -> None:
        self._kv = kv
        self._inodes = inodes
        self._names = names
        self._xattrs = xattrs
        self._bins = [decode(Bin, packed) for _, packed in kv.scan(keys.BIN)]

    @property
    def live(self) -> Sequence[Bin]:
        """The bins that are not purged, the oldest first."""
        return [trash_bin for trash_bin in self._bins if not trash_bin.removed]

    def numbered(self, number: int) -> Bin | None:
        """The unpurged bin with this number."""
        return next((trash_bin for trash_bin in self.live if trash_bin.number == number), None)

    def require(self, number: int) -> Bin:
        """The bin with this number. STALE_HANDLE: it was purged."""
        found = self.numbered(number)
        if found is None:
            raise TideError(Code.STALE_HANDLE, "this part of the trash was purged")
        return found

    def count_in(self, volume: int) -> int:
        """The number of unpurged bins of a volume."""
        return sum(trash_bin.volume == volume for trash_bin in self.live)

    def _put(self, record: Bin) -> None:
        self._kv.put(keys.numbered(keys.BIN, record.epoch), pack(record))
        others = [trash_bin for trash_bin in self._bins if trash_bin.epoch != record.epoch]
        self._bins = sorted([*others, record], key=lambda trash_bin: trash_bin.epoch)

    def purge(self, epoch: int) -> None:
        """Hide a bin, if it exists; ``sweep`` deletes its records."""
        for trash_bin in self.live:
            if trash_bin.epoch == epoch:
                self._put(replace(trash_bin, removed=True))

    def purge_volume(self, volume: int) -> None:
        """Purge all bins of a volume."""
        for trash_bin in self.live:
            if trash_bin.volume == volume:
                self._put(replace(trash_bin, removed=True))

    @property
    def has_removed(self) -> bool:
        """Whether there is anything to sweep."""
        return any(trash_bin.removed for trash_bin in self._bins)

    # --- deletions

    def record_removal(
        self, directory: Inode, name: bytes, dentry: Dentry, context: Context, skipped: int = 0
    ) -> None:
        """Record a directory that is about to be removed or replaced, in the bins that have names
        from below it, except that with the epoch ``skipped``."""
        if not self._bins or dentry.kind != Kind.DIRECTORY:
            return
        removed = self._inodes.require(dentry.inode)
        for epoch in self._leads_into(removed):
            if epoch != skipped:
                self._add_name(epoch, directory.number, name, dentry, context)
                if self._preserved(_inode_key(epoch, removed.number)) is None:
                    self._preserve_directory(epoch, removed)

    def moved(self, directory: Inode) -> None:
        """Record the new path of a moved directory, so that names removed below it are found
        there."""
        for epoch in self._leads_into(directory):
            self._preserve_path(epoch, directory)

    def _leads_into(self, directory: Inode) -> list[int]:
        """The epochs of the bins that have a name from below a directory."""
        if not self._bins:
            return []
        prefix = keys.binned(_ALL_BINS, keys.numbered(_LEADS_INTO, directory.number))
        found = {keys.last_number(key) for key, _ in self._kv.scan(prefix)}
        return [trash_bin.epoch for trash_bin in self.live if trash_bin.epoch in found]

    def _add_name(
        self, epoch: int, directory: int, name: bytes, dentry: Dentry, context: Context
    ) -> None:
        before = self._find(epoch, directory, name)
        if before is not None:
            self._preserve_earlier(epoch, directory, name, before)
            self._forget_name(epoch, directory, name, before, context)
        spaced = Dentry(dentry.inode, dentry.kind, dentry.cookie * _COOKIES)
        self._put_name(epoch, directory, name, spaced)

    def _preserve_earlier(self, epoch: int, directory: int, name: bytes, dentry: Dentry) -> None:
        """Preserve an earlier version of a name under the next free number, if there is one."""
        for number in range(1, EARLIER_MAX + 1):
            other = _numbered(name, number)
            cookie = dentry.cookie // _COOKIES * _COOKIES + number
            line = keys.binned(epoch, keys.paired(keys.LISTING, directory, cookie))
            if self._find(epoch, directory, other) is None and self._kv.get(line) is None:
                self._put_name(epoch, directory, other, dentry._replace(cookie=cookie))
                return

    def _put_name(self, epoch: int, directory: int, name: bytes, dentry: Dentry) -> None:
        self._kv.put(keys.binned(epoch, keys.named(keys.DENTRY, directory, name)), pack(dentry))
        line = keys.paired(keys.LISTING, directory, dentry.cookie)
        self._kv.put(keys.binned(epoch, line), pack((dentry.inode, name)))
        if dentry.kind != Kind.DIRECTORY:
            self._count(dentry.inode, 1)

    def _preserve_directory(self, epoch: int, directory: Inode) -> None:
        """Preserve a directory's times from before the removal, and the path to it."""
        key = _inode_key(epoch, directory.number)
        preserved = self._preserved(key)
        is_new = preserved is None or preserved.change != directory.change
        inode = directory if is_new or preserved is None else preserved.inode
        self._kv.put(key, pack((inode.packed(), directory.change + 1)))
        for name, value in [*self._xattrs.of(directory.number)] if is_new and inode.xattrs else ():
            xattr = keys.named(keys.XATTR, directory.number, name)
            self._kv.put(keys.binned(epoch, xattr), value)
        if preserved is None:
            self._preserve_path(epoch, directory)

    def _preserve_path(self, epoch: int, directory: Inode) -> None:
        while directory.number != directory.volume:
            edge = keys.binned(epoch, keys.paired(_LEADS, directory.parent, directory.number))
            if self._kv.get(edge) is not None:
                return
            self._kv.put(edge, b"")
            self._kv.put(_into_key(directory.number, epoch), b"")
            directory = self._inodes.require(directory.parent)

    def _preserved(self, key: bytes) -> _Preserved | None:
        packed = self._kv.get(key)
        if packed is None:
            return None
        inode, change = unpack_stored(packed)
        return _Preserved(decoded(inode), change)

    def _count(self, inode: int, more: int) -> int:
        key = _names_key(inode)
        count = self.names_of(inode) + more
        if count:
            self._kv.put(key, pack(count))
        else:
            self._kv.delete(key)
        return count

    def names_of(self, inode: int) -> int:
        """How many names an inode has in the trash."""
        packed = self._kv.get(_names_key(inode))
        return 0 if packed is None else int(unpack_stored(packed))

    # --- reading

    def inode(self, record: Bin, number: int) -> Inode | None:
        """An inode in a bin; None: it is not in the bin, or still has a live name."""
        if self._inodes.is_trashed(number):
            inode = self._inodes.require(number)
            inode.links = self.names_of(number)
            return inode
        preserved = self._preserved(_inode_key(record.epoch, number))
        if preserved is not None:
            return preserved.inode
        alive = self._inodes.get(number)
        is_root = number == record.volume
        return alive if alive is not None and (is_root or self._leads_to(record, alive)) else None

    def _leads_to(self, record: Bin, directory: Inode) -> bool:
        edge = keys.paired(_LEADS, directory.parent, directory.number)
        return self._kv.get(keys.binned(record.epoch, edge)) is not None

    def find(self, record: Bin, directory: int, name: bytes) -> Inode | None:
        """The inode with this name in a directory of a bin."""
        dentry = self._find(record.epoch, directory, name)
        if dentry is not None:
            return self.inode(record, dentry.inode)
        number = self._names.resolve(directory, name)
        if name.endswith(_numbered(b"", _LIVE)):
            ancestors = self._live_ancestors(record, directory, 0)
            number = next((ancestor.inode for ancestor in ancestors if ancestor.name == name), 0)
        alive = self._inodes.get(number)
        if alive is None or alive.kind is not Kind.DIRECTORY or not self._leads_to(record, alive):
            return None
        return self.inode(record, alive.number)

    def listing(self, record: Bin, directory: int, cookie: int) -> Iterator[tuple[Listed, Inode]]:
        """The entries after ``cookie``, by cookie."""
        both = (
            self._removed(record, directory, cookie),
            self._live_ancestors(record, directory, cookie),
        )
        for listed in heapq.merge(*both, key=lambda entry: entry.cookie):
            found = self.inode(record, listed.inode)
            if found is not None:
                yield listed, found

    def _removed(self, record: Bin, directory: int, cookie: int) -> Iterator[Listed]:
        """The names that were removed from a directory."""
        prefix = keys.binned(record.epoch, keys.numbered(keys.LISTING, directory))
        after = keys.binned(record.epoch, keys.paired(keys.LISTING, directory, cookie))
        for key, packed in self._kv.scan(prefix, after):
            inode, name = unpack_stored(packed)
            yield Listed(keys.last_number(key), name, inode)

    def _live_ancestors(self, record: Bin, directory: int, cookie: int) -> Iterator[Listed]:
        """The live subdirectories that are ancestors of a removed name."""
        prefix = keys.binned(record.epoch, keys.numbered(_LEADS, directory))
        leading = {keys.last_number(key) for key, _ in self._kv.scan(prefix)}
        alive = {inode for inode in leading if self._is_in(inode, directory)}
        lines = self._names.listing(directory, max(0, (cookie + 1) // _COOKIES - 1))
        for line in islice((entry for entry in lines if entry.inode in alive), len(alive)):
            is_taken = self._find(record.epoch, directory, line.name) is not None
            name = _numbered(line.name, _LIVE) if is_taken else line.name
            yield Listed((line.cookie + 1) * _COOKIES - 1, name, line.inode)

    def _is_in(self, number: int, directory: int) -> bool:
        inode = self._inodes.get(number)
        return inode is not None and inode.links > 0 and inode.parent == directory

    def xattrs(self, record: Bin, number: int) -> dict[bytes, bytes]:
        """The extended attributes of an inode in a bin."""
        prefix = keys.binned(record.epoch, keys.numbered(keys.XATTR, number))
        start = len(prefix)
        preserved = {key[start:]: value for key, value in self._kv.scan(prefix)}
        return preserved or dict(self._xattrs.of(number))

    # --- removal from the trash

    def decide_discard(self, parent: int, name: bytes) -> Callable[[Context], Message]:
        """The decide phase of the permanent removal of a name. ``parent``: as clients see it."""
        number, directory = split(parent)
        if number == TRASH:
            raise TideError(Code.NOT_PERMITTED, "this directory is purged when it expires")
        where = self.require(number)
        found = self._check_discard(where, directory, name)
        above = self.inode(where, directory)
        if above is None:
            raise TideError(Code.STALE_HANDLE, "this part of the trash was purged")

        def perform(context: Context) -> Message:
            self._discard(where, directory, name, context)
            found.links = 0
            return Removed(in_bin(found.attributes(), where), in_bin(above.attributes(), where))

        return perform

    def _discard(self, record: Bin, directory: int, name: bytes, context: Context) -> None:
        """Remove a name permanently. ``_check_discard`` raises NO_ENTRY or NOT_EMPTY beforehand."""
        dentry = self._find(record.epoch, directory, name)
        assert dentry is not None, "checked before"
        self._forget_name(record.epoch, directory, name, dentry, context)

    def _check_discard(self, record: Bin, directory: int, name: bytes) -> Inode:
        """The inode with this name, if the name can be removed from the trash."""
        dentry = self._find(record.epoch, directory, name)
        found = None if dentry is None else self.inode(record, dentry.inode)
        if found is None:
            raise TideError(Code.NO_ENTRY, "no deleted entry of this name is in the trash")
        if found.kind is Kind.DIRECTORY and next(self.listing(record, found.number, 0), None):
            raise TideError(Code.NOT_EMPTY, "a directory in the trash")
        return found

    def _find(self, epoch: int, directory: int, name: bytes) -> Dentry | None:
        key = keys.binned(epoch, keys.named(keys.DENTRY, directory, name))
        packed = self._kv.get(key)
        return None if packed is None else Dentry(*unpack_stored(packed))

    def _forget_name(
        self, epoch: int, directory: int, name: bytes, dentry: Dentry, context: Context
    ) -> None:
        listing = keys.paired(keys.LISTING, directory, dentry.cookie)
        self._kv.delete(keys.binned(epoch, keys.named(keys.DENTRY, directory, name)))
        self._kv.delete(keys.binned(epoch, listing))
        self._release(dentry, context)

    def _release(self, dentry: Dentry, context: Context) -> None:
        """Account for a removed name. With its last name a file becomes an orphan again; it is
        charged to the trash until it is deleted."""
        number = dentry.inode
        is_last = dentry.kind != Kind.DIRECTORY and not self._count(number, -1)
        if is_last and self._inodes.is_trashed(number):
            self._inodes.begin_unnamed(self._inodes.require(number), linkable=False)
            context.effects.append(Orphaned(number))

    def sweep(self, most: int, context: Context) -> int:
        """Delete up to ``most`` records of removed bins, and return their number."""
        swept = 0
        while swept < most and self.has_removed:
            record = next(trash_bin for trash_bin in self._bins if trash_bin.removed)
            prefix = keys.binned(record.epoch, b"")
            found = list(islice(self._kv.scan(prefix), most - swept))
            for key, packed in found:
                self._kv.delete(key)
                if key.startswith(prefix + keys.DENTRY):
                    self._release(Dentry(*unpack_stored(packed)), context)
                elif key.startswith(prefix + _LEADS):
                    self._kv.delete(_into_key(keys.last_number(key), record.epoch))
            swept += len(found)
            if swept < most:
                self._kv.delete(keys.numbered(keys.BIN, record.epoch))
                self._bins = [
                    trash_bin for trash_bin in self._bins if trash_bin.epoch != record.epoch
                ]
        return swept


def in_bin(attributes: Attributes, where: Bin) -> Attributes:
    """Return the attributes with the number that the inode has in a bin."""
    return replace(attributes, inode=inode_in(where.number, attributes.inode))


def shown_in_bin(attributes: Attributes, where: Bin) -> Attributes:
    """As ``in_bin``, with the permissions by which reads are checked: see `trash_bin_reads.py`."""
    if attributes.inode == where.volume:
        attributes = replace(attributes, mode=attributes.mode & 0o700, has_xattrs=False)
    return in_bin(replace(attributes, mode=private_mode(attributes.kind, attributes.mode)), where)


def _numbered(name: bytes, number: int) -> bytes:
    suffix = b".~%d~" % number
    return name[: NAME_MAX_BYTES - len(suffix)] + suffix


def _inode_key(epoch: int, directory: int) -> bytes:
    return keys.binned(epoch, keys.numbered(keys.INODE, directory))


def _names_key(inode: int) -> bytes:
    return keys.binned(_ALL_BINS, keys.numbered(_NAMES, inode))


def _into_key(directory: int, epoch: int) -> bytes:
    return keys.binned(_ALL_BINS, keys.paired(_LEADS_INTO, directory, epoch))
