"""The private directories above each change of the write-back log, as its author saw them. Does no
I/O.

A file of mode 644 in a directory of mode 700 is private. A change of such a file does not name that
directory, nor those between, so the rule needs them in addition.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable

from ...fs.attributes import Attributes
from ..merge.private_directories import is_private
from .log import EntryKey, Record
from .readers import protection_of

LastSeen = Callable[[int], tuple[Attributes, int] | None]
"""The cached attributes of an inode and its directory (0: unknown), after the whole log."""
Enclosure = tuple[Attributes, ...]
"""A directory and those above it, up to the highest private one; empty if none is private."""


class Enclosures:
    """The enclosures of one log. Create them before the caches learn of other clients' changes.
    A change that had left the log by then has none."""

    def __init__(self, records: Iterable[Record], last_seen: LastSeen) -> None:
        self.before: defaultdict[Record, Enclosure] = defaultdict(tuple)
        """Of the name that a change removes, or else of its inode."""
        self.after: defaultdict[Record, Enclosure] = defaultdict(tuple)
        """Of the name that a change gives, or else of its inode."""
        self.linked: defaultdict[Record, Enclosure] = defaultdict(tuple)
        """The directories of both enclosures of each earlier hard link to its inode."""
        self._last_seen = last_seen
        self._attributes: dict[int, Attributes] = {}
        self._parents: dict[int, int] = {}
        records = list(records)
        for record in reversed(records):  # each change is undone in turn
            inode = record.result.inode
            self._attributes.update(
                (directory.inode, directory) for directory in record.directories
            )
            if record.source is not None:
                self._parents[inode] = record.source[0]
            elif record.linked_from:
                self._parents[inode] = record.linked_from
            if record.target is not None and record.displaced is not None:
                self._parents[record.displaced.inode] = record.target[0]
            own = self.before[record] = self._enclosure(self._parent_of(inode))
            self.after[record] = own if record.target is None else self._enclosure(record.target[0])
            self._attributes.update((subject.inode, subject) for subject in record.subjects)
        self._follow_links(records)

    def _follow_links(self, records: Iterable[Record]) -> None:
        """The cache has one directory for a file: that of its last link, even of a removed one."""
        known: defaultdict[int, dict[int, Attributes]] = defaultdict(dict)
        links: dict[EntryKey | None, Record] = {}
        remaining: dict[int, Enclosure] = {}
        for record in records:
            inode = record.result.inode
            if record.deletes_in and (link := links.pop(record.target or record.source, None)):
                remaining.setdefault(link.result.inode, self.before[link])
            if record.linked_from:
                links[record.target] = record
                both = *self.before[record], *self.after[record]
                known[inode].update((directory.inode, directory) for directory in both)
            elif record.source in links:
                links[record.target] = links.pop(record.source)
            elif record.changes_contents and inode in known:
                self.linked[record] = tuple(known[inode].values())
                own = self.after[record] or remaining.get(inode, ())
                self.before[record] = self.after[record] = own

    def _parent_of(self, inode: int) -> int:
        seen = self._last_seen(inode)
        return self._parents.get(inode, 0 if seen is None else seen[1])

    def _enclosure(self, directory: int) -> Enclosure:
        path: dict[int, Attributes] = {}
        while directory and directory not in path:  # the root is its own parent
            seen = self._last_seen(directory)
            found = self._attributes.get(directory) or (None if seen is None else seen[0])
            if found is None:
                break
            path[directory], directory = found, self._parent_of(directory)
        above = list(path.values())
        while above and not is_private(protection_of(above[-1])):
            above.pop()
        return tuple(above)
