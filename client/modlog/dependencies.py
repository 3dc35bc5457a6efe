"""Finds the buffered changes that are lost because an earlier change is lost. Does no I/O.

A program makes each change on top of its earlier ones. If the creation of a file is lost, a write
to that file has nowhere to go. If the data is lost, a rename must not put the incomplete file in
the place of a good one. Such a change is lost too, with the same error code.
"""

from ...fs.attributes import Attributes
from ...fs.errors import Code, TideError
from ...fs.messages.meta import Link, Rename
from .decisions import CHANGED
from .log import EntryKey, Record, WriteBackLog
from .outlook import Outlook


class Dependencies:
    """The effects of the lost changes of one replay. No inode leaves a table.

    ``_uncreated`` is a subset of ``damaged``: a damaged inode loses its own later changes, and an
    uncreated directory also those of the inodes in it. ``_unlinked`` and ``void_links`` concern
    only the names of a file, whose contents can still change. ``_unlinked`` has every file of
    ``void_links``.
    """

    def __init__(self, log: WriteBackLog, outlook: Outlook) -> None:
        self.damaged: dict[int, TideError] = {}
        """The inodes that lack their creation or data, or that still have the name which the
        program had removed. The value is the first error."""
        self.void_links: dict[int, set[EntryKey]] = {}
        """By file, the names of its links that are lost for another cause than a conflict. A
        conflict copy must not take one, or the link of a crashed process would take effect."""
        self.void_renames: dict[int, set[EntryKey]] = {}
        """The same for renames. A copy takes such a name only if its file has no other."""
        self._uncreated: set[int] = set()
        self._unlinked: dict[int, TideError] = {}
        """The files that lack a name: a link is lost, or a conflict copy has only one of them."""
        self._log = log
        self._outlook = outlook

    def loss(self, record: Record) -> TideError | None:
        """The error of a change that depends on one which is lost, or whose data lacks space."""
        cause = self._lacks(record) or self._replacement_lacks(record)
        if cause is None:
            return None
        state = "waits for space" if cause.code is Code.NO_SPACE else "is lost"
        return TideError(cause.code, f"it depends on another change, which {state}")

    def _lacks(self, record: Record) -> TideError | None:
        """The error of an earlier change of the same inode, or of the creation of a directory."""
        inode = record.result.inode
        for needed in (inode, *(directory.inode for directory in record.directories)):
            if needed in self._uncreated:
                return self.damaged[needed]
        gone = record.subjects[-1] if record.deletes_in else None
        if gone is not None and gone.links > 1 and gone.inode in self._unlinked:
            return self._unlinked[gone.inode]  # ``ln a b; rm a`` would remove the last name
        if record.restricts:  # other data may rely on it
            return None
        is_named = isinstance(record.request, Rename | Link)
        return self.damaged.get(inode) or (self._lacks_space(inode) if is_named else None)

    def _replacement_lacks(self, record: Record) -> TideError | None:
        """The same for a file that is to take the name which this change frees. Otherwise
        ``mv a a.bak; mv a.new a`` would leave no ``a``."""
        if record.source is None or not (self.damaged or self._log.parked):
            return None
        following = self._outlook.next_use(record, record.source)
        if following is None or not isinstance(following.request, Rename | Link):
            return None
        inode = following.result.inode
        return self.damaged.get(inode) or self._lacks_space(inode)

    def _lacks_space(self, inode: int) -> TideError | None:
        """The error of the parked data that a rename or link must not pass. Data that waits for
        replicas retains its write lease, so no other client reads the file without it. The log has
        no change that puts such data in the place of another file (`write_back.py`)."""
        error = self._log.parked.get(inode)
        return None if error is None or error.code is Code.NO_REPLICA else error

    def copied(self, file: Attributes) -> None:
        """Record that a conflict copy, which has one name, takes the place of a file."""
        if file.links > 1:
            self._unlinked[file.inode] = TideError(Code.STALE_VERSION, CHANGED)

    def lost(self, record: Record, error: TideError) -> None:
        """Record that a change has left the log without being applied."""
        inode = record.result.inode
        if record.before is None:
            self._uncreated.add(inode)
        if isinstance(record.request, Link):
            self._unlinked[inode] = error
            if record.loss is not None and record.target is not None:
                self.void_links.setdefault(inode, set()).add(record.target)
        elif isinstance(record.request, Rename) and record.loss is not None and record.target:
            self.void_renames.setdefault(inode, set()).add(record.target)
        if record.changes_contents:
            is_damaged = error.code is not Code.STALE_VERSION or not self._outlook.only_empties(
                record
            )
        else:
            is_damaged = record.before is None
        if is_damaged:
            self.damaged.setdefault(inode, error)
        for after in (record.result, record.displaced):
            if after and not after.links:  # later data was meant for a file without a name
                self.damaged.setdefault(after.inode, error)
