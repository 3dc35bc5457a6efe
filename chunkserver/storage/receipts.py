"""Receipts: the last write with an identity that each session has applied to each chunk.

A client whose write has failed asks for its receipt before it resends the write
(`client/file_io/write_once.py`). The file has a slot for each receipt. Like the data, a receipt is
written to the page cache, so both survive a kill of the process. The two cannot be written
atomically, so a receipt that is *in doubt* precedes the data.
"""

import logging
from collections import OrderedDict
from contextlib import closing, suppress
from struct import Struct

from ...fs.codec import checksum
from ...fs.errors import TideError
from ...fs.messages.chunk import Receipt
from ...fs.ports.disk import Disk

RECEIPTS = "receipts"
RECEIPTS_MAX = 1 << 16

_FIELDS = Struct("<5Q?7x")
"""The handle of the chunk, and the fields of ``Receipt``."""
_SLOT = Struct(f"<{_FIELDS.size}sQ")
"""The fields and their checksum."""

log = logging.getLogger(__name__)


class Receipts:
    """The receipts on one disk. A new receipt replaces the oldest if the file is full."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._by_chunk: dict[int, dict[int, Receipt]] = {}
        self._slots: OrderedDict[tuple[int, int], int] = OrderedDict()
        """By handle and session, the oldest first."""
        self._free: list[int] = []

    async def load(self) -> None:
        """Read the file, if there is one. A damaged slot is free, and an unreadable file is
        removed."""
        if not self._disk.exists(RECEIPTS):
            return
        with closing(self._disk.open(RECEIPTS)) as file:
            try:
                slots = min(file.size() // _SLOT.size, RECEIPTS_MAX)
                content = await file.read(0, slots * _SLOT.size)
            except TideError as error:
                log.warning("the receipts are lost: %s", error)
                self._disk.remove(RECEIPTS)
                return
        found = [
            (_FIELDS.unpack(packed), slot)
            for slot, (packed, stored) in enumerate(_SLOT.iter_unpack(content))
            if stored == checksum(packed)
        ]
        for (handle, *fields), slot in sorted(found, key=lambda record: record[0][1:]):
            self._enter(handle, Receipt(*fields), slot)
        self._free = sorted({*range(len(content) // _SLOT.size)} - {*self._slots.values()})

    def of(self, handle: int) -> list[Receipt]:
        """The receipts of a chunk, which may have been deleted."""
        return list(self._by_chunk.get(handle, {}).values())

    def begin(self, handle: int, receipt: Receipt) -> Receipt:
        """Store the receipt in doubt. Return the receipt to ``add`` if no data is written after
        all. After an error, no data may be written."""
        none = Receipt(0, 0, receipt.session, 0)
        replaced = self._by_chunk.get(handle, {}).get(receipt.session, none)
        try:
            self._store(handle, receipt._replace(in_doubt=True))
        except TideError:
            self.add(handle, replaced)
            raise
        return replaced

    def add(self, handle: int, receipt: Receipt) -> None:
        """Replace the session's receipt. If the disk fails, it is retained only in memory."""
        with suppress(TideError):
            self._store(handle, receipt)

    def _store(self, handle: int, receipt: Receipt) -> None:
        slot = self._slots.pop((handle, receipt.session), None)
        if slot is None:
            if len(self._slots) == RECEIPTS_MAX:
                self._remove(*next(iter(self._slots)))
            slot = self._free.pop() if self._free else len(self._slots)
        self._enter(handle, receipt, slot)
        packed = _FIELDS.pack(handle, *receipt)
        with closing(self._disk.open(RECEIPTS, create=True)) as file:
            file.write(slot * _SLOT.size, [_SLOT.pack(packed, checksum(packed))])

    async def erase(self, handle: int) -> None:
        """Durably delete the receipts of a replica, before a copy replaces it."""
        if handle not in self._by_chunk:
            return
        with closing(self._disk.open(RECEIPTS, create=True)) as file:
            for session in list(self._by_chunk[handle]):
                file.write(self._slots[handle, session] * _SLOT.size, [bytes(_SLOT.size)])
                self._remove(handle, session)
            await file.sync()

    def _enter(self, handle: int, receipt: Receipt, slot: int) -> None:
        self._slots[handle, receipt.session] = slot
        self._by_chunk.setdefault(handle, {})[receipt.session] = receipt

    def _remove(self, handle: int, session: int) -> None:
        self._free.append(self._slots.pop((handle, session)))
        del self._by_chunk[handle][session]
        if not self._by_chunk[handle]:
            del self._by_chunk[handle]
