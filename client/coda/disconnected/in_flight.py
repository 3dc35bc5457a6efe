"""Stores the changes that a connected mount has in flight, apart from its tree.

The tree has only what the servers have confirmed. A change is committed here before it is sent,
and one commit removes it and records the reply in the tree. So the journal always has all that the
servers may have, and `client/coda/remains.py` can treat a kill as a disconnection: it moves these
changes to the offline log, in doubt.

Nothing is synced. After a power loss, the servers may have executed any number of later requests,
so the records are not used.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple

import msgspec

from ....fs.attributes import Attributes
from ....fs.codec import checksum_of, convert, decode, pack
from ....fs.errors import TideError
from ....fs.messages.base import METHODS, to_wire
from ....fs.messages.meta import Change, Publish
from ....fs.ports.disk import Disk
from ....fs.rpc.connection import Mutation
from ....metaserver.state import keys
from ...modlog.log import Record, SentBatch
from ..tree.records import BATCH_IN_FLIGHT, REQUEST_IN_FLIGHT, Attempt
from .emulator import Storage

log = logging.getLogger(__name__)

BATCH = "batch"
"""The file with the batch in flight: its changes, and then the contents of its files. In the
journal, that data would be written to the device at each sync."""


class SentRequest(msgspec.Struct, array_like=True, frozen=True):
    """A change of names or attributes, with local inode numbers. ``log_end``: the end of the
    offline log when the change was sent."""

    attempt: Attempt
    fields: list[object]
    log_end: int

    @property
    def request(self) -> Change[Any]:
        return _request(self.attempt.method, self.fields)


class _BatchHeader(msgspec.Struct, array_like=True, frozen=True):
    """``sizes``: the inode and the length of each piece of contents in the file."""

    session: int
    log: int
    batch: int
    changes_bytes: int
    sizes: list[tuple[int, int]]
    checksum: int


class _BatchedChange(msgspec.Struct, array_like=True, frozen=True):
    """The fields of a ``Record`` that the emulator needs."""

    method: int
    fields: list[object]
    time_ns: int
    before: Attributes | None
    after: tuple[Attributes, ...]
    is_append: bool

    def record(self) -> Record:
        request = _request(self.method, self.fields)
        result, *others = self.after
        return Record(
            request, b"", self.time_ns, self.before, result, tuple(others), is_append=self.is_append
        )


class LeftBatch(NamedTuple):
    """The batch of a killed mount. ``contents``: see ``InFlight.begin_batch``."""

    session: int
    records: list[Record]
    sent: SentBatch
    contents: dict[int, bytes]


class InFlight:
    """The changes in flight of one mount."""

    def __init__(self, storage: Storage, disk: Disk) -> None:
        self._storage = storage
        self._disk = disk

    def commit(self) -> None:
        """Write the journal, if the disk allows it. A full disk must not prevent sending."""
        try:
            self._storage.commit()
        except TideError as error:  # the next commit includes the writes
            log.warning("the changes in flight are not stored yet: %s", error)

    # --- single requests

    def begin_request(self, mutation: Mutation, request: Change[Any], log_end: int) -> None:
        """Store a request that is about to be sent."""
        fields = list(to_wire(request))
        sent = SentRequest(Attempt(mutation, request.METHOD), fields, log_end)
        self._storage.put(_request_key(mutation), pack(sent))
        self.commit()

    def end_request(self, mutation: Mutation) -> None:
        """Remove a request with the next commit."""
        self._storage.delete(_request_key(mutation))

    def left_requests(self) -> list[SentRequest]:
        """The requests that the journal has."""
        return [decode(SentRequest, packed) for _, packed in self._storage.scan(REQUEST_IN_FLIGHT)]

    # --- batches of the write-back log

    def begin_batch(
        self,
        session: int,
        records: Sequence[Record],
        sent: SentBatch,
        contents: Mapping[int, bytes],
    ) -> None:
        """Store a batch that is about to be sent. ``contents``: those of each file that it writes,
        after its last change."""
        buffers = [pack([_batched(record) for record in records]), *contents.values()]
        sizes = [(inode, len(content)) for inode, content in contents.items()]
        header = _BatchHeader(
            session, sent.log, sent.batch, len(buffers[0]), sizes, checksum_of(buffers)
        )
        try:
            with closing(self._disk.open(BATCH, create=True)) as file:
                file.write(0, [b"".join(buffers)])
        except TideError as error:
            log.warning("the changes in flight are not stored: %s", error)
            self.end_batch()
        else:
            self._storage.put(BATCH_IN_FLIGHT, pack(header))
        self.commit()

    def end_batch(self) -> None:
        """Remove the batch with the next commit."""
        self._storage.delete(BATCH_IN_FLIGHT)

    def remove_batch_file(self) -> None:
        """Free the space of a batch whose end is committed."""
        with suppress(TideError):
            self._disk.remove(BATCH)

    async def left_batch(self) -> LeftBatch | None:
        """The batch that the journal has, if its file is intact."""
        packed = self._storage.get(BATCH_IN_FLIGHT)
        if packed is None or not self._disk.exists(BATCH):
            return None
        header = decode(_BatchHeader, packed)
        length = header.changes_bytes + sum(size for _, size in header.sizes)
        try:
            with closing(self._disk.open(BATCH)) as file:
                data = await file.read(0, length)
        except TideError as error:
            log.warning("the changes that were in flight are not repeated: %s", error)
            return None
        if checksum_of([data]) != header.checksum:
            return None
        offset = header.changes_bytes
        contents = {}
        changes = decode(list[_BatchedChange], data[:offset])
        for inode, size in header.sizes:
            contents[inode] = bytes(data[offset : offset + size])
            offset = offset + size
        records = [change.record() for change in changes]
        sent = SentBatch(header.log, header.batch, len(records))
        return LeftBatch(header.session, records, sent, contents)

    def forget(self) -> None:
        """Remove all records with the next commit."""
        self.end_batch()
        for key, _ in list(self._storage.scan(REQUEST_IN_FLIGHT)):
            self._storage.delete(key)


def last_writes(records: Sequence[Record]) -> dict[int, Record]:
    """The last change of the contents of each file."""
    return {
        record.result.inode: record
        for record in records
        if record.request is None or isinstance(record.request, Publish)
    }


def _batched(record: Record) -> tuple[object, ...]:
    request = record.whole_file_request
    fields = to_wire(request)
    return request.METHOD, fields, record.time_ns, record.before, record.after, record.is_append


def _request(method: int, fields: list[object]) -> Change[Any]:
    request: Any = convert(METHODS[method], fields)
    return request  # type: ignore[no-any-return]


def _request_key(mutation: Mutation) -> bytes:
    return keys.paired(REQUEST_IN_FLIGHT, mutation.session, mutation.slot)
