"""Changes: the units in which edits survive a crash, and the orders among the writes to a file.

Does no I/O. Changes are numbered in the order in which they can first survive.
"""

import sys
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from .edits import DataEdit, Edit, Grow, Put, Resize, Zero

NEVER = sys.maxsize
PAGE_BYTES = 4096


@dataclass(slots=True)
class AtomicChange:
    """Edits that survive together or not at all.

    The change can survive from the call ``call`` on, but only with the earlier changes ``needs``.
    No crash after the call ``certain_at`` loses it. ``inode``: the file or directory whose fsync(2)
    covers it.
    """

    call: int
    inode: int
    edits: tuple[Edit, ...]
    needs: tuple[int, ...]
    certain_at: int = NEVER


class Ledger:
    """The changes of a run so far."""

    def __init__(self) -> None:
        self.changes: list[AtomicChange] = []
        self.uncertain: set[int] = set()
        self._by_inode: defaultdict[int, set[int]] = defaultdict(set)

    def add(self, call: int, inode: int, edits: Iterable[Edit], needs: Iterable[int] = ()) -> int:
        """Add a change, and return its number."""
        number = len(self.changes)
        needed = self.losable_at(call, needs)
        self.changes.append(AtomicChange(call, inode, tuple(edits), tuple(needed)))
        self.uncertain.add(number)
        self._by_inode[inode].add(number)
        return number

    def losable_at(self, call: int, numbers: Iterable[int]) -> list[int]:
        """Those of the changes that a crash during a call can lose."""
        return sorted({number for number in numbers if self.changes[number].certain_at >= call})

    def uncertain_of(self, inode: int) -> list[int]:
        """The changes of an inode that a crash can lose now."""
        return sorted(self._by_inode[inode])

    def before(self, call: int, numbers: Iterable[int]) -> list[int]:
        """Those of the changes that precede a call."""
        return [number for number in numbers if self.changes[number].call < call]

    def settle(self, call: int, numbers: Iterable[int]) -> None:
        """Make changes certain once a call has returned, with all that they need."""
        waiting = list(numbers)
        while waiting:
            if (number := waiting.pop()) in self.uncertain:
                change = self.changes[number]
                change.certain_at = call
                self.uncertain.remove(number)
                self._by_inode[change.inode].remove(number)
                waiting += change.needs


def torn(edit: Put, cuts: Sequence[int] = ()) -> list[Put]:
    """A write in parts: its first page, the pages in between, and its last page. The ascending
    offsets ``cuts`` divide it further."""
    first = edit.start - edit.start % PAGE_BYTES + PAGE_BYTES
    last = edit.end - 1 - (edit.end - 1) % PAGE_BYTES
    within = cuts[bisect_left(cuts, edit.start) : bisect_left(cuts, edit.end)]
    return edit.split(sorted({first, last, *within}))


class PageOrder:
    """Data in the page cache of a local disk. Pages reach the disk in any order, each with all its
    earlier writes, and with the latest truncation.

    The size that a write gives a file can reach the disk before the data. Even ext4 in its default
    mode journals the new size at once if the write ends in a block that is already allocated
    (fs/ext4/inode.c, ``ext4_da_write_end``). With data=writeback it orders no data before a size
    (Documentation/admin-guide/ext4.rst, "Data Mode").
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._pages: defaultdict[int, dict[int, int]] = defaultdict(dict)
        """By inode and page, the latest write."""
        self._barriers: defaultdict[int, list[int]] = defaultdict(list)
        """By inode, the latest edit that is not a write, if any."""
        self._sizes: defaultdict[int, list[int]] = defaultdict(list)
        """By inode, the latest growth, if any. A change that implies this size needs the growth,
        which spares the search equal states."""

    def add(self, edit: DataEdit, old_size: int, cuts: Sequence[int]) -> None:
        """Add the changes of an edit. See ``torn`` for ``cuts``."""
        inode = edit.inode
        latest = self._pages[edit.inode]
        barrier = self._barriers[inode]
        earlier_size = self._sizes[inode]
        if not isinstance(edit, Put):
            needs = barrier + (earlier_size if isinstance(edit, Resize) else [])
            self._barriers[inode] = [self._ledger.add(edit.call, inode, [edit], needs)]
            return
        if edit.end > old_size:
            growth = Grow(edit.call, inode, edit.end)
            self._sizes[inode] = [
                self._ledger.add(edit.call, inode, [growth], barrier + earlier_size)
            ]
        for part in torn(edit, cuts):
            pages = range(part.start // PAGE_BYTES, (part.end - 1) // PAGE_BYTES + 1)
            needs = barrier + [latest[page] for page in pages if page in latest]
            if part.end > old_size:
                needs += self._sizes[inode] if part.end == edit.end else earlier_size
            latest.update(dict.fromkeys(pages, self._ledger.add(edit.call, inode, [part], needs)))


class WriteBehind:
    """Data that a client sends in the background (`client/file_io/writer.py`).

    An overwrite takes effect when a chunkserver has it, whatever else the client has buffered. Data
    beyond the end of a file takes effect with the new size, so a file grows in order, and never has
    zeros in place of a write that has extended it.
    """

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._growth: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
        """By inode, the ascending sizes, each with the change that has set it."""
        self._ranges: dict[tuple[int, int, int], int] = {}
        """By inode, start and end, the latest overwrite."""

    def growth(self, inode: int) -> list[int]:
        """The latest change of a file's size, if any. A change from elsewhere must need it."""
        return [number for _, number in self._growth[inode][-1:]]

    def follow(self, inode: int, size: int, number: int) -> None:
        """Make later writes to a file need a change from elsewhere, which leaves it this size."""
        self._growth[inode] = [(size, number)]

    def add(self, edit: Put | Zero, old_size: int, *, is_paged: bool) -> list[int]:
        """Add the changes of a write, and return them. ``is_paged``: the kernel has cached the
        data, and can send each page alone."""
        if isinstance(edit, Zero):
            return [self._overwrite(edit)]
        return [
            self._extend(part) if part.end > old_size else self._overwrite(part)
            for piece in (torn(edit) if is_paged else [edit])
            for part in piece.split([old_size])
        ]

    def _extend(self, edit: Put) -> int:
        number = self._ledger.add(edit.call, edit.inode, [edit], self.growth(edit.inode))
        self._growth[edit.inode].append((edit.end, number))
        return number

    def _overwrite(self, edit: Put | Zero) -> int:
        growth = self._growth[edit.inode]
        key = (edit.inode, edit.start, edit.end)
        at = bisect_left(growth, (edit.end, 0))
        needs = [number for _, number in growth[at : at + 1]]
        needs += [self._ranges[key]] if key in self._ranges else []
        self._ranges[key] = self._ledger.add(edit.call, edit.inode, [edit], needs)
        return self._ranges[key]
