"""Serves requests locally in place of the metaservers.

Kistler and Satyanarayanan (1992, section 4.4) call this *emulation*. The state machine of the
metaservers executes each request on the cached part of the tree (`tree.py`). A change is written to
the offline log and its journal before the reply. A request for anything uncached fails with
NOT_CACHED.

File data is in containers (`client/wholefile/`). The journal only records which containers are
unsent.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind, ctime_after_write, referral_epoch
from ....fs.codec import pack
from ....fs.errors import Code, TideError
from ....fs.messages.base import Done, Message, Request
from ....fs.messages.leases import Claim, Claimed, ClaimFree, Confirm, Contents, GetContents, Nodes
from ....fs.messages.locks import LocksGranted
from ....fs.messages.meta import (
    Change,
    Commit,
    Content,
    Create,
    CreateUnnamed,
    EntryReply,
    GetAttributes,
    GetContent,
    GetSpace,
    GetXattr,
    Link,
    Listing,
    ListXattrs,
    Lookup,
    MakeDirectory,
    MakeSymlink,
    Node,
    NoteReadings,
    Open,
    Publish,
    Punch,
    ReadDirectory,
    ReadLink,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    RenameDone,
    RenameFlags,
    ReportFailure,
    ReturnGrants,
    SetAttributes,
    SetXattr,
    Space,
    Unlink,
)
from ....fs.messages.prefetch import GetLayouts, Layouts, Listings, ReadTree
from ....fs.messages.trash import PurgeEntries, Restore
from ....fs.ports.clock import Clock
from ....fs.ports.disk import Disk
from ....metaserver.state import keys
from ....metaserver.state.effects import Context
from ....metaserver.state.entries import Reap
from ....metaserver.state.kv import KeyValue
from ....metaserver.state.operations.registry import decide
from ....metaserver.state.read_requests import READS
from ...cache_format import LOCAL_VERSIONS
from ...modlog.log import Record, SentBatch
from ..tree import records
from ..tree.merger import Named
from ..tree.records import Doubt, Origin
from ..tree.tree import NO_VERSION
from .local_locks import REQUESTS, LocalLocks
from .local_parts import LocalParts
from .volumes import VolumeBoundaries

READ = (Lookup, GetAttributes, ReadLink, ReadDirectory, ListXattrs, GetXattr, Open, GetContent)
CREATING = (Create, CreateUnnamed, MakeDirectory, MakeSymlink)
EMULATED = (*records.METADATA_CHANGES, SetAttributes, CreateUnnamed)
"""The changes that reintegration can send. The state machine would execute others too."""


class Storage(KeyValue, Protocol):
    """The journal (`journal.py`)."""

    def reserve(self, *, accepted: bool = False) -> None:
        """Raise NO_SPACE if the disk may lack space for one more change. ``accepted``: the change
        completes an accepted operation, or frees space."""
        ...

    def unlogged(self) -> list[int]:
        """See ``ExternalContents.unlogged``."""
        ...

    def commit(self) -> None:
        """Make all writes so far survive a process crash."""
        ...

    async def sync(self) -> None:
        """Make all writes so far survive a machine crash."""
        ...


class Emulator:
    """Answers all requests that a mount sends to metaservers."""

    def __init__(
        self,
        storage: Storage,
        parts: LocalParts,
        clock: Clock,
        disk: Disk,
        granted: Callable[[LocksGranted], None],
        edited: Callable[[Change[Any]], None],
    ) -> None:
        """``granted``: see ``LocalLocks``. ``edited``: called with logged changes, including all
        that write data or give a name."""
        self._bases = parts.bases
        self._entries = parts.entries
        self._merger = parts.merger
        self._send_progress = parts.send_progress
        self._unread = parts.unread
        self._xattrs = parts.xattrs
        self._edited = edited
        self.tree = tree = parts.tree
        self.log = parts.log
        self._sets = parts.log.sets
        self._undo = tree.undo
        self.locks = LocalLocks(tree.tables.inodes, self._sets.locked, granted)
        self._volumes = VolumeBoundaries(tree)
        self.unnamed = self._volumes.unnamed
        self._storage = storage
        self._state = tree.state
        self._tables = tree.tables
        self._inodes = tree.tables.inodes
        self._clock = clock
        self._disk = disk
        self._others: dict[type[Request[Any]], Callable[[Any], Message]] = {
            NoteReadings: lambda request: Done(),
            ReportFailure: lambda request: Done(),
            ReturnGrants: lambda request: Done(),
            Claim: lambda request: Claimed(self._require(request.inode)),
            ClaimFree: lambda request: Nodes(self._known(request.inodes)),
            Confirm: lambda request: Nodes(self._known(request.inodes)),
            GetContents: lambda request: Contents([], []),
            GetLayouts: lambda request: Layouts([]),
            ReadTree: lambda request: Listings([], []),
            GetSpace: lambda request: self._space(),
        }

    def answer(self, request: Request[Any], doubt: Doubt | None = None) -> Message:
        """Execute a request; raises NOT_CACHED or any error of the metaservers. ``doubt``:
        the request was sent to the metaservers and is in doubt."""
        other = self._others.get(type(request))
        if other is not None:
            return _leased(other(request))
        if isinstance(request, REQUESTS):
            return self._lock(request)
        if isinstance(request, Change):
            return _leased(self._change(request, doubt))
        if isinstance(request, READ):
            return _leased(self._read(request))
        raise _not_cached(type(request).__name__)

    def _require(self, inode: int) -> Attributes:
        found = self.tree.inode(inode)
        if found is None:
            raise _not_cached(f"inode {inode}")
        return found.attributes()

    def _refuse_referral(self, inode: int) -> None:
        if self.tree.is_referral(inode):
            raise _not_cached(f"{self.tree.path(inode)} is a referral to another cluster")

    def _require_xattrs(self, number: int) -> None:
        inode = self.tree.inode(number)
        if inode is not None and not self.tree.has_xattrs(inode):
            raise _not_cached(f"the extended attributes of {self.tree.path(number)}")

    def _known(self, inodes: Iterable[int]) -> list[Attributes]:
        found = (self.tree.inode(inode) for inode in inodes)
        return [inode.attributes() for inode in found if inode is not None and inode.links]

    def _space(self) -> Space:
        total_bytes, free_bytes = self._disk.space()
        return Space(total_bytes, free_bytes, self._state.totals.inodes)

    # --- reading

    def _read(self, request: Request[Any]) -> Message:
        inode = getattr(request, "parent", 0) or getattr(request, "inode", 0)
        attributes = self._require(inode)
        if isinstance(request, Open | GetContent):
            return Content(attributes, inline=False)
        if isinstance(request, Lookup) and request.name not in (b".", b".."):
            self._refuse_referral(inode)
            found = self.tree.find(inode, request.name)
            if found is None or (not found and self.tree.is_unknown(inode, request.name)):
                raise _not_cached(f"{request.name!r} in {self.tree.path(inode)}")
        elif isinstance(request, GetXattr | ListXattrs):
            self._require_xattrs(inode)
        elif isinstance(request, ReadDirectory):
            self._refuse_referral(inode)  # release 0.4 stores it as complete
            if not self.tree.can_list(inode):
                raise _not_cached(f"the listing of {self.tree.path(inode)}")
        if isinstance(request, Lookup | ReadDirectory) and not self.tree.was_listed(
            inode, attributes.data_version
        ):
            self.tree.guess(inode)
        try:
            message, _ = READS[type(request)](self._state, request)
        except TideError as error:
            if isinstance(request, Lookup) and request.name == b"..":
                return EntryReply(attributes, attributes)  # the top of the cached tree
            if error.code is Code.STALE_HANDLE:  # the entry is cached, but not its inode
                raise _not_cached(error.detail) from None
            raise
        if isinstance(request, ReadLink) and not getattr(message, "target", b""):
            raise _not_cached(f"the target of {self.tree.path(inode)}")
        return self._with_cached_size(request, message) if isinstance(message, Listing) else message

    def _with_cached_size(self, request: Any, page: Listing) -> Listing:
        """A directory stream ends after as many entries as the size of the directory. But the tree
        can have the size of a later version than the entries."""
        directory = page.directory
        if request.cookie or self.tree.was_listed(directory.inode, directory.data_version):
            return page
        size = len(page.entries) if page.end else self.tree.count_names(directory.inode)
        return replace(page, directory=replace(directory, size=size))

    # --- changing

    def log_in_doubt(self, request: Change[Any], doubt: Doubt) -> None:
        """Apply and log a change of names or attributes that a killed mount has sent. The caller
        commits."""
        end = self.log.end
        self._volumes.check(request)
        self._apply_and_log(request, is_in_doubt=True)
        self._record_doubt(end, doubt)

    def _change(self, request: Change[Any], doubt: Doubt | None) -> Message:
        if isinstance(request, Restore):
            raise TideError(
                Code.CROSS_DEVICE, "restoring is not supported offline: mv(1) copies instead"
            )
        if isinstance(request, PurgeEntries):
            raise _not_cached("the trash")
        self.log.check_space(request)
        self._storage.reserve(accepted=isinstance(request, Unlink | RemoveDirectory))
        is_truncation = isinstance(request, SetAttributes) and request.size is not None
        if is_truncation or isinstance(request, Publish | Commit | Punch):
            raise _not_cached("file data is stored in containers")  # see ``store``
        self._volumes.check(request)
        # The tree has no such mark for an unnamed file that the servers have created.
        if (
            isinstance(request, Link)
            and request.inode < records.FIRST_LOCAL_INODE
            and request.inode in self.unnamed
            and self._is_nameless(request)
        ):
            self._inodes.begin_unnamed(self.tree.require(request.inode), linkable=True)
        end = self.log.end
        reply = self._apply_and_log(request, is_in_doubt=doubt is not None)
        self._record_doubt(end, doubt)
        if isinstance(request, CreateUnnamed) and isinstance(reply, Node):
            self.unnamed[reply.attributes.inode] = request.parent
        self._storage.commit()
        return reply

    def _record_doubt(self, number: int, doubt: Doubt | None) -> None:
        """Store the requests of a change, if it was just logged in doubt under this number."""
        if doubt is not None and self.log.is_last(number) and not self.log.is_open(number):
            self._storage.put(keys.numbered(records.DOUBT, number), pack(doubt))

    def _apply_and_log(
        self,
        request: Change[Any],
        *,
        is_in_doubt: bool = False,
        is_sent: bool = False,
        time_ns: int = 0,
        number: int = 0,
    ) -> Message:
        """Apply and log a change. ``is_in_doubt`` and ``is_sent``: see ``OfflineLog.add``.
        ``time_ns`` and ``number``, if given: the time of the change and the number of a new
        inode."""
        target, displaced = self._names_of(request)
        touched = [getattr(request, field, 0) for field in ("inode", "parent", "new_parent")]
        self._check_emulated(request, touched)
        now_ns = time_ns or self._clock.wall_ns()
        if isinstance(request, SetXattr | RemoveXattr):
            self._require_xattrs(request.inode)
        try:
            perform = decide(self._tables, request, b"")
        except TideError as error:
            if error.code is Code.STALE_HANDLE:
                raise _not_cached(error.detail) from None
            raise
        if isinstance(request, SetXattr | RemoveXattr):
            self._xattrs.mark_complete(request.inode)
        if self._is_nameless(request):
            made = self.log.next_inode() if isinstance(request, CreateUnnamed) else 0
            reply = self._performed(perform, now_ns, made)
            if isinstance(request, Link):
                self._log_named(request, now_ns)
            return reply
        self._bases.record([*touched, target, displaced])
        self._unread.forget([target] if isinstance(request, Unlink) else [displaced])
        self._unread.forget((), records.entries_of(request))
        is_whiteout = isinstance(request, Rename) and request.flags & RenameFlags.WHITEOUT
        made = 0
        if isinstance(request, CREATING) or is_whiteout:
            made = number or self.log.next_inode()
        reply = self._performed(perform, now_ns, made)
        if isinstance(reply, EntryReply) and made and reply.attributes.inode != made:
            return reply  # the file existed, and was only opened
        if isinstance(reply, RenameDone) and reply.whiteout is not None:
            assert isinstance(request, Rename)
            self._log_whiteout(request, reply.whiteout, now_ns, target, displaced)
            return reply
        self.log.add(
            request,
            now_ns,
            made=made,
            target=target,
            displaced=displaced,
            is_in_doubt=is_in_doubt,
            is_sent=is_sent,
        )
        self._record_entries(request, made or target)
        return reply

    def _check_emulated(self, request: Change[Any], touched: Iterable[int]) -> None:
        for inode in touched:
            if inode and referral_epoch(self._require(inode)):
                self._refuse_referral(inode)
        if not isinstance(request, EMULATED):  # NOT_CACHED would send it ahead of the log
            what = type(request).__name__
            raise TideError(Code.NOT_SUPPORTED, f"{what} is not supported offline")

    def _is_nameless(self, request: Change[Any]) -> bool:
        """Whether a change affects an unlinked inode, and so need not be sent to the servers."""
        if isinstance(request, CreateUnnamed):
            return True
        inode = self.tree.inode(getattr(request, "inode", 0))
        return inode is not None and not inode.links

    def _log_named(self, request: Link, now_ns: int) -> None:
        """Log the first link of a file that was created unnamed as a file creation, followed by all
        earlier changes to the file."""
        inode = self.tree.require(request.inode)
        number = inode.number
        self._bases.record([request.parent])
        made = Create(
            request.parent,
            request.name,
            inode.kind,
            inode.mode,
            inode.uid,
            inode.gid,
            inode.device,
            exclusive=True,
            open=False,
        )
        self.log.add(made, now_ns, made=number)
        for name, value in self.tree.xattrs(number).items():
            self.log.add(SetXattr(number, name, value, 0), now_ns)
        if inode.size or inode.data_version >= LOCAL_VERSIONS:
            self.log.add(Publish(number, 0, inode.size, inode.mtime_ns, 0), now_ns)
        self._record_entries(request, number)

    def _log_whiteout(
        self, request: Rename, left: Attributes, now_ns: int, target: int, displaced: int
    ) -> None:
        """A rename that leaves a whiteout is logged as a rename, and the creation of a device."""
        parent = request.parent
        name = request.name
        moved = replace(request, flags=request.flags & ~RenameFlags.WHITEOUT)
        self.log.add(moved, now_ns, target=target, displaced=displaced)
        self._record_entries(moved, target)
        made = Create(
            parent, name, left.kind, left.mode, left.uid, left.gid, left.device, True, False
        )
        self.log.add(made, now_ns, made=left.inode)
        self._record_entries(made, left.inode)

    def withdraw(self, number: int, request: Change[Any], end: int) -> bool:
        """Undo the logged change of a request that has given an inode a free name. Return False if
        the changes from ``end`` on rely on it."""
        change = self.log.change(number)
        subject = records.subject_of(change, request)
        entries = records.entries_of(request)
        inode = self.tree.require(subject)
        is_same = change.method == request.METHOD or (change.made and isinstance(request, Link))
        if change.displaced or not is_same:  # the request has only cancelled a rename
            return False
        if any(logged >= end for entry in entries for logged in self.log.changes_at(entry)):
            return False
        if change.made and self.log.trail(subject).last >= end:
            return False
        if not change.made and isinstance(request, Link) and inode.links == 1:  # its only name
            return False
        inverse: Change[Any]
        if isinstance(request, Rename):
            inverse = Rename(*entries[1], *entries[0], RenameFlags.NOREPLACE)
        else:
            inverse = (RemoveDirectory if inode.kind is Kind.DIRECTORY else Unlink)(*entries[0])
        try:
            perform = decide(self._tables, inverse, b"")
        except TideError:
            return False
        self._bases.record(records.directories_of(inverse))
        self._performed(perform, now_ns := self._clock.wall_ns(), 0)
        self.log.withdraw(number, inverse, now_ns)
        self._record_entries(inverse, subject)
        if change.made and isinstance(request, Link):  # a file of O_TMPFILE can get another name
            self._inodes.begin_unnamed(inode, linkable=True)
        self._storage.commit()
        return True

    def closed(self, number: int) -> None:
        """Delete an unlinked inode after its last close."""
        self.unnamed.pop(number, None)
        inode = self.tree.inode(number)
        if inode is None or inode.links or self.log.touches(number):
            return
        if self._inodes.is_orphan(number) and not self._undo.has_record(number):
            self._performed(decide(self._tables, Reap([number]), b""), self._clock.wall_ns(), 0)
            self._storage.commit()

    def _performed(self, perform: Callable[[Context], Any], now_ns: int, made: int) -> Message:
        reply = perform(Context(0, now_ns, [], made, now_ns))
        self._tables.put_totals()
        if isinstance(reply, TideError):
            raise reply
        inode = self.tree.inode(made)
        if inode is not None and inode.xattrs:  # an ACL inherited from the directory
            self._xattrs.mark_complete(made)
        assert isinstance(reply, Message)
        return reply

    def _names_of(self, request: Change[Any]) -> tuple[int, int]:
        """The inode whose entry is removed or moved, and the inode that it displaces."""
        if not isinstance(request, Unlink | RemoveDirectory | Rename):
            return 0, 0
        target = self.tree.find(request.parent, request.name)
        if target is None:
            raise _not_cached(f"{request.name!r} in {self.tree.path(request.parent)}")
        if not isinstance(request, Rename):
            return target, 0
        return target, self.tree.find(request.new_parent, request.new_name) or 0

    def _record_entries(self, request: Change[Any], inode: int) -> None:
        self._edited(request)
        if isinstance(request, Rename):
            self._entries.set_entry(inode, request.new_parent, request.new_name)
            if exchanged := self.tree.find(request.parent, request.name):
                self._entries.set_entry(exchanged, request.parent, request.name)
        elif isinstance(request, Create | MakeDirectory | MakeSymlink):
            self._entries.set_entry(inode, request.parent, request.name)
            if isinstance(request, MakeDirectory):
                self._entries.mark_complete(inode)
            elif isinstance(request, Create):
                self._sets.created((request.parent, request.name), self.locks.is_locked)
        elif isinstance(request, Link):
            self._entries.set_entry(request.inode, request.parent, request.name)

    def fetched(self, remote: Attributes) -> Attributes:
        """Record the remote attributes of a file whose data was fetched. Return its attributes,
        with local changes preserved."""
        inode = self.tree.inode(remote.inode)
        self._unread.will_adopt(remote)
        if inode is None or not self.log.touches(remote.inode):
            self._merger.update_inode(remote)
            return remote
        inode.size = remote.size
        inode.data_version = remote.data_version
        self.tree.put(inode)
        return inode.attributes()

    def store(
        self,
        number: int,
        size: int,
        stored_bytes: int,
        mtime_ns: int | None,
        base: Origin | None = None,
        *,
        doubt: Doubt | None = None,
        is_append: bool = False,
        written_ns: int | None = None,
        is_verified: bool = True,
    ) -> Node:
        """Make the newest container the contents of a file, as Publish does on the servers.
        ``base``: the version from which the container derives, if it differs from the cached
        version; reintegration must then detect the earlier remote change. ``doubt``: the requests
        that may have sent the data. Unless the data ``is_verified``, it replaces none on the
        servers, but becomes a conflict copy."""
        self.log.check_space()
        self._storage.reserve(accepted=True)
        now_ns = self._clock.wall_ns()
        end = self.log.end
        reply = self._store(
            number,
            size,
            stored_bytes,
            mtime_ns,
            base,
            now_ns,
            is_in_doubt=doubt is not None,
            is_append=is_append,
            written_ns=written_ns,
        )
        if not is_verified and (known := self._bases.of(number)) and known.attributes.size:
            self._bases.rebase(replace(known.attributes, data_version=NO_VERSION))
        self._record_doubt(end, doubt)
        self._storage.commit()
        return reply

    def _store(
        self,
        number: int,
        size: int,
        stored_bytes: int,
        mtime_ns: int | None,
        base: Origin | None,
        now_ns: int,
        *,
        is_in_doubt: bool = False,
        is_sent: bool = False,
        is_append: bool = False,
        written_ns: int | None = None,
    ) -> Node:
        inode = self.tree.inode(number)
        if inode is None:
            raise _not_cached(f"inode {number}")
        if inode.links:
            self._record_base(number, base, is_append=is_append)
        inode.size = size
        inode.chunks = 1
        self._inodes.set_stored(inode, stored_bytes)
        if inode.data_version < LOCAL_VERSIONS:
            inode.data_version += LOCAL_VERSIONS
        ctime_ns = ctime_after_write(inode.ctime_ns, written_ns, now_ns)
        inode.data_changed(now_ns)
        inode.ctime_ns = ctime_ns
        if mtime_ns is not None:
            inode.mtime_ns = mtime_ns
        self.tree.put(inode)
        if inode.links:
            request = Publish(number, 0, size, inode.mtime_ns, 0)
            self.log.add(
                request, now_ns, is_in_doubt=is_in_doubt, is_sent=is_sent, is_append=is_append
            )
            self._edited(request)
        return Node(inode.attributes(), leased=True)

    # --- taking over the write-back log

    def take_over(self, changes: Sequence[Record], sent: SentBatch) -> list[str]:
        """Move the changes of the write-back log to the offline log when emulation starts, as if
        they were made now. ``sent``: the batch in doubt, whose outcome is queried later. Return
        descriptions of the changes that could not be logged, which would be a bug.

        The caller commits, so that all changes are in one commit.
        """
        self._agree_with(changes)
        # they have reserved numbers
        self.tree.count += sum(bool(change.created_inode) for change in changes)
        numbers = []
        lost = []
        for at, change in enumerate(changes):
            end = self.log.end
            try:
                self._replay(change, is_sent=at < sent.changes)
            except TideError as error:
                lost.append(f"{change}: {error}")
            # Changes of an unlinked inode are not logged.
            numbers.append(end if self.log.end > end else 0)
        of_batch = numbers[: sent.changes]
        if any(of_batch):
            made = [
                (change.created_inode, change.created_inode)
                for change in changes[: sent.changes]
                if change.created_inode
            ]
            self._send_progress.send(records.Sending(sent.log, sent.batch, of_batch, made))
        return lost

    def _replay(self, change: Record, *, is_sent: bool) -> None:
        request = change.whole_file_request
        after = change.result
        if isinstance(request, Publish):
            self._store(
                after.inode,
                after.size,
                after.stored_bytes,
                after.mtime_ns,
                None,
                change.time_ns,
                is_sent=is_sent,
                is_append=change.is_append,
            )
            return
        if isinstance(request, RemoveDirectory):
            self._entries.make_empty(after.inode)
        self._apply_and_log(
            request, is_sent=is_sent, time_ns=change.time_ns, number=change.created_inode
        )

    def _agree_with(self, changes: Sequence[Record]) -> None:
        """Update the tree, which may be incomplete or stale, to the state before the changes. They
        were made under write leases, so they show that state exactly."""
        seen: set[int] = set()
        made = {change.created_inode for change in changes}
        names: dict[int, dict[bytes, Named | None]] = {}
        for change in changes:
            if change.before is not None and change.before.inode not in seen:
                self._learn(change.before)
            for (directory, name), found in _names_before(change):
                if directory not in made:
                    names.setdefault(directory, {}).setdefault(name, found)
            for attributes in change.after:
                if attributes.inode not in seen and attributes.inode != change.created_inode:
                    self._learn(attributes, only_missing=True)
                seen.add(attributes.inode)
        for directory, wanted in names.items():
            inode = self.tree.inode(directory)
            known = {name: self.tree.find(directory, name) for name in wanted}
            expected = {
                name: attributes.inode if attributes else 0 for name, attributes in wanted.items()
            }
            if inode is not None and known != expected:
                self._merger.update_entries((inode.attributes(), wanted))

    def _learn(self, attributes: Attributes, *, only_missing: bool = False) -> None:
        is_missing = self.tree.inode(attributes.inode) is None
        if (is_missing or not only_missing) and self._merger.update_inode(attributes):
            self._entries.check_name(attributes.inode)

    def _record_base(self, number: int, origin: Origin | None, *, is_append: bool) -> None:
        is_first = not self.log.stores(number)
        self._bases.record([number])
        if (earlier := self._unread.origin(number)) is not None:
            self._unread.note(number)  # the conflict of this change tells the user
            if origin is None or (not is_append and earlier < origin):
                origin = earlier
        base = self._bases.of(number)
        if base is None or origin is None or origin.data_version >= LOCAL_VERSIONS:
            return
        if is_first and base.attributes.data_version != origin.data_version:
            self._bases.rebase(replace(base.attributes, **origin._asdict()))

    def _lock(self, request: Request[Any]) -> Message:
        try:
            return self.locks.answer(request)
        except TideError as error:
            if error.code is Code.STALE_HANDLE:
                raise _not_cached(error.detail) from None
            raise


def _names_before(change: Record) -> list[tuple[tuple[int, bytes], Named | None]]:
    """The entries that a change uses, with their previous values."""
    request = change.request
    before = change.before
    own = None if before is None else Named(before.inode, before.kind)
    match request:
        case Unlink() | RemoveDirectory():
            return [((request.parent, request.name), own)]
        case Rename():
            gone = change.displaced
            displaced = None if gone is None else Named(gone.inode, gone.kind)
            return [
                ((request.parent, request.name), own),
                ((request.new_parent, request.new_name), displaced),
            ]
        case Create() | MakeDirectory() | MakeSymlink() | Link():
            return [((request.parent, request.name), None)]
    return []


def _leased(reply: Message) -> Message:
    """Mark a reply as leased: no other client can change the local state."""
    return replace(reply, leased=True) if hasattr(reply, "leased") else reply


def _not_cached(what: str) -> TideError:
    return TideError(Code.NOT_CACHED, what)
