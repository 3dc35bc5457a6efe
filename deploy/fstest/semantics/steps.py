"""The actions of mounts in a litmus test, as data. Pure.

An action may *see* something: a short text, such as ``new``, ``absent`` or ``2``. The outcome of a
run follows from these observations.
"""

from typing import NamedTuple, TypeAlias

from ....fs.limits import KIB

A, B, C, D = range(4)
"""The mounts, as tests and diagrams name them."""
NAMES = "ABCD"

BLOCK_BYTES = 4 * KIB
RECORD_BYTES = 64
LEADER_DIES = "the leader is killed"
OBSERVING = frozenset(
    {
        "read",
        "peek",
        "try_peek",
        "size",
        "look_up",
        "count_records",
        "add_one",
        "read_number",
        "try_lock",
    }
)
"""The methods of the actions that see something."""


class File(NamedTuple):
    """A file that exists before the first step: blocks that repeat ``word``."""

    name: str
    word: str = "old"
    blocks: int = 1
    block_bytes: int = BLOCK_BYTES


class Action(NamedTuple):
    """A call of the ``method`` of ``Actor``. ``description`` has the mount as its subject, as in "B
    reads x"."""

    description: str
    method: str
    arguments: tuple[object, ...] = ()


def opens(file: str, *, to_write: bool = False, to_append: bool = False) -> Action:
    """Open an existing file. A mount has each file open at most once."""
    purpose = " to append" if to_append else " to write" if to_write else ""
    return Action(f"opens {file}{purpose}", "open", (file, to_write, to_append))


def closes(file: str) -> Action:
    return Action(f"closes {file}", "close_file", (file,))


def writes(file: str, word: str, first: int = 0, blocks: int = 1) -> Action:
    """Overwrite blocks with a word, with one write(2) each."""
    many = f" in {blocks} writes" if blocks > 1 else ""
    half = f" into block {first + 1}" if first else ""
    return Action(f"writes {word} to {file}{many}{half}", "write", (file, word, first, blocks))


def reads(file: str) -> Action:
    """Sees the word that all blocks repeat, or ``old x3 new x5``."""
    return Action(f"reads {file}", "read", (file,))


def peeks(file: str, *, direct: bool = False, beside: bool = False) -> Action:
    """Open, read and close a file. ``direct``: with O_DIRECT. ``beside``: read the file's conflict
    copy instead; sees ``none`` if there is none."""
    verb = "reads the conflict copy of" if beside else "opens, reads"
    how = " with O_DIRECT" if direct else ""
    return Action(f"{verb} {file}{how}", "peek", (file, direct, beside))


def tries_peek(file: str) -> Action:
    """Like ``peeks``, for a file that may be unavailable offline; it then sees ``not here``."""
    return Action(f"tries to read {file}", "try_peek", (file,))


def syncs(file: str) -> Action:
    return Action(f"fsync of {file}", "sync", (file,))


def gets_size(file: str) -> Action:
    """stat(2); sees the size in blocks."""
    return Action(f"gets the size of {file}", "size", (file,))


def looks_up(name: str) -> Action:
    """stat(2); sees ``there`` or ``absent``."""
    return Action(f"looks up {name}", "look_up", (name,))


def creates(name: str) -> Action:
    return Action(f"creates {name}", "create", (name,))


def makes(file: str, word: str) -> Action:
    """Write one block to a file, which is created if it does not exist."""
    return Action(f"creates {file} with {word}", "make", (file, word))


def publishes(file: str, word: str, blocks: int) -> Action:
    """Write a new file, close it, and rename it to the name of the old one."""
    return Action(f"writes another file, renames it to {file}", "publish", (file, word, blocks))


def renames(old: str, new: str) -> Action:
    return Action(f"renames {old} to {new}", "rename", (old, new))


def deletes(name: str) -> Action:
    return Action(f"deletes {name}", "delete", (name,))


def appends(file: str, records: int) -> Action:
    """Append records with the name of the mount and a number, to a file opened with O_APPEND."""
    return Action(f"appends {records} records", "append", (file, records))


def counts_records(file: str, *, beside: bool = False) -> Action:
    """Sees ``40 records``, all complete and different, or ``torn``. ``beside``: see ``peeks``."""
    where = "beside" if beside else "in"
    return Action(f"counts the records {where} {file}", "count_records", (file, beside))


def adds_one(file: str) -> Action:
    """Read a number and write it back plus one; sees ``0 to 1``."""
    return Action(f"adds one to {file}", "add_one", (file,))


def reads_number(file: str) -> Action:
    """Open a file, read the number in it, and close it; sees the number."""
    return Action(f"opens, reads {file}", "read_number", (file,))


def locks(file: str) -> Action:
    """flock(2), exclusive, of an open file; waits for the lock."""
    return Action(f"locks {file}", "lock", (file,))


def tries_lock(file: str) -> Action:
    """flock(2), exclusive and non-blocking; sees ``got it`` or ``refused``."""
    return Action(f"tries to lock {file}", "try_lock", (file,))


def unlocks(file: str) -> Action:
    return Action(f"unlocks {file}", "unlock", (file,))


def maps(file: str) -> Action:
    """mmap(2), shared, of a file that is open for writing."""
    return Action(f"maps {file} into memory", "map", (file,))


def stores(file: str, word: str) -> Action:
    """Change the first block through the mapping."""
    return Action(f"stores {word} in the mapping", "store", (file, word))


def syncs_mapping(file: str) -> Action:
    return Action("msync of the mapping", "sync_mapping", (file,))


def unmaps(file: str) -> Action:
    return Action("unmaps it", "unmap", (file,))


def crashes() -> Action:
    """Kill the client with SIGKILL, and mount again. The mount's open files are gone."""
    return Action("crashes, mounts again", "crash")


def disconnects(*, weak: bool = False) -> Action:
    """Take the mount offline. ``weak``: make it weakly connected instead, as on a slow link."""
    return Action("has a slow link" if weak else "goes offline", "disconnect", (weak,))


def reconnects() -> Action:
    """Reconnect the mount. The step ends when all its changes are reintegrated."""
    return Action("reconnects, sends its changes", "reconnect")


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
