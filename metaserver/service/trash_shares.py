"""Chooses the files for an early purge: those of the user with the largest share of a trash."""

from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

import trio

from ..state.entries import PurgeHour
from ..state.tables.catalog import Tables
from ..state.tables.trash_records import TrashEntry
from ..state.tables.trash_tree import TrashTree

EXAMINED_MAX = 100_000
"""The most names that one choice examines, because writes wait for the purge."""
NAMES_AT_ONCE = 200


class Choice(NamedTuple):
    """The entries that purge the chosen files, and the inodes of those files."""

    purges: list[PurgeHour]
    inodes: list[int]


class _File(NamedTuple):
    hour: int
    directory: int
    cookie: int
    inode: int
    uid: int


async def largest_share(tables: Tables, oldest: PurgeHour, *, by_count: bool) -> Choice:
    """Choose the oldest hour of files of the owner with the most bytes, or the most files."""
    files, shares, examined = [], Counter[int](), 0
    names = islice(_walk(tables.trash.tree, oldest.volume), EXAMINED_MAX)
    for examined, (hour, directory, entry) in enumerate(names, 1):
        inode = None if entry.is_directory else tables.inodes.get(entry.target)
        if inode is not None and tables.inodes.is_trashed(inode.number):
            files.append(_File(hour, directory, entry.cookie, inode.number, inode.uid))
            shares[inode.uid] += 1 if by_count else inode.stored_bytes
        if examined % NAMES_AT_ONCE == 0:
            await trio.lowlevel.checkpoint()
    if not files:
        return Choice([oldest], [])
    uid = max(shares, key=shares.__getitem__)
    hour = next(one.hour for one in files if one.uid == uid)
    own = [one for one in files if (one.hour, one.uid) == (hour, uid)]
    purges = [PurgeHour(oldest.volume, hour)]
    if examined == EXAMINED_MAX or any(one.hour == hour and one.uid != uid for one in files):
        only = tuple((one.directory, one.cookie) for one in own)
        starts = range(0, len(only), NAMES_AT_ONCE)
        purges = [PurgeHour(oldest.volume, hour, only[at : at + NAMES_AT_ONCE]) for at in starts]
    return Choice(purges, [one.inode for one in own])


def _walk(tree: TrashTree, volume: int) -> Iterator[tuple[int, int, TrashEntry]]:
    """Each (hour, directory, entry), the oldest hour first. The tree may change meanwhile."""
    pending = [(hour.number, 0) for hour in tree.hours(volume)][::-1]
    while pending:
        number, cookie = pending.pop()
        if (directory := tree.directory(number)) is not None:
            some = [entry for _, entry in islice(tree.listing(directory, cookie), NAMES_AT_ONCE)]
            if len(some) == NAMES_AT_ONCE:
                pending.append((number, some[-1].cookie))
            pending += [(entry.target, 0) for entry in some if entry.is_directory]
            yield from ((directory.hour, number, entry) for entry in some)
