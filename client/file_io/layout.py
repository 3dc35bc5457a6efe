"""The layout of a file: where its chunks are, as far as it is known here.

A layout is fetched when it is needed, and kept until it proves outdated. A layout for reading stays
valid when chunk versions rise; one for writing names the version that was granted.
"""

import msgspec

from ...fs.errors import Code
from ...fs.limits import CHUNK_BYTES, LAYOUT_CHUNKS_MAX
from ...fs.messages.places import ChunkPlace
from ...fs.quick_lock import QuickLock

PLACEMENT_ERRORS = frozenset(
    {
        Code.STALE_VERSION,
        Code.NO_CHUNK,
        Code.BAD_CHECKSUM,
        Code.OUT_OF_ORDER,
        Code.REPLICA_FAILED,
        Code.NO_CAPABILITY,
        Code.UNAVAILABLE,
        Code.BUSY,
    }
)
"""After these errors the same read or write may succeed with a new layout."""


class Slot:
    """The place of a chunk. ``making`` is held by the first write to a fresh chunk: others wait
    until it exists. ``granted``: it may be written at this version."""

    __slots__ = ("granted", "making", "place")

    def __init__(self, place: ChunkPlace, granted: bool) -> None:
        self.place = place
        self.granted = granted
        self.making = QuickLock() if place.fresh else None

    def is_same(self, other: "Slot") -> bool:
        """Whether it is the same chunk at the same version."""
        return (self.place.handle, self.place.version) == (
            other.place.handle,
            other.place.version,
        )

    def made(self) -> None:
        """The chunk exists on all its replicas."""
        self.place = msgspec.structs.replace(self.place, fresh=False)
        self.making = None


class FileLayout:
    """The chunks of one file by index; None is a hole. ``lock``: for one request at a time."""

    __slots__ = ("_slots", "lock")

    def __init__(self) -> None:
        self._slots: dict[int, Slot | None] = {}
        self.lock = QuickLock()

    def known(self, index: int) -> bool:
        return index in self._slots

    def is_stored(self, start: int, end: int) -> bool:
        """Whether a range lies in chunks that the file has, as far as is known, so that a write
        there takes no more room. The file must have no uncommitted chunks."""
        return all(
            slot is not None and not slot.place.fresh
            for slot in map(self._slots.get, range(start // CHUNK_BYTES, -(-end // CHUNK_BYTES)))
        )

    def readable(self, index: int) -> ChunkPlace | None:
        """The place of a known chunk; None for a hole."""
        slot = self._slots[index]
        return None if slot is None or slot.place.fresh else slot.place

    def writable(self, index: int) -> Slot | None:
        """The slot of a chunk, if it may be written now."""
        slot = self._slots.get(index)
        return slot if slot is not None and slot.granted else None

    def put(self, first: int, count: int, places: list[ChunkPlace], *, granted: bool) -> None:
        """The reply to a request for ``count`` chunks from ``first`` on."""
        for index in range(first, first + count):
            slot = self._slots.get(index)
            if granted or slot is None or not slot.granted:
                self._slots[index] = None
        for place in places:
            if self._slots.get(place.index) is None:
                self._slots[place.index] = Slot(place, granted)

    def forget_slot(self, slot: Slot) -> None:
        """Drop an outdated slot, if there is no newer one."""
        if self._slots.get(slot.place.index) is slot:
            del self._slots[slot.place.index]

    def forget_read(self) -> None:
        """Drop all slots that are not granted for writing."""
        for index in [index for index, slot in self._slots.items() if not slot or not slot.granted]:
            del self._slots[index]

    def grown(self, before: int) -> None:
        """The file has grown from the size ``before``. Its last chunk may still have bytes after
        that, which were truncated: the servers drop them when a client asks for the layout."""
        slot = self._slots.get(before // CHUNK_BYTES)
        if slot is not None and not slot.granted and before % CHUNK_BYTES:
            self.forget_slot(slot)

    def cut(self, index: int) -> None:
        """The file has grown beyond this chunk, which was not written to its end. The servers cut
        off what may be there, and refuse writes under the present grant."""
        self._slots.pop(index, None)

    def forget_range(self, first: int, last: int) -> None:
        """Reading these chunks failed: drop their slots, except those of fresh chunks."""
        for index in range(first, last + 1):
            slot = self._slots.get(index)
            if slot is None or not slot.place.fresh:
                self._slots.pop(index, None)

    def forget(self) -> None:
        self._slots.clear()


def question(index: int, last: int) -> int:
    """How many chunks to request when ``index`` is needed, in a file whose last one is ``last``."""
    return max(1, min(LAYOUT_CHUNKS_MAX, last - index + 1))
