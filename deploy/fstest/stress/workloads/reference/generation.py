"""Random programs. The generator knows only which slots it has named, and predicts no result.

Each program draws from a random subset of the calls, flags and names ("swarm testing"), so that the
remaining ones meet often.
"""

import random
import re
import string
from collections.abc import Sequence
from itertools import count, cycle

from .....machine.user_ids import MADE_UP
from .syntax import EVENTS, PROCESSES, MountEvent, Program

CALLS_MIN = 8
CALLS_MAX = 40
OTHER_USER = MADE_UP[0]

_OPEN = "open NEW_FILE NAME FLAGS"
_MAP = "map FILE NEW_MAPPING MAPPED"
_GROUPS = {
    "whole files": ["put NAME DATA", "put NAME DATA", "append NAME DATA", "get NAME"],
    "descriptors": [_OPEN, "write FILE DATA", "pwrite FILE DATA OFFSET", "close FILE"],
    "reads": ["read FILE LENGTH", "pread FILE LENGTH OFFSET", "fstat FILE", "stat NAME"],
    "positions": ["write FILE DATA", "lseek FILE OFFSET WHENCE", "setfl FILE STATUS"],
    "inheritance": ["dup FILE NEW_FILE", "child_write FILE DATA", "close FILE"],
    "sizes": ["truncate NAME OFFSET", "ftruncate FILE OFFSET"],
    "ranges": ["fallocate FILE RANGE_MODE OFFSET LENGTH"],
    "syncs": ["fsync FILE", "fdatasync FILE"],
    "hard links": ["link NAME NAME", "link NAME NAME", "unlink NAME"],
    "removals": ["unlink NAME", "put NAME DATA"],
    "renames": ["rename NAME NAME", "rename NAME NAME", "rename NAME NAME RENAME_FLAGS"],
    "unnamed files": ["open NEW_FILE . O_RDWR|O_TMPFILE", "flink FILE NAME"],
    "symbolic links": ["symlink PATH NAME"],
    "directories": ["mkdir PATH", "rmdir PATH", "rename PATH PATH", "listdir ANY"],
    "open directories": ["open NEW_FILE ANY O_RDONLY|O_DIRECTORY"],
    "permissions": ["chmod PATH MODE", "fchmod FILE MODE", "chown PATH ID ID", "access PATH RIGHT"],
    "extended attributes": ["setxattr PATH VALUE XATTR_FLAGS", "removexattr PATH", "xattrs PATH"],
    "flock": ["flock FILE OPERATION", "flock FILE OPERATION"],
    "range locks": [f"{call} FILE LOCK START START" for call in ("setlk", "ofd_setlk", "getlk")],
    "loads": ["load MAPPING"] * 6 + ["munmap MAPPING"],
    "stores": ["store MAPPING DATA OFFSET", "load MAPPING"] * 3 + ["msync MAPPING"],
    "times": ["times NAME", "times NAME", "times ANY", "ftimes FILE"],
    "set times": ["touch PATH", "utime PATH LENGTH", "futime FILE LENGTH"],
}
_WITHOUT_DESCRIPTORS = {
    group: by_name
    for group, templates in _GROUPS.items()
    if (by_name := [template for template in templates if not re.search("FILE|MAPPING", template)])
}
_VALUES = {
    "WHENCE": "SEEK_SET SEEK_CUR SEEK_END",
    "STATUS": "0 O_APPEND",
    "RANGE_MODE": "0 KEEP_SIZE PUNCH_HOLE|KEEP_SIZE ZERO_RANGE ZERO_RANGE|KEEP_SIZE",
    "RENAME_FLAGS": "NOREPLACE EXCHANGE",
    "MODE": "0o0 0o444 0o600 0o660 0o755 0o777 0o1777 0o2777 0o4777",  # Omission.SET_GROUP_ID
    "ID": f"-1 0 {OTHER_USER}",
    "RIGHT": "R_OK W_OK X_OK",
    "VALUE": "v*0 w*1 x*200",
    "XATTR_FLAGS": "0 XATTR_CREATE XATTR_REPLACE",
    "OPERATION": "LOCK_SH LOCK_EX LOCK_UN",
    "LOCK": "F_RDLCK F_WRLCK F_UNLCK",
    "START": "0 1 2",
}
_MAPPED = ["MAP_SHARED PROT_READ|PROT_WRITE"] * 3 + [
    "MAP_SHARED PROT_READ",
    "MAP_PRIVATE PROT_READ",
]
_COMMON_FLAGS = "O_CREAT", "O_TRUNC", "O_APPEND"
_RARE_FLAGS = (
    "O_EXCL O_SYNC O_DSYNC O_DIRECT O_NOATIME O_NOFOLLOW O_NONBLOCK O_NOCTTY O_ASYNC O_PATH"
)
_SMALL = 1, 2, 3, 7
_LARGE = 4095, 4096, 5000, 16_384, 16_385, 70_000, 300_000
"""Around a page, the limit of inline data, and a block."""


def random_events(rng: random.Random) -> Program:
    """Events for the programs of one batch."""
    events: list[str] = []
    is_offline = False
    for _ in range(rng.randint(1, 4)):
        if rng.random() < 0.6:
            is_offline = not is_offline
            events.append(MountEvent.DISCONNECT if is_offline else MountEvent.RECONNECT)
        else:
            others = [
                event
                for event in EVENTS
                if event not in (MountEvent.DISCONNECT, MountEvent.RECONNECT)
            ]
            events.append(rng.choice(others))
    return tuple(events)


def random_program(rng: random.Random, events: Sequence[str] = ()) -> Program:
    """A program with the ``events`` at random positions, in their order."""
    lines = _Generator(rng).lines()
    positions = sorted(rng.randint(1, len(lines)) for _ in events)
    for position, event in reversed([*zip(positions, events, strict=True)]):
        lines.insert(position, event)
    return tuple(lines)


class _Generator:
    """Replaces the upper-case words of templates."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        groups = rng.choice([["whole files"], ["descriptors"], ["whole files", "descriptors"]])
        usable = _GROUPS if "descriptors" in groups else _WITHOUT_DESCRIPTORS
        groups += rng.sample([*usable], rng.randint(1, len(usable) // 3))
        if "stores" in groups:  # Omission.TIMES_OF_STORES
            groups = [group for group in groups if not group.endswith("times")]
        self._templates = [template for group in groups for template in usable[group]]
        self._has_directories = "directories" in groups
        names = ["a", "b", "c"][: rng.randint(1 + bool({"hard links", "renames"} & {*groups}), 3)]
        names += ["d/a", "d/e/a"] * self._has_directories
        paths = names + ["d", "e", "d/e"] * 2 * self._has_directories
        lengths = [*map(str, [*_SMALL, *rng.sample(_LARGE, rng.choice([0, 2, 4]))])]
        self._values = {word: values.split() for word, values in _VALUES.items()} | {
            "NAME": names,
            "PATH": paths,
            "ANY": [".", *paths],
            "LENGTH": lengths,
            "OFFSET": ["0", "0", *lengths],
            "MAPPED": _MAPPED,
        }
        self._access_modes = ["O_RDWR", *rng.sample(["O_RDONLY", "O_WRONLY"], rng.randint(0, 2))]
        self._flag_chance = rng.choice([0.2, 0.4, 0.8])
        self._flags = rng.sample(_COMMON_FLAGS, rng.randint(0, 3))
        self._flags += rng.sample(_RARE_FLAGS.split(), rng.randint(0, 2))
        self._processes = PROCESSES[: 4 if "permissions" in groups else 2]
        self._slots: dict[str, list[tuple[str, str]]] = {"FILE": [], "MAPPING": []}
        self._numbers, self._letters = count(1), cycle(string.ascii_uppercase)

    def lines(self) -> list[str]:
        templates = ["mkdir d"] * self._has_directories + ["put a DATA"]
        for name in self._values["NAME"][1:]:
            templates.append(
                self._rng.choice([f"put {name} DATA", f"link a {name}", f"get {name}"])
            )
        templates += self._rng.choices(self._templates, k=self._rng.randint(CALLS_MIN, CALLS_MAX))
        return [self._line(template) for template in templates]

    def _line(self, template: str) -> str:
        method, subject = template.split()[:2]
        process = self._rng.choice(self._processes)
        if subject in self._slots:
            slots = self._slots[subject]
            if not slots or self._rng.random() < 0.3 / len(slots):
                return self._line(_OPEN if subject == "FILE" else _MAP)
            process, slot = self._rng.choice(slots)
            if method in ("close", "munmap"):
                slots.remove((process, slot))
            template = template.replace(subject, slot, 1)
        return f"{process} " + re.sub(
            "[A-Z_]+", lambda word: self._word(word[0], process), template
        )

    def _word(self, word: str, process: str) -> str:
        rng = self._rng
        if (kind := word.removeprefix("NEW_")) in self._slots:
            slot = f"{kind[0].lower()}{next(self._numbers)}"
            self._slots[kind].append((process, slot))
            return slot
        if word == "DATA":
            return f"{next(self._letters)}*{rng.choice(self._values['LENGTH'])}"
        if word == "FLAGS":
            flags = [flag for flag in self._flags if rng.random() < self._flag_chance]
            return "|".join([rng.choice(self._access_modes), *flags])
        return rng.choice(self._values.get(word, [word]))
