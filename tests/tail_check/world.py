"""The state of the whole model. The file has one chunk, and each append is one unique letter. An
overwrite turns a letter into its capital."""

from enum import Enum, auto
from typing import NamedTuple

from tidefs.fs.attributes import Attributes
from tidefs.fs.messages.chunk import SyncedEnd
from tidefs.metaserver.chunks.tail_phases import Recovery

from .parts import FIRST, FrozenTail, Metadata

FIRST_DATA = b"_"


class Write(NamedTuple):
    """A ``WriteChunk``."""

    version: int
    offset: int
    data: bytes
    sync: bool
    end: SyncedEnd | None


class Fence(NamedTuple):
    """A ``SetVersion``."""

    version_min: int
    version: int
    cut: int


class Role(Enum):
    """What the task of the leader knows of a replica."""

    ASKED = auto()
    FENCED = auto()
    NEEDS_COPY = auto()
    ANSWERED = auto()


class Replica(NamedTuple):
    """``data``: in the page cache. ``disk``: on stable storage, like ``version`` and ``end``.
    ``write`` and ``fence``: the requests on their way, which may be late.

    What the others know of a replica is stored here too, so that replicas are interchangeable:
    ``is_granted`` and ``has_acknowledged`` for the writer, ``role`` and ``answer`` for the leader.
    """

    version: int = 0
    data: bytes = b""
    disk: bytes = b""
    end: SyncedEnd | None = None
    is_up: bool = True
    write: Write | None = None
    is_syncing: bool = False
    fence: Fence | None = None
    is_granted: bool = False
    has_acknowledged: bool = False
    role: Role | None = None
    answer: SyncedEnd | None = None


class Writer(NamedTuple):
    """``data``: the file as the writer sees it, with dots for what it has not written under this
    lease. ``pushed``, ``synced`` and ``committed`` are lengths of that."""

    known: Attributes | None
    """The last attributes from the leader. None: it must ask again."""
    calls: int
    session: int = FIRST
    data: bytes = b"."
    pushed: int = 1
    synced: int = 1
    committed: int = 1
    grant: int = 1
    """The version; 0: none."""
    tail: FrozenTail | None = None
    writing: Write | None = None
    staged: tuple[int, int] | None = None
    """The size and the version of a Commit on its way."""
    owed: bytes | None = None
    """The letters of the fsync(2) in progress."""
    is_refused: bool = False
    """Whether the uncommitted data has left the write-back log, and must be written again."""
    is_late: bool = False
    """Whether the uncommitted data is from an expired session."""

    @property
    def has_changes(self):
        return self.committed < len(self.data)

    @property
    def is_logged(self):
        return self.has_changes and not self.is_refused

    @property
    def must_close(self):
        """See ``Tails.precede``."""
        return self.tail is not None and not (self.tail.record.is_usable or self.is_logged)


class Stage(Enum):
    FENCING = auto()
    COPYING = auto()
    SETTLED = auto()


class Task(NamedTuple):
    """The holder of the chunk's lock: a grant for ``session``, a ``recovery``, or else a repair."""

    session: int = 0
    recovery: Recovery | None = None
    stage: Stage = Stage.SETTLED
    version: int = 0
    cut: int = -1


class History(NamedTuple):
    """What applications have done and seen, less what a truncation has removed."""

    written: frozenset = frozenset(FIRST_DATA)
    synced: frozenset = frozenset(FIRST_DATA)
    size: int = 1


class World(NamedTuple):
    """``writer``: None after its crash. ``lease``: the session with the write lease. ``lapsed``: a
    session that has expired in the leader's memory, but not yet in the log."""

    metadata: Metadata
    replicas: tuple[Replica, ...]
    writer: Writer | None
    faults: tuple[str, ...]
    other_calls: int
    other_waits: bool = False
    lease: int = FIRST
    lapsed: int = 0
    task: Task | None = None
    history: History = History()

    @property
    def current(self):
        return [one for one in self.replicas if one.version >= self.metadata.chunk.version]

    def with_replica(self, at, replica):
        return self._replace(replicas=(*self.replicas[:at], replica, *self.replicas[at + 1 :]))

    def with_each(self, changed):
        return self._replace(replicas=tuple(map(changed, self.replicas)))

    def with_writer(self, **fields):
        return self._replace(writer=self.writer._replace(**fields))

    def with_history(self, **fields):
        return self._replace(history=self.history._replace(**fields))

    def after(self, request, session=0):
        """The world after a log entry, and the reply; None for a refusal."""
        metadata, reply = self.metadata.after(request, session)
        return self._replace(metadata=metadata), reply
