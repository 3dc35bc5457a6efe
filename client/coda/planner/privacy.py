"""Detects merges that would let somebody read what its author's permissions have denied them.

A merge that is safe has guards on all remote inodes that make it so. If they do not fit into a
transaction, leases take their place (`reintegration/watch.py`), or the merge is not made.
"""

from collections.abc import Iterable
from enum import Enum, auto
from itertools import chain

from ....fs.attributes import Attributes, Kind
from ....fs.messages.meta import SetAttributes
from ....fs.replicated_limits import GUARDS_MAX
from ...merge.permissions import OWNER_ONLY, Permissions
from ...merge.private_directories import Enclosing, has_escaped, is_private, loses_protection
from ..tree.tree import DEPTH_MAX, path_of
from .draft import Ask, Draft

GUARDED_MAX = 1_000
"""The guards of one subtree. An exchange has two subtrees, besides its other guards."""
assert 2 * GUARDED_MAX < GUARDS_MAX
UNVERIFIED = (
    "the servers could not verify that no other client has changed the many files in it"
    " (repeat the change on a connected mount)"
)


class Risk(Enum):
    """Why a subtree must not get more readers."""

    REMOTE_WORK = auto()
    """An inode differs from what its user has seen: because of another client's contents or
    permissions, or because of a conflict."""
    UNVERIFIED = auto()
    """The transaction could not detect such work that is done before it arrives."""


def opened_ancestor(draft: Draft, inode: int, *, new_in: int = 0) -> int:
    """A directory above a local inode that another client has opened to more readers, or has moved
    out of a private directory; 0: none. Each hard link counts. If the inode ends private, so do its
    present names, because the changes that end them may arrive later, or never. ``new_in``: the
    directory in which the inode is about to be created."""
    last = _last_paths(draft, inode)
    ends_private = all(_private(draft, above) for above in last)
    parents = [new_in] if new_in else dict(draft.ours.entries(inode))
    present = [*map(draft.ours.upwards, parents)] if ends_private else []
    left = sorted(set().union(*present).difference(*last))
    opened = (_opened_among(draft, above) for above in last + present)
    early = (directory for directory in left if _is_opened_early(draft, directory))
    return next(filter(None, chain(opened, early)), 0)


def _is_opened_early(draft: Draft, directory: int) -> bool:
    """Whether another client has opened a directory that the log will open only later."""
    is_pending = any(pending.sets_permissions for pending in draft.ours.pending(directory))
    if not is_pending or (now := draft.remote(directory)) is None:
        return False
    draft.guards.add(now)
    return draft.permissions(now).exceeds(draft.base_permissions(directory))


def enters_opened(draft: Draft, inode: int, parent: int) -> bool:
    """Whether an inode in ``parent`` ends below an ``opened_ancestor`` that is new to it."""
    opened = {_opened_among(draft, above) for above in _last_paths(draft, inode)} - {0}
    present = _until_moved(draft, draft.ours.upwards(parent)) if opened else []
    return not opened <= {*present} & {*draft.local.upwards(parent)}


def _last_paths(draft: Draft, inode: int) -> list[list[int]]:
    parents = dict(draft.tree.names_of(inode))
    return [*map(draft.local.upwards, parents)] or [draft.local.above(inode)]


def _opened_among(draft: Draft, above: list[int]) -> int:
    protecting: list[int] = []
    for at, private in _private(draft, above):
        for directory in (private, *above[:at]):
            now = draft.remote(directory)
            if now is not None and has_escaped([_enclosing(draft, private, directory, now)]):
                return directory
        protecting = above[: at + 1]
    _guard(draft, protecting)
    return 0


def _guard(draft: Draft, inodes: Iterable[int]) -> None:
    for now in filter(None, map(draft.remote, inodes)):
        draft.guards.add(now)


def may_receive(draft: Draft, inode: int, holder: int) -> bool:
    """Whether the data of a local file may become that of the remote inode of ``holder``."""
    now = draft.existing(holder)
    theirs = draft.permissions(now)
    is_ours = inode == holder and _gets_local_permissions(draft, inode, now)
    if not is_ours and theirs.exceeds(draft.last_permissions(inode)):
        return False
    if not (draft.last_permissions(inode) if is_ours or inode != holder else theirs).readers:
        return True
    return not lacks_protection(draft, inode, holder)


def lacks_protection(draft: Draft, inode: int, holder: int) -> bool:
    """Whether a private directory above a local inode does not protect the remote ``holder``."""
    private = _private(draft, draft.local.above(inode))
    now = draft.existing(holder)
    return bool(opened_ancestor(draft, inode)) or has_escaped(
        _enclosing(draft, directory, holder, now) for _, directory in private
    )


def leaves_private(draft: Draft, inode: int, parent: int, new_parent: int) -> bool:
    """Whether a local move takes an inode out of a directory that has kept readers from it, at
    once or after all changes."""
    return parent != new_parent and any(
        _leaves(draft, inode, upwards(parent), upwards(new_parent))
        for upwards in (draft.ours.upwards, draft.local.upwards)
    )


def _leaves(draft: Draft, inode: int, above: list[int], new_above: list[int]) -> bool:
    new_above = _still_enclosing(draft, new_above)
    left = [directory for directory in above if directory not in new_above]
    own = draft.permissions(draft.existing(inode))
    new = [own, *(_widest(draft, directory) for directory in new_above)] if left else []
    before = [
        draft.permissions(now)
        if (now := draft.remote(directory))
        else draft.last_permissions(directory)
        for directory in left
    ]
    _guard(draft, left)
    # A directory that another client has moved may be below a private one now.
    return loses_protection(before, new) or any(_was_moved(draft, directory) for directory in left)


def _widest(draft: Draft, directory: int) -> Permissions:
    """The permissions on which a move can rely. A later change that restricts them may fail."""
    last = draft.last_permissions(directory)
    is_pending = any(pending.sets_permissions for pending in draft.ours.pending(directory))
    now = draft.remote(directory) if is_pending else None
    return draft.permissions(now) if now and draft.permissions(now).exceeds(last) else last


def _still_enclosing(draft: Draft, above: list[int]) -> list[int]:
    """Like ``_until_moved``, but only below a directory that has more readers locally.
    ``enters_opened`` covers the others."""
    opened = [
        at
        for at, directory in enumerate(above)
        if draft.log.touches(directory)
        and (now := draft.remote(directory))
        and draft.last_permissions(directory).exceeds(draft.permissions(now))
    ]
    path = above[: max(opened, default=0) + 1]
    unmoved = _until_moved(draft, path)
    return above if unmoved == path else unmoved


def _until_moved(draft: Draft, above: list[int]) -> list[int]:
    """A directory and its ancestors, up to one that another client has moved."""
    _guard(draft, above[:-1])
    moved = (at + 1 for at, directory in enumerate(above[:-1]) if _was_moved(draft, directory))
    return above[: next(moved, len(above))]


def _was_moved(draft: Draft, directory: int) -> bool:
    entry = draft.ours.entry(directory) if draft.remote(directory) else None
    return entry is not None and not draft.is_at(directory, entry)


def risk_of_opening(draft: Draft, top: int) -> Risk | None:
    """What forbids more readers for an inode and the cached inodes below it; None: nothing."""
    if _has_conflict(draft, top):
        return Risk.REMOTE_WORK
    inodes = _subtree(draft, top)
    if any(draft.is_changed(inode) or _has_new_readers(draft, inode) for inode in inodes):
        return Risk.REMOTE_WORK
    remote = filter(None, map(draft.remote, inodes))
    existing = [now for now in remote if now.inode not in draft.progress.created]
    is_large = len(existing) > GUARDED_MAX
    if is_large and not draft.may_watch:
        return Risk.UNVERIFIED
    for now in existing:
        if is_large:
            draft.guards.watch(draft.change, now)
        else:
            draft.guards.add(now, contents=True)
    return None


def conceal_superseded(draft: Draft, top: int) -> None:
    """Prepare a subtree for more readers. The log omits the writes and the permission changes of an
    inode that it removes, so the servers can have a state that these readers never saw. That state
    becomes private, until its removal and then in the trash."""
    for inode in _subtree(draft, top):
        now = None if draft.local.is_linked(inode) else draft.remote(inode)
        if now is None or not (theirs := draft.permissions(now)).readers:
            continue
        base = draft.base(inode).attributes
        last = draft.last(inode)[0]
        if now.kind is Kind.FILE and now.links > base.links:  # it remains, under another's name
            continue
        is_written = now.kind is Kind.FILE and last.data_version != base.data_version
        if is_written or theirs.exceeds(draft.last_permissions(inode)):
            draft.set_attributes(SetAttributes(inode, mode=now.mode & OWNER_ONLY))
            draft.finish()  # after a restart, this must not look like another client's change


def _subtree(draft: Draft, top: int) -> list[int]:
    """An inode and the cached inodes below it, including those that the log takes out of it."""
    inodes = [top]
    found = {top}
    for inode in inodes:
        if draft.local.is_kind(inode, Kind.DIRECTORY):
            changes = [draft.local.item(number).change for number in draft.log.trail(inode).entries]
            below = {child for _, child in draft.tree.names(inode)}
            below.update(child for change in changes for child in (change.target, change.displaced))
            inodes += sorted(child for child in below - found if draft.tree.inode(child))
            found |= below
    return inodes


def _has_new_readers(draft: Draft, inode: int) -> bool:
    now = draft.remote(inode)
    return (
        now is not None
        and _final_permissions(draft, inode).exceeds(draft.last_permissions(inode))
        and draft.permissions(now) != draft.base_permissions(inode)
    )


def _has_conflict(draft: Draft, inode: int) -> bool:
    paths = {
        draft.tree.path(inode),
        *(path_of(draft.tree, entry) for entry in draft.ours.entries(inode)),
    }
    planned = (
        listed.conflict for outcome in draft.outcomes for listed in outcome.effects.conflicts
    )
    return any(draft.local.is_conflicted(path, draft.change) for path in paths) or any(
        not paths.isdisjoint(conflict.paths_affected) for conflict in planned
    )


def _gets_local_permissions(draft: Draft, inode: int, now: Attributes) -> bool:
    """Whether the remaining changes of an inode set its permissions without a conflict. The log
    omits such changes for an inode that it removes."""
    is_same = draft.permissions(now) == draft.base_permissions(inode)
    return is_same and (
        not draft.local.is_linked(inode)
        or any(pending.sets_permissions for pending in draft.ours.pending(inode))
    )


def _final_permissions(draft: Draft, inode: int) -> Permissions:
    """The remote permissions of an inode, unless the log replaces them."""
    now = draft.remote(inode)
    if now is None or _gets_local_permissions(draft, inode, now):
        return draft.last_permissions(inode)
    return draft.permissions(now)


def _enclosing(draft: Draft, private: int, inode: int, now: Attributes) -> Enclosing:
    """A private directory, as it protects itself or an inode below it on the servers."""
    has_left = inode != private and _has_left(draft, inode, now, private)
    final = None if has_left else _final_permissions(draft, private)
    return Enclosing(draft.last_permissions(private), final)


def _private(draft: Draft, directories: list[int]) -> list[tuple[int, int]]:
    cached = (
        (at, directory) for at, directory in enumerate(directories) if draft.tree.inode(directory)
    )
    return [
        (at, directory) for at, directory in cached if is_private(draft.last_permissions(directory))
    ]


def _has_left(draft: Draft, inode: int, now: Attributes, private: int) -> bool:
    """Whether another client has given an inode a name outside a private directory."""
    entry = draft.ours.entry(inode)
    entries = draft.ours.entries(inode) or ([entry] if entry else [])
    # A name that the log has removed remains if another client has moved it.
    known = min(draft.base(inode).attributes.links, max(draft.last(inode)[0].links, len(entries)))
    is_linked = now.kind is not Kind.DIRECTORY and now.links > known
    if now.inode in draft.progress.created or (
        entry and not is_linked and all(draft.is_at(inode, name) for name in entries)
    ):
        return False
    parent = entry[0] if entry and private in draft.local.upwards(entry[0]) else 0
    return not _is_below(draft, now, draft.number(private), draft.number(parent))


def _is_below(draft: Draft, now: Attributes, top: int, parent: int) -> bool:
    """Whether all names of a remote inode are below ``top``. ``parent``: a directory that is, or 0.

    Each directory on the way gets a guard. Its attributes are read before its name, so a move
    after either reading breaks the guard.
    """
    path = [now]
    for attributes in path:
        draft.guards.add(attributes)
        if attributes.inode in (top, parent):
            continue
        question = Ask.PARENTS, attributes.inode, parent if attributes is now else 0
        parents = draft.facts.ask(question, list[int]())
        found = [above for above in map(draft.attributes, parents) if above is not None]
        if not parents or len(found) < len(parents) or len(path) > DEPTH_MAX:
            return False
        path += (above for above in found if above not in path)
    return True
