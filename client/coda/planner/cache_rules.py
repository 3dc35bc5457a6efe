"""The rule for the caches of a repository in which other clients have changed nothing else.

The local caches describe the local commits, so they replace the remote ones without a conflict.
Those are unlinked, never overwritten, so the trash has what another client has staged in them.
"""

from collections.abc import Mapping
from typing import NamedTuple

from ....fs.attributes import Attributes, Kind
from ....fs.messages.meta import Publish, Unlink
from ..tree.records import EntryKey, entries_of
from .draft import Draft
from .units import Item


class RewrittenCache(NamedTuple):
    """An entry that another client has changed. ``inode``: the local inode that had it before the
    logged changes; ``number``: the remote number of that; ``theirs``: what the entry has now."""

    inode: int
    number: int
    theirs: Attributes | None


def give_way(draft: Draft, item: Item, rewritten: Mapping[EntryKey, RewrittenCache]) -> None:
    """Remove the remote caches that are in the way of a change. Their local inodes then stand for
    no remote ones, so the other rules find no conflict.

    Only the version that was compared gives way: a later one may belong to a commit.
    """
    used = entries_of(item.request)
    if isinstance(item.request, Publish):
        used = draft.ours.entries(item.subject)
    inodes = {item.subject, item.change.displaced, *(directory for directory, _ in used)}
    for entry, cache in rewritten.items():
        if cache.number and cache.inode in inodes and draft.number(cache.inode) == cache.number:
            draft.bind(cache.inode, None)
        theirs = cache.theirs
        if entry not in used or theirs is None or theirs.kind is Kind.DIRECTORY:
            continue
        now = draft.lookup(entry)
        if now is not None and (now.inode, now.data_version) == (theirs.inode, theirs.data_version):
            draft.guards.add(now, contents=True)
            draft.take_name(Unlink(draft.number(entry[0]), draft.remote_name(entry)), now)
            draft.set_entry(entry, 0)
