"""Finds the files that an outage has harmed, in the flight recorders and in the mount's record of
losses (docs/design/outages.md)."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import PurePath

from ....client.salvage.changes import Outcome
from ....client.salvage.file_format import SavedChange
from ....fs.flight_recorder import NAMED, Detail, RecordedEvent, name_as_text
from ....fs.ids import ROOT
from .checkers.costs import Cost, Costs, Harm
from .checkers.exposure import RECOVERY_S

WRITE_LEASES = "write lease granted", "write lease reclaimed or implied"
WORKLOAD_DEPTH = 2
"""The directory of a workload is in that of its round."""


class NotReturnedError(Exception):
    """The client has not reclaimed its silent session, or sent its offline log, yet."""


@dataclass
class _Causes:
    """What the leader has recorded about the inodes of the expired sessions."""

    read: set[int] = field(default_factory=set)
    changed: set[int] = field(default_factory=set)
    revoked: set[int] = field(default_factory=set)
    ends_session: bool = False


class _Paths:
    """Resolves inodes by the recorded names, which also finds removed files."""

    def __init__(self, events: Iterable[RecordedEvent]) -> None:
        self._entries: defaultdict[int, dict[tuple[int, str], None]] = defaultdict(dict)
        for event in events:
            if event.kind == NAMED and event.details["name"] not in (".", ".."):
                entry = int(event.details["parent"]), str(event.details["name"])
                self._entries[event.inode][entry] = None

    def of(self, inode: int) -> set[PurePath]:
        """Each name that an inode has had, below the first path of that name's directory."""
        if inode == ROOT:
            return {PurePath()}
        return {path for entry in self._entries[inode] for path in self._of_entry(*entry)}

    def of_change(self, change: SavedChange) -> set[PurePath]:
        """The path in the record, and the other paths of the change's inode."""
        names = [name_as_text(name) for name in change.names]
        return self.of(change.inode) | {top.joinpath(*names) for top in self.of(change.top or ROOT)}

    def _of_entry(self, directory: int, name: str) -> Iterator[PurePath]:
        path = PurePath(name)
        visited = set[int]()
        while directory != ROOT:
            if directory in visited or not self._entries.get(directory):
                return
            visited.add(directory)
            directory, name = next(iter(self._entries[directory]))
            path = name / path
        yield path


def costs_of(
    began_s: float,
    of_client: Sequence[RecordedEvent],
    of_others: Sequence[RecordedEvent],
    of_leaders: Sequence[RecordedEvent],
    recorded: Iterable[SavedChange],
) -> Costs | None:
    """The costs of an outage, from events in the order of time and from the changes that the mount
    has ``recorded`` since. ``of_others``: of the other clients. None: the recorders have
    overwritten the name of a harmed file. Raises NotReturnedError.

    A loss that the mount reports counts only with a cause in the leader's events.
    """
    causes = _causes_of(began_s, of_client, of_leaders)
    paths = _Paths([*of_leaders, *of_client, *of_others])
    if not all(map(paths.of, causes.read | causes.changed | causes.revoked)):
        return None

    def costs(inodes: set[int], harm: Harm, *, is_lock: bool = False) -> set[Cost]:
        return {Cost(str(path), harm, is_lock) for inode in inodes for path in paths.of(inode)}

    conflicts = costs(causes.changed, Harm.CONFLICT)
    found = costs(causes.read, Harm.DELAY) | conflicts
    found |= costs(causes.revoked, Harm.LOSS, is_lock=True)
    unlocked = _lost_locks(began_s, of_client)
    losses = [paths.of_change(change) for change in recorded if change.outcome in _LOSSES]
    # A process that loses a lock has crashed, and a process stays within its workload.
    crashed = {path.parts[:WORKLOAD_DEPTH] for inode in causes.revoked for path in paths.of(inode)}

    def has_cause(path: PurePath) -> bool:
        is_contested = any(conflict.harm_to(path) for conflict in conflicts)
        return is_contested or causes.ends_session or path.parts[:WORKLOAD_DEPTH] in crashed

    for names in losses:
        if any(map(has_cause, names)):
            found |= {Cost(str(path), Harm.LOSS) for path in names}
    # A lost change also costs its process its locks.
    crashed |= {
        PurePath(cost.path).parts[:WORKLOAD_DEPTH] for cost in found if cost.harm is Harm.LOSS
    }
    unlocked = {inode for inode in unlocked if any(map(has_cause, paths.of(inode)))}
    found |= costs(unlocked, Harm.LOSS, is_lock=True)
    return Costs(_ordered(found), causes.ends_session)


def costs_of_offline_log(
    began_s: float,
    of_client: Sequence[RecordedEvent],
    recorded: Iterable[SavedChange],
    conflicts: Iterable[str],
) -> Costs | None:
    """Like ``costs_of``, for a ``coda`` mount. Any change can have waited in the offline log, but
    only the paths of its ``conflicts``, recorded losses and lost locks can have come to harm. The
    client's own events name them, because the offline log has local inode numbers."""
    paths = _Paths(of_client)
    unlocked = [paths.of(inode) for inode in _lost_locks(began_s, of_client)]
    if not all(unlocked):
        return None
    lost = {PurePath(path.lstrip("/")) for path in conflicts}
    lost.update(*(paths.of_change(change) for change in recorded if change.outcome in _LOSSES))
    found = {Cost(".", Harm.DELAY), *(Cost(str(path), Harm.LOSS) for path in lost)}
    found |= {Cost(str(path), Harm.LOSS, is_lock=True) for names in unlocked for path in names}
    return Costs(_ordered(found))


def _lost_locks(began_s: float, of_client: Sequence[RecordedEvent]) -> set[int]:
    recent = (event for event in of_client if event.at_ns >= began_s * 1e9)
    return {event.inode for event in recent if event.kind == "lock lost"}


def _ordered(costs: Iterable[Cost]) -> tuple[Cost, ...]:
    return tuple(sorted(costs, key=lambda cost: (cost.path, cost.harm, cost.is_lock)))


_LOSSES = Outcome.LOST, Outcome.COPIED


def _causes_of(
    began_s: float, of_client: Sequence[RecordedEvent], events: Sequence[RecordedEvent]
) -> _Causes:
    sessions = {event.details["session"] for event in of_client if "session" in event.details}
    causes = _Causes()
    for event in events:
        is_expiry = event.kind == "session ended" and event.details["session"] in sessions
        if is_expiry and event.at_ns >= began_s * 1e9:
            _add_expiry(causes, event, began_s, sessions, events)
    return causes


def _add_expiry(
    causes: _Causes,
    expiry: RecordedEvent,
    began_s: float,
    sessions: set[Detail],
    events: Sequence[RecordedEvent],
) -> None:
    own = [event for event in events if event.details.get("session") == expiry.details["session"]]
    end = next((event for event in own if event.kind == "silence ended"), None)
    if end is None:
        raise NotReturnedError
    causes.ends_session |= not end.details["heir"]
    causes.revoked |= {event.inode for event in own if event.kind == "locks revoked"}
    # The leader ends a lease when it sends the recall, which can be shortly before the outage.
    recent = [event for event in own if event.at_ns >= (began_s - RECOVERY_S) * 1e9]
    leased = {event.inode for event in own if event.kind in WRITE_LEASES}
    leased &= {event.inode for event in recent if event.kind == "lease ended"}
    later = [event for event in events if event.inode in leased and event.at_ns >= expiry.at_ns]
    of_others = [
        event
        for event in later
        if "session" in event.details and event.details["session"] not in sessions
    ]
    # A new atime does not raise ``change``. After its return, the mount itself changes the inodes.
    stored = [event for event in events if event.kind == "inode stored" and event.inode in leased]
    before, after = (
        {event.inode: event.details["change"] for event in stored if event.at_ns < limit.at_ns}
        for limit in (expiry, end)
    )
    causes.changed |= {inode for inode in after if before.get(inode) != after[inode]}
    causes.changed |= {event.inode for event in of_others if event.kind in WRITE_LEASES}
    causes.read |= {event.inode for event in of_others}
    causes.read |= {event.inode for event in later if event.kind == "recall complete"}
