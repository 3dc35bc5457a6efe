"""The required outcome of offline edits, computed from the results that applications got. Pure.

A *document* is a file, or a database: a main file with its companion ``NAME-wal``. An *edit* reads
a document and writes *versions*. A version lists its own number and those of all its ancestors. The
rules, after all logs have drained:

1. Every version that was closed or fsynced is in the tree, or in a cache under a listed conflict,
   itself or as an ancestor. Only session semantics excuse a loss: a client that was connected
   throughout its edit overwrites a version that arrived meanwhile.
2. A refused save replaces nothing: the name keeps a complete version.
3. Every file holds exactly one version, unless a crash interrupted a write in place.
4. A companion is next to the main file that it was written for, also in a conflict copy.
5. Every conflict has a cause, and a database has its conflicts on the main file.
"""

import random
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum
from math import inf
from typing import NamedTuple

from tidefs.client.coda.disconnected.conflicts import Kind
from tidefs.client.coda.disconnected.connectivity import State

from .timeline import SETTLED_S, Span, Timeline

COMPANION = "-wal"
_HEADER = re.compile(rb"versions((?: \d+)+)\n")
_DOCUMENT = re.compile(r"(?:doc|db|large)\d+")


class Style(Enum):
    """How an edit saves."""

    IN_PLACE = "in place"
    RENAME = "by renaming a temporary file"
    BACKUP = "with a backup"
    DATABASE = "as a transaction"


@dataclass(eq=False)
class Edit:
    """From the first open of a document to the last call that saves it."""

    host: str
    document: str
    style: Style
    opened: float
    seen: tuple[int, ...] = ()
    closing: float = inf
    """When the last close of a file that was written in place began."""
    ended: float = inf
    """When the last call returned, or the mount died."""
    creates_companion: bool = False
    is_complete: bool = False
    """All calls succeeded."""
    synced: float = inf
    """When an fsync returned that began after the end."""


@dataclass(eq=False)
class Version:
    """The content of one write."""

    number: int
    edit: Edit
    ancestors: tuple[int, ...]
    written: float
    content: bytes = field(repr=False)
    main: int = 0
    """For a companion: the version of the main file that it belongs to."""
    is_closed: bool = False
    is_synced: bool = False
    is_volatile: bool = False
    """A crash came before the version had to be on a disk."""


class Listed(NamedTuple):
    """An entry in the conflict list of a host."""

    host: str
    kind: str
    path: str


class Causes(NamedTuple):
    """What explains a conflict, apart from concurrent edits."""

    no_space: bool = False
    lost_replies: bool = False
    """A mount died before it had recorded what the servers had applied."""


def lineage(content: bytes) -> tuple[int, ...]:
    """The number of the version in a file, then those of its ancestors."""
    header = _HEADER.match(content)
    return () if header is None else tuple(map(int, header[1].split()))


def document_of(path: str) -> str:
    """The document to which a name, a temporary name or a conflict copy belongs; empty: none."""
    found = _DOCUMENT.search(path)
    return found[0] if found else ""


class Versions:
    """All edits of one run."""

    def __init__(self, timeline: Timeline) -> None:
        self.timeline = timeline
        self.edits: list[Edit] = []
        self.versions: dict[int, Version] = {}
        self._torn: set[str] = set()
        """Documents that may hold a part of a write."""
        self._half_saved: set[str] = set()

    # --- recording -----------------------------------------------------------------------------

    def begin(self, host: str, document: str, style: Style, now: float) -> Edit:
        self.edits.append(Edit(host, document, style, now))
        return self.edits[-1]

    def write(self, edit: Edit, size: int, now: float, main: int = 0) -> Version:
        """The next version of an edit, of at least ``size`` bytes."""
        number = len(self.versions) + 1
        ancestors = (*(one.number for one in reversed(self._of(edit))), *edit.seen)
        header = b"versions %s\n" % b" ".join(b"%d" % one for one in (number, *ancestors))
        content = header + random.Random(number).randbytes(max(0, size - len(header)))
        self.versions[number] = Version(number, edit, ancestors, now, content, main)
        return self.versions[number]

    def closed(self, edit: Edit) -> None:
        for version in self._of(edit):
            version.is_closed = True

    def failed(self, edit: Edit) -> None:
        """A write or a close gave an error. With it, a connected client may publish one file of a
        database without the other."""
        for version in self._of(edit):
            is_connected = self.timeline.connected(edit.host, version.written, version.written)
            if is_connected and edit.style is Style.DATABASE:
                self._half_saved.add(edit.document)

    def crash(self, host: str, now: float, *, power: bool) -> None:
        """The mount process was killed, or its machine lost power."""
        for edit in (one for one in self.edits if one.host == host):
            is_running = edit.ended == inf
            edit.ended = min(edit.ended, now)
            if edit.synced < inf or self.timeline.uptime_s(host, edit.ended, now) > SETTLED_S:
                continue
            in_memory = State.CONNECTED in self.timeline.states_in(host, edit.ended, edit.ended)
            if not (is_running or power or in_memory):
                continue
            edit.is_complete = False
            for version in self._of(edit):
                version.is_volatile = not version.is_synced
                if version.is_volatile and (power or is_running):
                    self._torn.add(edit.document)
        self.timeline.deaths.append((now, host))

    def _of(self, edit: Edit) -> list[Version]:
        return [version for version in self.versions.values() if version.edit is edit]

    # --- rules ---------------------------------------------------------------------------------

    def wrong(
        self,
        names: Mapping[str, str],
        tree: Mapping[str, bytes],
        kept: Mapping[str, bytes],
        conflicts: Iterable[Listed],
        causes: Causes,
    ) -> Iterator[str]:
        """One sentence for each violation. ``names``: the path of each document. ``tree``: the
        files on the servers; ``kept``: the files in caches that conflicts name."""
        for path, content in tree.items():
            if not self.is_possible(document_of(path), content):
                yield f"{path} is no version: {len(content)} bytes, {content[:60]!r}"
        yield from self._emptied(names, tree)
        yield from self._mixed(tree)
        yield from self._lost(tree.values(), kept.values())
        for conflict in conflicts:
            if not self._has_cause(conflict, causes):
                yield f"{conflict} has no cause"

    def is_possible(self, document: str, content: bytes) -> bool:
        """Whether a file of this document may have this content."""
        return not content or document in self._torn or self.version_in(content) is not None

    def version_in(self, content: bytes) -> Version | None:
        """The version that has exactly this content."""
        version = self.versions.get(next(iter(lineage(content)), 0))
        return version if version is not None and version.content == content else None

    def belong_together(self, main: bytes, companion: bytes) -> bool:
        """Whether the companion was written for this main file, or was checkpointed into it."""
        version, numbers = self.version_in(companion), lineage(main)
        return version is None or version.main in numbers[:1] or version.number in numbers

    def _emptied(self, names: Mapping[str, str], tree: Mapping[str, bytes]) -> Iterator[str]:
        for document, path in names.items():
            edits = self._edits_of(document)
            is_excused = document in self._torn or any(map(self._may_vacate_name, edits))
            if not tree.get(path) and not is_excused:
                yield f"{path} is {'empty' if path in tree else 'missing'}: nobody removed it"

    def _may_vacate_name(self, edit: Edit) -> bool:
        """A save with a backup has no file under the name for a moment."""
        return edit.style is Style.BACKUP and (not edit.is_complete or self._is_split(edit))

    def _is_split(self, edit: Edit) -> bool:
        """Whether the servers may have applied the start of a save before its end was logged."""
        states = self.timeline.states_in(edit.host, edit.opened, edit.ended)
        return states not in ({State.CONNECTED}, {State.DISCONNECTED})

    def _mixed(self, tree: Mapping[str, bytes]) -> Iterator[str]:
        for path, content in tree.items():
            document = document_of(path)
            is_excused = document in self._torn | self._half_saved or self._is_raced(document)
            if COMPANION not in path or is_excused:
                continue
            main = tree.get(path.removesuffix(COMPANION)) if path.endswith(COMPANION) else None
            if main is None:
                yield f"{path} has no main file"
            elif not self.belong_together(main, content):
                yield f"{path} {lineage(content)} is mixed with the main file {lineage(main)}"

    def _lost(self, tree: Iterable[bytes], kept: Iterable[bytes]) -> Iterator[str]:
        safe = {number for content in tree for number in lineage(content)}
        for content in kept:
            safe |= self._replaced_by_refused(lineage(content))
        for version in reversed(self.versions.values()):
            if version.number in safe:
                continue
            if self._is_overwritten(version):
                safe.update(version.ancestors)
            elif version.is_volatile and version.edit.style in (Style.IN_PLACE, Style.DATABASE):
                safe |= self._own(version.edit.host, version.ancestors)  # as on a local disk
            elif version.is_synced or (version.is_closed and not version.is_volatile):
                yield f"version {version.number} is lost: {version}"

    def _replaced_by_refused(self, numbers: Collection[int]) -> set[int]:
        """A version in a cache stands for the earlier ones of its writer only."""
        edits = [self.versions[number].edit for number in numbers if number in self.versions]
        if not edits:
            return set()
        own = self._own(edits[0].host, numbers)
        is_split = any(self._may_vacate_name(self.versions[number].edit) for number in own)
        return set(numbers) if is_split else own

    def _own(self, host: str, numbers: Iterable[int]) -> set[int]:
        known = (self.versions[number] for number in numbers if number in self.versions)
        return {version.number for version in known if version.edit.host == host}

    def _is_overwritten(self, version: Version) -> bool:
        """Whether session semantics allow another edit to have replaced the version unseen."""
        edit = version.edit
        if edit.style is Style.DATABASE and self._is_raced(edit.document):
            return True
        return any(
            self._overwrites(other, edit) or self._unlinks(other, edit)
            for other in self._edits_of(edit.document)
            if other.host != edit.host and version.number not in other.seen
        )

    def _overwrites(self, winner: Edit, loser: Edit) -> bool:
        """Of two connected clients that save a file, the last one wins."""
        if winner.style in (Style.IN_PLACE, Style.DATABASE):
            states = self.timeline.states_in(winner.host, winner.opened, winner.closing)
            is_online = states.isdisjoint({None, State.DISCONNECTED})
            return is_online and self._arrives_during(loser, winner)
        states = self.timeline.states_in(winner.host, winner.opened, winner.ended)
        if states == {State.CONNECTED}:
            return self._arrives_during(loser, winner)
        # rename(2) replaces whatever has the name, also after a read from a stale cache.
        is_earlier = any(span.start <= winner.ended for span in self._arrival(loser))
        return State.CONNECTED in states and is_earlier

    def _unlinks(self, other: Edit, edit: Edit) -> bool:
        """As in POSIX, a connected client's writes to a file that has lost its name are
        discarded."""
        return other.style in (Style.RENAME, Style.BACKUP) and self._arrives_during(other, edit)

    def _is_raced(self, document: str) -> bool:
        """Whether a database changed on the servers while a connected client had it open."""
        edits = self._edits_of(document)
        return any(
            one.host != other.host and self._arrives_during(one, other)
            for one in edits
            if self._is_change(one)
            for other in edits
            if self._is_change(other)
        )

    def _arrives_during(self, arriving: Edit, edit: Edit) -> bool:
        """Whether ``arriving`` may reach the servers while ``edit`` runs on a connected client."""
        connected = self.timeline.connected(edit.host, edit.opened, edit.ended)
        return any(one.overlaps(other) for one in self._arrival(arriving) for other in connected)

    def _arrival(self, edit: Edit) -> list[Span]:
        """The periods in which the changes of an edit may reach the servers."""
        host, timeline = edit.host, self.timeline
        if edit.synced < inf and timeline.states_in(host, edit.ended, edit.synced) == {
            State.CONNECTED
        }:
            latest = edit.ended
        elif edit.closing < inf and not edit.is_complete:
            latest = inf  # what was synced is published when there is space
        else:
            latest = timeline.sent_by(host, edit.ended)
        return [span for span in timeline.spans(host, edit.opened, latest) if span.is_online]

    def _has_cause(self, conflict: Listed, causes: Causes) -> bool:
        has_died = any(host == conflict.host for _, host in self.timeline.deaths)
        is_kept = conflict.kind in (Kind.REFUSED, Kind.DAMAGED)
        if causes.lost_replies or (is_kept and (causes.no_space or has_died)):
            return True
        document = document_of(conflict.path)
        if conflict.kind == Kind.REFUSED and document:
            return False
        if causes.no_space and any(map(self._may_vacate_name, self._edits_of(document))):
            return True  # the servers have applied the start of a save, and refused its end
        if COMPANION in conflict.path:
            return self._is_raced(document)
        is_nameless = conflict.path.startswith("(inode")  # others replaced it while it was open
        edits = self.edits if is_nameless else self._edits_of(document)
        return any(
            ours.document == theirs.document and self._are_concurrent(ours, theirs)
            for ours in edits
            if ours.host == conflict.host
            for theirs in edits
            if theirs.host not in (conflict.host, "")
        )

    def _are_concurrent(self, one: Edit, other: Edit) -> bool:
        """Whether both changed the document, and neither had read the other's last version. An open
        database counts as changed: its next write needs the set that it has read."""
        return all(
            (self._is_change(edit) or edit.style is Style.DATABASE)
            and not any(last.number in seen for last in self._of(edit)[-1:])
            for edit, seen in ((one, other.seen), (other, one.seen))
        )

    def _is_change(self, edit: Edit) -> bool:
        return edit.creates_companion or bool(self._of(edit))

    def _edits_of(self, document: str) -> list[Edit]:
        return [edit for edit in self.edits if edit.document == document and edit.host]
