"""What other clients have done to the inodes of a write-back log since its leases ended. Does no
I/O.

For each inode, this module knows the version that the servers have if no other client has changed
it. Any other version is thus the work of another client. ``guards`` make a transaction fail if a
version has changed since it was observed.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from msgspec.structs import replace

from ...fs.attributes import Attributes, Kind, was_rewritten
from ...fs.errors import TideError
from ...fs.messages.modlog import Guard
from .log import Record


class Versions:
    """The versions of one replay.

    ``_latest`` begins with what the programs saw, and follows this mount's own batches. If
    ``observe`` finds another version, the inode enters ``revised``, ``rewritten`` or both, and
    never leaves them. A ``moved`` inode counts as deleted. ``_observed`` has the inodes of
    ``_latest`` that need no further request to the servers.

    An argument ``before`` is the version on which a change was made. If its file has a conflict
    copy, the question is about that copy.
    """

    def __init__(self, seen: Iterable[Attributes], is_new: Callable[[int], bool]) -> None:
        """``seen``: the versions on which the changes were made, the oldest first. ``is_new``:
        whether the log creates an inode."""
        self.revised: set[int] = set()
        """The inodes whose attributes, extended attributes or names others have changed."""
        self.rewritten: set[int] = set()
        """The files whose contents, and the directories whose entries, others have changed."""
        self.moved: dict[int, TideError] = {}
        """The inodes whose volume has moved to another cluster, or has refused a write lease."""
        self.copies: dict[int, int] = {}
        """By file of the log, the conflict copy to which its remaining changes go."""
        self._latest: dict[int, Attributes | None] = {}
        """None: the inode no longer exists."""
        self._observed: set[int] = set()
        """The inodes whose latest version is assumed to be the current one."""
        for before in seen:
            if not is_new(before.inode):
                self._latest.setdefault(before.inode, before)

    def unobserved(self, inodes: Iterable[int]) -> list[int]:
        """Those of these inodes that need a call of ``observe``."""
        wanted = (inode for inode in inodes if inode not in self._observed)
        return [inode for inode in dict.fromkeys(wanted) if self._latest.get(inode) is not None]

    def observe(self, inode: int, now: Attributes | None) -> None:
        """Record the current attributes of an inode. None: it does not exist."""
        expected = self._latest.get(inode)
        if expected is None:
            return
        if now is None or revision(now) != revision(expected):
            self.revised.add(inode)
        if now is None or was_rewritten(expected, now):
            self.rewritten.add(inode)
        self._latest[inode] = now
        self._observed.add(inode)

    def rebase(self, inode: int, rebased: Callable[[Attributes], Attributes]) -> None:
        """Expect a change that the servers have made on behalf of this client."""
        if (expected := self._latest.get(inode)) is not None:
            self._latest[inode] = rebased(expected)

    def observe_move(self, inode: int, error: TideError) -> None:
        self.observe(inode, None)
        self.moved[inode] = error

    def copied(self, file: int, copy: Attributes) -> None:
        """Record that a conflict copy takes the place of a file of the log."""
        self.copies[file] = copy.inode
        self._latest[copy.inode] = copy

    def merged(self, theirs: Attributes) -> None:
        """Record that another client's directory takes the place of a new one of the log."""
        self._latest[theirs.inode] = theirs
        self.revised.add(theirs.inode)
        self.rewritten.add(theirs.inode)

    def outdate(self) -> None:
        """Record that the observed versions may not be current."""
        self._observed.clear()

    def number(self, before: Attributes) -> int:
        """The inode on the servers to which a change applies."""
        return self.copies.get(before.inode, before.inode)

    def now(self, before: Attributes) -> Attributes | None:
        """The attributes on the servers; the predicted ones until the inode is created."""
        return self._latest.get(self.number(before), before)

    def is_removed(self, before: Attributes) -> bool:
        now = self.now(before)
        is_revised = self.number(before) in self.revised
        return now is None or (is_revised and before.links > 0 and not now.links)

    def is_changed(self, before: Attributes) -> bool:
        """Whether a removal would destroy something that its caller did not see. The servers
        themselves refuse to remove a directory with entries."""
        inode = self.number(before)
        is_rewritten = before.kind is not Kind.DIRECTORY and inode in self.rewritten
        return is_rewritten or inode in self.revised

    def guards(self, inodes: Iterable[int]) -> list[Guard]:
        """The conditions under which nothing new has happened to these inodes. The servers have
        none for a file without a name.

        Contents that others have already changed are not guarded: a busy appender could otherwise
        make every attempt fail.
        """
        known = (self._latest[inode] for inode in sorted(self._observed.intersection(inodes)))
        return [
            Guard(now.inode, revision(now), self._guarded_version(now), [])
            for now in known
            if now is not None and now.links
        ]

    def _guarded_version(self, now: Attributes) -> int:
        return 0 if now.inode in self.rewritten else now.data_version

    def applied(self, records: Sequence[Record], versions: Mapping[int, tuple[int, int]]) -> None:
        """Record a batch. ``versions``: the resulting ``change`` and ``data_version`` by inode."""
        predicted = {after.inode: after for record in records for after in record.after}
        for inode, (change, data_version) in versions.items():
            known = predicted.get(inode)
            if known is None or inode in self.revised:  # the prediction lacks the others' changes
                known = self._latest.get(inode)
            if known is not None:
                self._latest[inode] = replace(known, change=change, data_version=data_version)


def revision(attributes: Attributes) -> int:
    """Counts the changes of the attributes, the extended attributes and the names of an inode."""
    return attributes.change - attributes.data_version
