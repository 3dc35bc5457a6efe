"""Keeps the offline log short by merging and cancelling changes. Does no I/O.

These are the optimisations of Coda's client modify log (Kistler and Satyanarayanan 1992, section
4.4.2). A new change is compared with only a few earlier changes of the same inode, so the cost does
not grow with the log:

| new change | optimisation |
|---|---|
| file data | the first such change represents all, because the newest data is sent |
| attributes | merged with the last attribute change |
| second rename | merged into one rename, if nothing else has changed in the directories |
| last unlink of a locally created inode | all changes of the inode are dropped |
| last unlink of another inode | its data and attribute changes are dropped |

The resulting names, data and attributes on the servers are the same as without optimisation. Only
ctime may differ. Three rules limit merging:

- The servers may hold a prefix of the log for a long time. No such state may grant wider access to
  a file or directory than it ever had locally. So a permission change moves to an earlier position
  only if it removes permissions.
- An atomic replacement of a file stays atomic on the servers.
- A change in flight is not modified.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from typing import Any, Protocol

from msgspec.structs import astuple, replace

from ....fs.attributes import Kind
from ....fs.messages.meta import (
    Change,
    Link,
    Publish,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ....metaserver.state.tables.inode import Inode
from ..tree.records import (
    EntryKey,
    LoggedChange,
    directories_of,
    entries_of,
    entry_given_by,
    inodes_of,
    request_of,
    subject_of,
    with_request,
)

_CONTENT_CHANGES = (Publish, SetAttributes, SetXattr, RemoveXattr)
"""Changes that have no visible effect once the inode is deleted."""


class Trail:
    """The logged changes of one inode, by their numbers; 0: there is none."""

    __slots__ = ("attributes", "count", "entries", "last", "own", "replaced", "stores")

    def __init__(self) -> None:
        self.count = 0
        """The number of changes that affect the inode."""
        self.last = 0
        """The last change that affected the inode. It may have been removed."""
        self.own: list[int] = []
        """The changes of the inode itself, excluding those of its directory entries."""
        self.entries: dict[int, None] = {}
        """The changes that remove, replace or move one of its entries."""
        self.replaced: dict[int, EntryKey] = {}
        """The renames that give one of its names to another inode, each with that name."""
        self.stores: list[int] = []
        """The changes of its data."""
        self.attributes = 0
        """The last attribute change, if later ones can be merged into it."""


class Trails:
    """Indexes the logged changes by inode and by directory entry."""

    def __init__(self) -> None:
        self._of: dict[int, Trail] = {}
        self._at: dict[EntryKey, list[int]] = {}

    def __contains__(self, inode: object) -> bool:
        return inode in self._of

    def __iter__(self) -> Iterator[int]:
        return iter(self._of)

    def __len__(self) -> int:
        return len(self._of)

    def of(self, inode: int) -> Trail:
        """The changes of an inode."""
        return self._of.get(inode) or Trail()

    def at(self, dentry: EntryKey) -> Sequence[int]:
        """The numbers of the changes that use a name, in order."""
        return self._at.get(dentry, ())

    def stored(self) -> list[int]:
        """All files with changed data."""
        return [inode for inode, trail in self._of.items() if trail.stores]

    def added(self, number: int, change: LoggedChange, request: Change[Any]) -> None:
        """Add a change to the index."""
        for dentry in set(entries_of(request)):
            insort(self._at.setdefault(dentry, []), number)
        for inode in inodes_of(change, request):
            trail = self._of.setdefault(inode, Trail())
            trail.count += 1
            trail.last = max(trail.last, number)
        for directory in directories_of(request) if change.target else ():
            self._of[directory].entries[number] = None
        trail = self._of[subject_of(change, request)]
        trail.own.append(number)
        if _swaps(change, request):
            self._of[change.displaced].own.append(number)
        elif change.displaced:
            self._of[change.displaced].replaced[number] = entries_of(request)[-1]
        if isinstance(request, Publish):
            trail.stores.append(number)
        elif isinstance(request, SetAttributes):
            trail.attributes = number
        elif isinstance(request, SetXattr | RemoveXattr):
            trail.attributes = 0  # an ACL changes the mode, too

    def removed(self, number: int, change: LoggedChange, request: Change[Any]) -> set[int]:
        """Remove a change from the index. Return the inodes that it affected."""
        for dentry in set(entries_of(request)):
            del self._at[dentry][bisect_left(self._at[dentry], number)]
            if not self._at[dentry]:
                del self._at[dentry]
        trail = self._of[subject_of(change, request)]
        trail.own.remove(number)
        if _swaps(change, request):
            self._of[change.displaced].own.remove(number)
        if isinstance(request, Publish):
            trail.stores.remove(number)
        if trail.attributes == number:
            trail.attributes = 0
        inodes = inodes_of(change, request)
        for inode in inodes:
            self._of[inode].entries.pop(number, None)
            self._of[inode].replaced.pop(number, None)
            self._of[inode].count -= 1
            if not self._of[inode].count:
                del self._of[inode]
        return inodes


def _swaps(change: LoggedChange, request: Change[Any]) -> bool:
    """Whether a change also moves the inode that it displaces."""
    return bool(change.displaced) and _is_exchange(request)


class Log(Protocol):
    """The log operations that the optimisations need."""

    @property
    def end(self) -> int:
        """The number that the next change gets."""
        ...

    @property
    def moment(self) -> int:
        """That of a change which is made now."""
        ...

    def touches(self, inode: int) -> bool:
        """Whether the log has a change of the inode."""
        ...

    def trail(self, inode: int) -> Trail:
        """The changes of an inode."""
        ...

    def changes_at(self, dentry: EntryKey) -> Sequence[int]:
        """The numbers of the changes that use a name, in order."""
        ...

    def change(self, number: int) -> LoggedChange:
        """The change with this number."""
        ...

    def is_open(self, number: int) -> bool:
        """Whether a change may still be modified: it exists and is not in flight."""
        ...

    def is_last(self, number: int) -> bool:
        """Whether no change was added after this one."""
        ...

    def append(self, change: LoggedChange) -> None: ...

    def put(self, number: int, change: LoggedChange) -> None:
        """Replace a change."""
        ...

    def remove(self, number: int) -> None: ...

    def inode(self, number: int) -> Inode | None:
        """The local state of an inode after the new change."""
        ...


def add(log: Log, change: LoggedChange, request: Change[Any]) -> None:
    """Add a change that was just applied locally to a log."""
    match request:
        case Publish():
            _store(log, change, request)
        case SetAttributes():
            _set_attributes(log, change, request)
        case SetXattr() | RemoveXattr():
            if _exists(log, request.inode):
                log.append(change)
        case Unlink() | RemoveDirectory():
            _remove_name(log, change, request)
        case Rename():
            _rename(log, change, request)
        case _:
            _append_entry_change(log, change, request)


def _exists(log: Log, number: int) -> bool:
    """Whether an inode has a name."""
    inode = log.inode(number)
    return inode is not None and inode.links > 0


def _merged(log: Log, at: int, change: LoggedChange, request: Change[Any]) -> None:
    """Replace an earlier change with a new one, which inherits its age and its moment."""
    before = log.change(at)
    since_ns = before.since_ns or before.time_ns
    log.put(at, with_request(replace(change, since_ns=since_ns, moment=before.moment), request))


# --- data and attributes ----------------------------------------------------------------------


def _open_store(log: Log, inode: int) -> int:
    """The modifiable change that will send the newest data of a file; 0: none."""
    stores = log.trail(inode).stores
    return stores[-1] if stores and log.is_open(stores[-1]) else 0


def _store(log: Log, change: LoggedChange, request: Publish) -> None:
    if not _exists(log, request.inode):
        return
    at = _open_store(log, request.inode)
    if at:
        is_append = change.is_append and log.change(at).is_append
        _merged(log, at, replace(change, is_append=is_append, until=log.end), request)
    else:
        log.append(change)


def _set_attributes(log: Log, change: LoggedChange, request: SetAttributes) -> None:
    if not _exists(log, request.inode):
        return
    request = _with_fixed_times(request, change.time_ns)
    at = _open_store(log, request.inode)
    if at and request.mtime_ns is not None:  # the mtime of the newest data
        store = replace(log.change(at), time_ns=change.time_ns)
        _merged(log, at, store, replace(request_of(store), mtime_ns=request.mtime_ns))
        request = replace(request, mtime_ns=None)
        if _is_empty(request):
            return
    at = log.trail(request.inode).attributes
    if at and log.is_open(at):
        before = request_of(log.change(at))
        assert isinstance(before, SetAttributes)
        # The privacy gate needs the tree on which readers were added.
        has_same_view = log.change(at).moment == change.moment or not _may_open(before, request)
        if (log.is_last(at) and has_same_view) or _may_move_earlier(log, at, before, request):
            _merged(log, at, change, _combined(log, before, request))
            return
        _drop_times(log, at, atime=request.atime_ns is not None, mtime=request.mtime_ns is not None)
    log.append(with_request(change, request))


def _with_fixed_times(request: SetAttributes, now_ns: int) -> SetAttributes:
    atime_ns = now_ns if request.atime_now else request.atime_ns
    mtime_ns = now_ns if request.mtime_now else request.mtime_ns
    return replace(request, atime_ns=atime_ns, mtime_ns=mtime_ns, atime_now=False, mtime_now=False)


def _is_empty(request: SetAttributes) -> bool:
    return astuple(request) == astuple(SetAttributes(request.inode))


def _may_open(before: SetAttributes, request: SetAttributes) -> bool:
    """Whether an attribute change may admit users whom the earlier one did not."""
    if request.uid is not None or request.gid is not None:
        return True
    return request.mode is not None and (before.mode is None or bool(request.mode & ~before.mode))


def _may_move_earlier(log: Log, at: int, before: SetAttributes, request: SetAttributes) -> bool:
    """Whether an attribute change may be merged into the earlier change ``at``."""
    if request.kill_privileges or _may_open(before, request):
        return False  # the intermediate state would be exposed to more users
    # Changing the entries of a directory changes its mtime.
    return request.mtime_ns is None or log.trail(request.inode).last == at


def _combined(log: Log, before: SetAttributes, request: SetAttributes) -> SetAttributes:
    """Merge two attribute changes. A change of owner clears set-user-ID and similar bits from an
    earlier mode, but not from a mode in the same request."""
    mode = request.mode
    if mode is None and before.mode is not None:
        inode = log.inode(request.inode)
        mode = before.mode if inode is None else inode.mode
    return SetAttributes(
        request.inode,
        mode,
        before.uid if request.uid is None else request.uid,
        before.gid if request.gid is None else request.gid,
        None,
        before.atime_ns if request.atime_ns is None else request.atime_ns,
        before.mtime_ns if request.mtime_ns is None else request.mtime_ns,
        kill_privileges=before.kill_privileges or request.kill_privileges,
    )


def _drop_times(log: Log, at: int, *, atime: bool = False, mtime: bool = False) -> None:
    """Remove the timestamps from a change that a later change overwrites."""
    before = request_of(log.change(at))
    assert isinstance(before, SetAttributes)
    after = replace(
        before,
        atime_ns=None if atime else before.atime_ns,
        mtime_ns=None if mtime else before.mtime_ns,
    )
    if after == before:
        return
    if _is_empty(after):
        log.remove(at)
    else:
        log.put(at, with_request(log.change(at), after))


# --- names ------------------------------------------------------------------------------------


def _append_entry_change(log: Log, change: LoggedChange, request: Change[Any]) -> None:
    for directory in directories_of(request):
        at = log.trail(directory).attributes
        if at and log.is_open(at):
            _drop_times(log, at, mtime=True)
    log.append(change)


def _keep_time(log: Log, directory: int, given_ns: int = 0) -> None:
    """Preserve the mtime that a dropped entry change gave to a directory. ``given_ns``: the mtime
    that the remaining log gives it."""
    inode = log.inode(directory)
    if inode is None or not inode.links or inode.mtime_ns == given_ns:
        return
    request = SetAttributes(directory, mtime_ns=inode.mtime_ns)
    change = LoggedChange(request.METHOD, [], inode.mtime_ns, moment=log.moment)
    _set_attributes(log, with_request(change, request), request)


def _remove_name(log: Log, change: LoggedChange, request: Unlink | RemoveDirectory) -> None:
    if not _exists(log, change.target):
        remote = _forget(log, change.target, request.parent, request.name)
        if remote == 0:
            _keep_time(log, request.parent)
            return
        if remote is not None:
            change = replace(change, target=remote)
    _append_entry_change(log, change, request)


def _forget(log: Log, number: int, parent: int, name: bytes) -> int | None:
    """Drop the unobservable changes of an inode that has lost its last link, ``name``. Return the
    inode that the servers then have under that name; 0: none; None: this inode."""
    trail = log.trail(number)
    own = [(at, log.change(at)) for at in sorted(trail.own) if log.is_open(at)]
    changes = [(at, change, request_of(change)) for at, change in own]
    is_all = len(changes) == trail.count
    is_new = any(change.made == number for _, change, _ in changes)
    if not is_all or not is_new or any(_is_exchange(request) for *_, request in changes):
        for at, _, request in changes:
            if isinstance(request, _CONTENT_CHANGES):
                log.remove(at)
        return None
    remote = None
    for at, change, request in reversed(changes):
        log.remove(at)
        for directory in directories_of(request):
            inode = log.inode(directory)
            if inode is not None and inode.mtime_ns == change.time_ns:
                _keep_time(log, directory)
        if remote is None and entry_given_by(request) == (parent, name):
            remote = change.displaced
        elif isinstance(request, Rename) and change.displaced:
            _remove_instead(log, at, change, request)
    return remote


def skip_superseded(log: Log, number: int) -> None:
    """Keep a deleted file, whose data the servers do not have, from replacing another file.

    Such a rename remains in the log if a change of the file was in flight, or already applied, when
    the file was deleted. It would leave an empty file until the deletion arrives. So the rename
    becomes a removal of the old name, and the deletion applies to the replaced file instead.
    """
    own = {at: request_of(log.change(at)) for at in log.trail(number).own}
    renames = [(at, request) for at, request in own.items() if isinstance(request, Rename)]
    if (
        _exists(log, number)
        or not renames
        or any(isinstance(request, Link) for request in own.values())
    ):
        return
    at, rename = max(renames, key=lambda pair: pair[0])
    later = [
        position
        for position in log.changes_at((rename.new_parent, rename.new_name))
        if position > at
    ]
    if not later or not (log.is_open(at) and log.is_open(min(later))) or _is_exchange(rename):
        return
    change = log.change(at)
    deletion = log.change(min(later))
    request = request_of(deletion)
    if not change.displaced or _is_exchange(request) or deletion.target == change.displaced:
        return
    if isinstance(request, Unlink) and deletion.target == number:
        log.put(min(later), replace(deletion, target=change.displaced))
    elif deletion.displaced == number:
        log.put(min(later), replace(deletion, displaced=change.displaced))
    else:
        return
    log.put(at, _as_unlink(change, rename)[0])


def withdraw(log: Log, at: int, inverse: Change[Any], time_ns: int) -> None:
    """Drop a change that gave an inode a name, and that ``inverse`` has undone. The servers must
    not see that name even briefly, because another client has it.

    The inodes retain a change each, whose arrival replaces their local versions.
    """
    change = log.change(at)
    request = request_of(log.change(at))
    subject = subject_of(change, request)
    if change.made:
        for number in list(log.trail(subject).own):
            log.remove(number)
    elif isinstance(inverse, Rename) and entries_of(inverse)[1] != entries_of(request)[0]:
        assert isinstance(request, Rename), "it was merged with an earlier rename, which remains"
        earlier = replace(request, new_parent=inverse.new_parent, new_name=inverse.new_name)
        log.put(at, with_request(change, earlier))
    else:
        log.remove(at)
        if not log.touches(subject):  # its ctime is new
            touch = SetAttributes(subject)
            change = LoggedChange(touch.METHOD, [], time_ns, moment=log.moment)
            log.append(with_request(change, touch))
    for directory in sorted(directories_of(inverse)):
        _keep_time(log, directory)


def _as_unlink(change: LoggedChange, rename: Rename) -> tuple[LoggedChange, Unlink]:
    """The removal of the old name of a rename."""
    request = Unlink(rename.parent, rename.name)
    return with_request(replace(change, displaced=0), request), request


def _is_exchange(request: Change[Any]) -> bool:
    return isinstance(request, Rename) and bool(request.flags & ~RenameFlags.NOREPLACE)


def _remove_instead(log: Log, at: int, change: LoggedChange, request: Rename) -> None:
    """Turn the rename of a deleted inode into a removal of the inode that it replaced."""
    displaced = log.inode(change.displaced)
    is_directory = displaced is not None and displaced.kind is Kind.DIRECTORY
    removal = (RemoveDirectory if is_directory else Unlink)(request.new_parent, request.new_name)
    log.put(at, with_request(replace(change, target=change.displaced, displaced=0), removal))


def _rename(log: Log, change: LoggedChange, request: Rename) -> None:
    if change.displaced == change.target:
        return  # POSIX rename: two names of one file both stay
    if change.displaced and not _is_exchange(request) and not _exists(log, change.displaced):
        remote = _forget(log, change.displaced, request.new_parent, request.new_name)
        if remote == change.target:  # the servers have both names, and a rename would leave them
            _append_entry_change(log, *_as_unlink(change, request))
            _keep_time(log, request.new_parent)
            return
        if remote is not None:
            change = replace(change, displaced=remote)
    if not _moved_on(log, change, request):
        _append_entry_change(log, change, request)


def _moved_on(log: Log, change: LoggedChange, request: Rename) -> bool:
    """Merge two renames of an inode, if neither it nor the directories changed in between."""
    at = log.trail(change.target).last
    before = _move_before(log, at, change, request)
    if before is None:
        return False
    directories = {before.parent, before.new_parent, request.new_parent}
    if (before.parent, before.name) == (request.new_parent, request.new_name):
        log.remove(at)
        if not log.touches(change.target):  # its ctime is new
            log.append(with_request(replace(change, target=0), SetAttributes(change.target)))
        for directory in directories:
            _keep_time(log, directory)
        return True
    _merged(log, at, change, replace(request, parent=before.parent, name=before.name))
    for directory in directories - {before.parent, request.new_parent}:
        _keep_time(log, directory)
    if before.parent != request.new_parent:
        _keep_time(log, before.parent, change.time_ns)
    return True


def _move_before(log: Log, at: int, change: LoggedChange, request: Rename) -> Rename | None:
    """The rename ``at``, if a later rename can be merged with it."""
    if not at or not log.is_open(at):
        return None
    first = log.change(at)
    before = request_of(log.change(at))
    if not isinstance(before, Rename) or first.target != change.target or first.displaced:
        return None
    if (before.new_parent, before.new_name) != (request.parent, request.name):
        return None  # another name of the same file
    others = [before.parent, before.new_parent, request.new_parent, change.displaced]
    if any(log.trail(inode).last > at for inode in others):
        return None
    moved = log.inode(change.target)
    is_directory = moved is None or moved.kind is Kind.DIRECTORY
    if is_directory and not log.is_last(at):
        return None  # the destination may have been inside the moved directory
    return None if _is_exchange(before) or _is_exchange(request) else before
