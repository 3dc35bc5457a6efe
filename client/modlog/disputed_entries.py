"""Tracks the directory entries that a replay could not make as the programs had made them. Does no
I/O.

If another client has taken a name, the local inode gets a conflict name. The later changes of the
log still use the original name, so they must be directed to the conflict name.
"""

from itertools import count

from ...fs.errors import Code, TideError
from ..cache.dentries import path_in
from ..merge.conflict_names import conflict_date, conflict_name
from ..salvage.changes import LostChange, Outcome, quoted
from .decisions import CHANGED, DecisionFacts, Send, notice
from .dependencies import Dependencies
from .log import EntryKey, Record
from .outlook import Outlook
from .versions import Versions, revision


class DisputedEntries:
    """The names of one replay. Each key is an entry as the log names it.

    An entry is ``disputed`` if its change was lost, its directory was merged, or its inode has got
    a conflict name. In the last case it is also in ``_conflict_names``, and only then can it be in
    ``_unlisted`` or ``_spared``. ``settle`` removes an entry from all four tables.
    """

    def __init__(
        self, host: str, versions: Versions, outlook: Outlook, dependencies: Dependencies
    ) -> None:
        """``host``: the name of this machine, for conflict names."""
        self.disputed: set[EntryKey] = set()
        self._conflict_names: dict[EntryKey, bytes] = {}
        """The name that the inode of an entry has on the servers."""
        self._unlisted: dict[EntryKey, LostChange] = {}
        """The notices of conflict copies that the user is not told of, because a later change is
        expected to remove or rename the copy."""
        self._spared: dict[EntryKey, int] = {}
        """The file of another client that has kept a name which the log meant to overwrite."""
        self._merged: dict[int, int] = {}
        """By new directory of the log, the directory of another client that has replaced it."""
        self._host = host
        self._versions = versions
        self._outlook = outlook
        self._dependencies = dependencies

    def directory(self, inode: int) -> int:
        """The number that a directory of the log has on the servers."""
        return self._merged.get(inode, inode)

    def on_servers(self, entry: EntryKey) -> EntryKey:
        return entry[0], self._conflict_names.get(entry, entry[1])

    def entry_of(self, record: Record, facts: DecisionFacts) -> EntryKey | None:
        """The entry under which a program has changed a file; None if that is unknown."""
        before = record.subjects[0]
        void = self._dependencies.void_links.get(before.inode, ())
        entry = self._outlook.entry_of(record, facts.places, void)
        if entry in (renamed := self._dependencies.void_renames.get(before.inode, ())):
            entry = self._outlook.entry_of(record, facts.places, {*void, *renamed}) or entry
        if entry is None:
            return None
        entry = self.directory(entry[0]), entry[1]
        inode = self._versions.number(before)
        if inode in self._versions.revised:
            return entry
        found = facts.entry(*self.on_servers(entry))
        if found is not None and found.inode == inode:
            return entry
        # Either the cache has an outdated name, or the file has lost it since it was observed.
        now = facts.inode(inode)
        observed = self._versions.now(before)
        is_revised = now is None or observed is None or revision(now) != revision(observed)
        return entry if is_revised else None

    def free_name(self, record: Record, entry: EntryKey, facts: DecisionFacts) -> bytes:
        """The first conflict name for an entry that its directory does not have."""
        parent, name = entry
        is_ref = any(
            part.endswith(b".git") for part in path_in(facts.places(frozenset()), parent, 0)[1]
        )
        date = conflict_date(record.time_ns, is_ref=is_ref)
        names = (conflict_name(name, self._host, date, at, is_ref=is_ref) for at in count(1))
        return next(free for free in names if facts.entry(parent, free) is None)

    def copy_notices(
        self, record: Record, inode: int, entry: EntryKey, name: bytes, facts: DecisionFacts
    ) -> tuple[LostChange, ...]:
        """The conflict copies that stay if an inode gets ``name`` in place of ``entry``. A copy
        does not stay if the log frees its entry again, as that of a temporary file."""
        notices = self._passed_over(entry, name, facts)
        if name == entry[1] or self._outlook.next_use(record, entry):
            return notices
        return (*notices, _copy_notice(inode, entry, name))

    def _passed_over(
        self, entry: EntryKey, name: bytes, facts: DecisionFacts
    ) -> tuple[LostChange, ...]:
        """The notice of an unlisted copy, if its entry passes to another name on the servers. The
        later changes of the entry then act on that name, so none takes the copy away."""
        copy = self.on_servers(entry)
        if entry not in self._unlisted or copy[1] == name or facts.entry(*copy) is None:
            return ()
        return (self._unlisted[entry],)

    # --- what has become of the first changes

    def applied(self, record: Record, decision: Send) -> list[LostChange]:
        """Returns what the user must be told."""
        notices = list(decision.notices)
        if record.source in self._spared:
            error = TideError(Code.STALE_VERSION, f"{CHANGED}, so that version keeps the name")
            spared = self._spared[record.source]
            notices.append(LostChange(spared, "unlink", error, entry=record.source))
        self.settle(record.source)
        if record.target is not None:
            replaced = record.subjects[-1].inode if record.deletes_in else 0
            self.named(record, record.target, decision.name, decision.inode, replaced)
        return notices

    def merged(self, record: Record, theirs: int) -> None:
        """Record that the directory of another client replaces the one that a change creates."""
        assert record.target is not None
        self._merged[record.created_inode] = theirs
        self.disputed.add(record.target)

    def lost(self, record: Record) -> list[LostChange]:
        """Returns the notices of the conflict copies that stay because this change is lost."""
        entries = list(filter(None, (record.source, record.target)))
        self.disputed.update(entries)
        return [self._unlisted.pop(entry) for entry in entries if entry in self._unlisted]

    def named(self, record: Record, entry: EntryKey, name: bytes, inode: int, old: int) -> None:
        """Record the name that an inode has got. ``old``: the inode that it was to replace."""
        old = self._spared.get(entry, old)
        self.settle(entry)
        if name != entry[1]:
            self._conflict_names[entry] = name
            self.disputed.add(entry)
            if self._outlook.next_use(record, entry):
                self._unlisted[entry] = _copy_notice(inode, entry, name)
            if old:
                self._spared[entry] = old

    def settle(self, entry: EntryKey | None) -> None:
        """Record that the servers and the log agree about an entry."""
        if entry is not None:
            for table in (self._conflict_names, self._unlisted, self._spared):
                table.pop(entry, None)
            self.disputed.discard(entry)


def _copy_notice(inode: int, entry: EntryKey, name: bytes) -> LostChange:
    cause = f"{quoted(entry[1])} has the version of another client; this is the local version"
    return notice(inode, Outcome.COPIED, cause, (entry[0], name))
