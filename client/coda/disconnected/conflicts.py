"""The list of conflicts: changes of this machine that could not be carried out as they were made.

Nothing is lost by a conflict. The servers' version stays where it is, and this machine's is beside
it under a telling name, or described here. An entry stays in the list until a person resolves it.
Pure.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from enum import StrEnum

import msgspec
from msgspec.structs import replace

from ....fs.codec import pack
from ....metaserver.state import keys
from ....metaserver.state.kv import KeyValue
from . import records
from .tree import decoded


class Kind(StrEnum):
    """What was done here, and what others did meanwhile."""

    UPDATE_UPDATE = "update/update"
    UPDATE_REMOVE = "update/remove"
    REMOVE_UPDATE = "remove/update"
    NAME_NAME = "name/name"
    MOVED = "moved/moved"
    REFUSED = "refused"
    DAMAGED = "damaged"


LOST = "a file that was lost when this machine stopped"


class Conflict(msgspec.Struct, array_like=True, frozen=True):
    """One conflict. ``path``: the file or directory, as this machine knew it. ``ours``: where this
    machine's version is; without a slash at its beginning it is in the folder of the cache, because
    the servers did not take it; empty: there is none. ``detail``: a sentence for people."""

    kind: str
    path: str
    ours: str
    detail: str
    time_ns: int
    """When the change was made here."""
    base: str = ""
    """Where the common ancestor of both versions is, in the folder of the cache; empty: it was not
    kept."""


class Conflicts:
    """All unresolved conflicts, by number."""

    def __init__(self, kv: KeyValue) -> None:
        self._kv = kv
        self._next = 1 + max((number for number, _ in self.all()), default=0)

    def all(self) -> Iterator[tuple[int, Conflict]]:
        """The conflicts with their numbers, the oldest first."""
        for key, packed in self._kv.scan(records.CONFLICT):
            yield keys.last_number(key), decoded(Conflict, packed)

    def bases(self) -> set[str]:
        """The common ancestors that are needed."""
        return {conflict.base for _, conflict in self.all()} - {""}

    def get(self, number: int) -> Conflict | None:
        """The conflict with this number."""
        packed = self._kv.get(keys.numbered(records.CONFLICT, number))
        return None if packed is None else decoded(Conflict, packed)

    def add(self, conflict: Conflict, also: Iterable[str] = ()) -> int:
        """Put a conflict on the list; its number. One of the same kind, path and ``ours`` is
        replaced: the change was carried out a second time, or there was more to say. ``also``:
        files in the folder of the cache that it tells of, beside ``ours``."""
        for path in {conflict.ours, *also}:
            if path and not path.startswith("/"):
                self._kv.put(records.TOLD + path.encode(), b"")
        same = [number for number, one in self.all() if _key(one) == _key(conflict)]
        if same:
            number = same[0]
        else:
            number, self._next = self._next, self._next + 1
        self._kv.put(keys.numbered(records.CONFLICT, number), pack(conflict))
        return number

    def told(self) -> list[str]:
        """The files that are kept for people, as far as conflicts have told of them."""
        return [key[len(records.TOLD) :].decode() for key, _ in self._kv.scan(records.TOLD)]

    def correct(self, told: Iterable[str], exists: Callable[[str], bool]) -> None:
        """The machine has stopped. These files, which conflicts have ``told`` of, may not have been
        on stable storage."""
        for path in told:
            if exists(path):
                continue
            for number, conflict in list(self.all()):
                detail = re.sub(rf"{re.escape(path)}\b", LOST, conflict.detail)
                if detail != conflict.detail:
                    ours = "" if conflict.ours == path else conflict.ours
                    left = replace(conflict, ours=ours, detail=detail)
                    self._kv.put(keys.numbered(records.CONFLICT, number), pack(left))

    def untold(self, paths: Iterable[str]) -> list[str]:
        """Those of all files that are kept for people of which no conflict has ever told: the
        process or the machine stopped just then."""
        there = {records.TOLD + path.encode(): path for path in paths}
        for key, _ in list(self._kv.scan(records.TOLD)):
            if there.pop(key, None) is None:
                self._kv.delete(key)  # a person has removed the file
        return sorted(there.values())

    def moved(self, ours: str, path: str) -> None:
        """This machine's version is at another path now; empty: it was removed."""
        for number, conflict in list(self.all()):
            if conflict.ours == ours:
                moved = replace(conflict, ours=path)
                self._kv.put(keys.numbered(records.CONFLICT, number), pack(moved))

    def resolved(self, number: int) -> bool:
        """Take a conflict off the list; whether it was there."""
        return self._kv.delete(keys.numbered(records.CONFLICT, number))


def _key(conflict: Conflict) -> tuple[str, str, str]:
    is_one_of_many = conflict.ours.startswith("/") or conflict.kind == Kind.DAMAGED
    return conflict.kind, conflict.path, conflict.ours if is_one_of_many else ""
