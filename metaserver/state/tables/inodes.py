"""The inode table, and the list of orphans.

An orphan is an inode without a name. It is retained, with ``links`` 0, until it is reaped.
"""

from collections.abc import Iterable, Iterator

from ....fs.attributes import Attributes, Kind
from ....fs.errors import Code, TideError
from ....fs.flight_recorder import recorder
from ....fs.ids import ROOT
from ....fs.snapshot_inodes import is_in_snapshot
from .. import keys
from ..effects import Context, Orphaned
from ..kv import KeyValue
from ..records import Totals
from .inode import Inode, decoded
from .known_paths import KnownPaths
from .usage_counting import UsageCounting
from .volumes import Volumes

_LINKABLE = b"\1"


class Inodes:
    """All inodes, by number."""

    def __init__(
        self, kv: KeyValue, totals: Totals, volumes: Volumes, usage: UsageCounting
    ) -> None:
        self._kv = kv
        self._totals = totals
        self._volumes = volumes
        self._usage = usage
        self.paths = KnownPaths()

    def get(self, number: int) -> Inode | None:
        """The inode, or None when it does not exist."""
        if not 0 < number < self._totals.next_inode:
            return None
        packed = self._kv.get(keys.numbered(keys.INODE, number))
        return None if packed is None else decoded(packed)

    def require(self, number: int) -> Inode:
        """The inode; raises STALE_HANDLE if it was deleted, READ_ONLY if it is in a snapshot."""
        if is_in_snapshot(number):
            raise TideError(Code.READ_ONLY, "nothing in a snapshot can be changed")
        inode = self.get(number)
        if inode is None:
            raise TideError(Code.STALE_HANDLE, f"inode {number}")
        return inode

    def attributes_of(self, numbers: Iterable[int]) -> list[Attributes]:
        """The attributes of inodes that have names. Raises STALE_HANDLE if one is missing."""
        found = []
        for number in numbers:
            packed = self._kv.get(keys.numbered(keys.INODE, number))
            found.append((decoded(packed) if packed else self.require(number)).attributes())
        return found

    def directory(self, number: int) -> Inode:
        """A directory; NOT_A_DIRECTORY for any other inode."""
        inode = self.require(number)
        if inode.kind is not Kind.DIRECTORY:
            raise TideError(Code.NOT_A_DIRECTORY, f"inode {number}")
        return inode

    def linked_directory(self, number: int) -> Inode:
        """A directory that has a name; raises NO_ENTRY when it was removed and is only open."""
        inode = self.directory(number)
        if inode.links == 0:
            raise TideError(Code.NO_ENTRY, f"directory {number} was removed")
        return inode

    def file(self, number: int) -> Inode:
        """A regular file; IS_A_DIRECTORY or INVALID for any other inode."""
        inode = self.require(number)
        if inode.kind is Kind.DIRECTORY:
            raise TideError(Code.IS_A_DIRECTORY, f"inode {number}")
        if inode.kind is not Kind.FILE:
            raise TideError(Code.INVALID, f"inode {number} is a {inode.kind.name}, not a file")
        return inode

    def new(
        self,
        kind: Kind,
        mode: int,
        uid: int,
        gid: int,
        time_ns: int,
        number: int = 0,
        volume: int = ROOT,
    ) -> Inode:
        """Create an inode without a name. The caller sets its link count, and stores it.
        ``number``: the number reserved for it, or 0."""
        if not number:
            number = self._totals.next_inode
            self._totals.next_inode += 1
        self._totals.inodes += 1
        self._volumes.count(volume, inodes=1)
        times = time_ns, time_ns, time_ns
        return Inode(number, kind, mode, 0, uid, gid, 0, 0, 0, *times, xattrs=0, volume=volume)

    def put(self, inode: Inode) -> None:
        """Write an inode."""
        if recorder.is_on:
            recorder.record(
                inode.number,
                "inode stored",
                version=inode.data_version,
                size=inode.size,
                change=inode.change,
                links=inode.links,
            )
        if inode.number in self.paths.directories:
            self.paths.stored(inode)
        self._usage.inode_changes(inode.number, inode)
        self._kv.put(keys.numbered(keys.INODE, inode.number), inode.packed())

    def note_content(self, file: Inode) -> None:
        """Record that the contents of a file date from its current data version."""
        file.content_version = file.data_version

    def set_stored(self, inode: Inode, stored_bytes: int) -> None:
        """Set the stored bytes of an inode, and update the usage of its volume and the totals."""
        self._totals.stored_bytes += stored_bytes - inode.stored_bytes
        self._volumes.count(inode.volume, stored_bytes=stored_bytes - inode.stored_bytes)
        inode.stored_bytes = stored_bytes

    def lose_name(self, inode: Inode, context: Context) -> None:
        """Remove a name from an inode; a directory has only one. Without a name it becomes an
        orphan."""
        inode.links = 0 if inode.kind is Kind.DIRECTORY else inode.links - 1
        inode.changed(context.time_ns)
        if inode.links == 0:
            self._kv.put(keys.numbered(keys.ORPHAN, inode.number), b"")
            context.effects.append(Orphaned(inode.number))

    def begin_unnamed(self, inode: Inode, *, linkable: bool) -> None:
        """Make a new inode an orphan, which may get a name later if it is ``linkable``. No
        ``Orphaned`` effect is emitted, because its creator has it open."""
        self._kv.put(keys.numbered(keys.ORPHAN, inode.number), _LINKABLE if linkable else b"")

    def is_linkable(self, inode: Inode) -> bool:
        """Whether an inode may get another name: it has one, or was created to get one later."""
        orphan = keys.numbered(keys.ORPHAN, inode.number)
        return inode.links > 0 or self._kv.get(orphan) == _LINKABLE

    def gain_name(self, inode: Inode, time_ns: int) -> None:
        """Add a name to an inode."""
        if inode.links == 0:
            self._kv.delete(keys.numbered(keys.ORPHAN, inode.number))
        inode.links += 1
        inode.changed(time_ns)

    def is_orphan(self, number: int) -> bool:
        """Whether an inode waits to be reaped."""
        if not 0 < number < self._totals.next_inode:
            return False
        return self._kv.get(keys.numbered(keys.ORPHAN, number)) is not None

    def orphans(self) -> Iterator[int]:
        """All orphans, by number."""
        for key, _ in self._kv.scan(keys.ORPHAN):
            yield keys.last_number(key)

    def is_trashed(self, number: int) -> bool:
        """Whether an inode is in the trash: see `trash.py`."""
        if not 0 < number < self._totals.next_inode:
            return False
        return self._kv.get(keys.numbered(keys.TRASHED, number)) is not None

    is_unwritable = is_trashed
    """Whether a file counts as deleted for a write that names it by its number."""

    def enter_trash(self, inode: Inode) -> None:
        """Move an orphan to the trash, so that it is not reaped."""
        self._kv.delete(keys.numbered(keys.ORPHAN, inode.number))
        self._usage.trash_changes(inode.number, is_trashed=True)
        self._kv.put(keys.numbered(keys.TRASHED, inode.number), b"")

    def leave_trash(self, inode: Inode) -> bool:
        """Unmark an inode that is about to be deleted or restored; return whether it was
        trashed."""
        self._usage.trash_changes(inode.number, is_trashed=False)
        return self._kv.delete(keys.numbered(keys.TRASHED, inode.number))

    def drop_orphan(self, inode: Inode) -> None:
        """Delete an orphan. Its number is never used again."""
        self.set_stored(inode, 0)
        self._totals.inodes -= 1
        self._volumes.count(inode.volume, inodes=-1)
        self._kv.delete(keys.numbered(keys.ORPHAN, inode.number))
        if inode.number in self.paths.directories:
            self.paths.drop(inode.number)
        self._usage.inode_changes(inode.number, None)
        self._kv.delete(keys.numbered(keys.INODE, inode.number))

    def all(self) -> Iterator[Inode]:
        """Every inode, by number."""
        for _, packed in self._kv.scan(keys.INODE):
            yield decoded(packed)
