"""Finds values of the state in the log, so that an increment need not store them again.

The log is retained from a checkpoint on, so it outlives the increments of that checkpoint.
"""

from collections.abc import Sequence

from ...fs.codec import checksum
from ...fs.errors import Code, TideError
from ...fs.limits import KIB
from ..raft.contract import Record
from .log import Log

RECORDS_AT_ONCE = 256
BYTES_AT_ONCE = 256 * KIB

Reference = Sequence[int]
"""The index of a record, and the offset, length and checksum of a value in its body."""


class LogValues:
    """Reads ahead in a log. CORRUPT: the log is damaged."""

    def __init__(self, oplog: Log) -> None:
        self._log = oplog
        self._records: list[Record] = []
        self._found_end = 0
        """The end of the last value found. A batch of changes has its values in order."""

    async def find(self, value: bytes, index: int) -> Reference | None:
        """A reference to a value, if the record ``index`` contains it."""
        body = await self._body(index)
        offset = body.find(value, self._found_end)
        if offset < 0 and (offset := body.find(value)) < 0:
            return None
        self._found_end = offset + len(value)
        return index, offset, len(value), checksum(value)

    async def read(self, reference: Reference) -> bytes:
        """The value of a reference."""
        index, offset, length, digest = reference
        value = (await self._body(index))[offset : offset + length]
        if checksum(value) != digest:
            raise TideError(Code.CORRUPT, f"record {index} of the log lacks the expected value")
        return value

    async def _body(self, index: int) -> bytes:
        """The body of a record; empty if the log does not have the record."""
        records = self._records
        if not (records and records[0].index <= index <= records[-1].index):
            records = []
            if self._log.first_index <= index <= self._log.last_index:
                last = min(index + RECORDS_AT_ONCE - 1, self._log.last_index)
                records = await self._log.read(index, last, bytes_max=BYTES_AT_ONCE)
            self._records = records
            self._found_end = 0
        return records[index - records[0].index].body if records else b""
