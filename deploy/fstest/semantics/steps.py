"""The actions of mounts in a litmus test, as data. Pure.

``description`` describes an action, with the mount as the subject ("B reads x"). An action may
*see* something: a short text, such as ``new``, ``absent`` or ``2``, from which ``classify`` derives
the outcome.
"""

from typing import NamedTuple, TypeAlias

from ....fs.limits import KIB

A, B, C, D = range(4)
"""The mounts, as tests and diagrams name them."""
NAMES = "ABCD"

BLOCK_BYTES = 4 * KIB
RECORD_BYTES = 64


class File(NamedTuple):
    """A file that exists before the first step: blocks that repeat ``word``, written by mount A."""

    name: str
    word: str = "old"
    blocks: int = 1
    block_bytes: int = BLOCK_BYTES


class Open(NamedTuple):
    """Open an existing file. A mount has each file open at most once."""

    file: str
    to_write: bool = False
    to_append: bool = False

    @property
    def description(self) -> str:
        purpose = " to append" if self.to_append else " to write" if self.to_write else ""
        return f"opens {self.file}{purpose}"


class Close(NamedTuple):
    file: str

    @property
    def description(self) -> str:
        return f"closes {self.file}"


class Write(NamedTuple):
    """Overwrite blocks with a word, with one write(2) each."""

    file: str
    word: str
    first: int = 0
    blocks: int = 1

    @property
    def description(self) -> str:
        many = f" in {self.blocks} writes" if self.blocks > 1 else ""
        half = f" into block {self.first + 1}" if self.first else ""
        return f"writes {self.word} to {self.file}{many}{half}"


class Read(NamedTuple):
    """Sees the word that all blocks repeat, or ``old x3 new x5``."""

    file: str

    @property
    def description(self) -> str:
        return f"reads {self.file}"


class Peek(NamedTuple):
    """Open, read and close a file. ``direct``: with O_DIRECT. ``beside``: read the file's conflict
    copy instead; sees ``none`` if there is none."""

    file: str
    direct: bool = False
    beside: bool = False

    @property
    def description(self) -> str:
        if self.beside:
            return f"reads the conflict copy of {self.file}"
        return f"opens, reads {self.file}{' with O_DIRECT' if self.direct else ''}"


class TryPeek(NamedTuple):
    """Like ``Peek``, for a file that may be unavailable offline; sees ``not here`` in that case."""

    file: str

    @property
    def description(self) -> str:
        return f"tries to read {self.file}"


class Sync(NamedTuple):
    file: str

    @property
    def description(self) -> str:
        return f"fsync of {self.file}"


class Size(NamedTuple):
    """stat(2); sees the size in blocks."""

    file: str

    @property
    def description(self) -> str:
        return f"gets the size of {self.file}"


class Lookup(NamedTuple):
    """stat(2); sees ``there`` or ``absent``."""

    name: str

    @property
    def description(self) -> str:
        return f"looks up {self.name}"


class Create(NamedTuple):
    name: str

    @property
    def description(self) -> str:
        return f"creates {self.name}"


class Make(NamedTuple):
    """Write one block to a file, which is created if it does not exist."""

    file: str
    word: str

    @property
    def description(self) -> str:
        return f"creates {self.file} with {self.word}"


class Publish(NamedTuple):
    """Write a new file, close it, and rename it to the name of the old one."""

    file: str
    word: str
    blocks: int

    @property
    def description(self) -> str:
        return f"writes another file, renames it to {self.file}"


class Rename(NamedTuple):
    old: str
    new: str

    @property
    def description(self) -> str:
        return f"renames {self.old} to {self.new}"


class Delete(NamedTuple):
    name: str

    @property
    def description(self) -> str:
        return f"deletes {self.name}"


class Append(NamedTuple):
    """Append records with the name of the mount and a number, to a file opened with O_APPEND."""

    file: str
    records: int

    @property
    def description(self) -> str:
        return f"appends {self.records} records"


class CountRecords(NamedTuple):
    """Sees ``40 records``, all complete and different, or ``torn``. ``beside``: see Peek."""

    file: str
    beside: bool = False

    @property
    def description(self) -> str:
        return f"counts the records {'beside' if self.beside else 'in'} {self.file}"


class AddOne(NamedTuple):
    """Read a number and write it back plus one; sees ``0 to 1``."""

    file: str

    @property
    def description(self) -> str:
        return f"adds one to {self.file}"


class Number(NamedTuple):
    """Open a file, read the number in it, and close it; sees the number."""

    file: str

    @property
    def description(self) -> str:
        return f"opens, reads {self.file}"


class Lock(NamedTuple):
    """flock(2), exclusive, of an open file; waits for the lock."""

    file: str

    @property
    def description(self) -> str:
        return f"locks {self.file}"


class TryLock(NamedTuple):
    """flock(2), exclusive and non-blocking; sees ``got it`` or ``refused``."""

    file: str

    @property
    def description(self) -> str:
        return f"tries to lock {self.file}"


class Unlock(NamedTuple):
    file: str

    @property
    def description(self) -> str:
        return f"unlocks {self.file}"


class Map(NamedTuple):
    """mmap(2), shared, of a file that is open for writing."""

    file: str

    @property
    def description(self) -> str:
        return f"maps {self.file} into memory"


class Store(NamedTuple):
    """Change the first block through the mapping."""

    file: str
    word: str

    @property
    def description(self) -> str:
        return f"stores {self.word} in the mapping"


class MapSync(NamedTuple):
    file: str

    @property
    def description(self) -> str:
        return "msync of the mapping"


class Unmap(NamedTuple):
    file: str

    @property
    def description(self) -> str:
        return "unmaps it"


class Disconnect(NamedTuple):
    """Take the mount offline. ``weak``: make it weakly connected instead, as on a slow link."""

    weak: bool = False

    @property
    def description(self) -> str:
        return "has a slow link" if self.weak else "goes offline"


class Reconnect(NamedTuple):
    """Reconnect the mount. The step ends when all its changes are reintegrated."""

    @property
    def description(self) -> str:
        return "reconnects, sends its changes"


Action: TypeAlias = (
    Open
    | Close
    | Write
    | Read
    | Peek
    | TryPeek
    | Sync
    | Size
    | Lookup
    | Create
    | Make
    | Publish
    | Rename
    | Delete
    | Append
    | CountRecords
    | AddOne
    | Number
    | Lock
    | TryLock
    | Unlock
    | Map
    | Store
    | MapSync
    | Unmap
    | Disconnect
    | Reconnect
)


class Step(NamedTuple):
    """Mount ``who`` executes ``action``. ``seen`` is the name of its observation."""

    who: int
    action: Action
    seen: str = ""


class Until(NamedTuple):
    """Mount ``who`` repeats ``action`` until it sees ``wanted``, which measures the staleness.

    This step does not affect the outcome, which the preceding step has determined.
    """

    who: int
    action: Action
    wanted: str


class Race(NamedTuple):
    """All mounts run at the same time, each with its own steps in order."""

    steps: tuple[Step, ...]


class KillLeader(NamedTuple):
    """Kill the leader with SIGKILL, and restart it in the background."""


Part: TypeAlias = Step | Until | Race | KillLeader
