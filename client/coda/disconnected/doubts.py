"""Records the identities of a connected mount's requests, for changes that end up in doubt. Pure.

A request is identified by its session, slot and sequence number. If its change enters the offline
log, the identity is stored with it, and `reintegration/in_doubt.py` asks the servers for the reply.

A container that was synced, or written offline, survives a kill, and the next mount logs it. So the
requests that upload it or remove its file are stored before they are sent. Removals are also
synced, because such a container can survive a power loss too.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import msgspec

from ....fs.codec import pack
from ....fs.errors import TideError
from ....fs.messages.base import Message, Request
from ....fs.messages.meta import Commit, Publish, Rename, StoredReply, Unlink
from ....fs.rpc.connection import Mutation
from ....metaserver.state import keys
from ....metaserver.state.kv import KeyValue
from .emulator import Storage
from .records import DOUBT, REMOVAL, UPLOAD, Attempt, Doubt
from .tree import decoded

log = logging.getLogger(__name__)


class Doubts:
    """Implements ``Observer`` for one mount."""

    def __init__(
        self, storage: Storage, to_local: Callable[[int], int], has_open_files: Callable[[], bool]
    ) -> None:
        self._storage = storage
        self._to_local = to_local
        self._has_open_files = has_open_files
        self._uploads: dict[int, Doubt] = {}
        self._kept: set[int] = set()
        self._awaited: dict[Mutation, Attempt] = {}
        """The attempts of uploads that have no reply yet."""
        self._logged: dict[Mutation, tuple[bytes, Doubt]] = {}
        """The stored record to which such an attempt belongs, with its key."""

    def begin_upload(self, inode: int, upload: Doubt, *, is_kept: bool) -> None:
        """Record the requests that send a container. ``is_kept``: it survives a kill. The
        caller excludes other uploads of the file."""
        self._uploads[inode] = upload
        (self._kept.add if is_kept else self._kept.discard)(inode)

    def end_upload(self, inode: int, upload: Doubt) -> None:
        """Forget an upload, after its container was settled or logged."""
        if self._uploads.get(inode) is upload:
            del self._uploads[inode]
            self._kept.discard(inode)
            if self._storage.delete(keys.numbered(UPLOAD, inode)):
                self._commit()

    def logged(self, number: int, doubt: Doubt) -> None:
        """Store late replies for a logged change, because the next request in the slot replaces the
        reply on the servers."""
        for attempt in doubt.attempts:
            if attempt.mutation in self._awaited:
                self._logged[attempt.mutation] = keys.numbered(DOUBT, number), doubt

    def sending(self, mutation: Mutation, request: Request[Any]) -> None:
        if isinstance(request, Unlink | Rename) and self._has_open_files():
            self._storage.put(_removal_key(mutation), pack(Attempt(mutation, request.METHOD)))
            self._commit()
        if not isinstance(request, Publish | Commit) or mutation in self._awaited:
            return
        inode = self._to_local(request.inode)
        upload = self._uploads.get(inode)
        if upload is None or isinstance(request, Publish) != (upload.append_at is None):
            return
        self._awaited[mutation] = Attempt(mutation, request.METHOD, request.size)
        upload.attempts.append(self._awaited[mutation])
        if inode in self._kept:
            key = keys.numbered(UPLOAD, inode)
            self._logged[mutation] = key, upload
            self._storage.put(key, pack(upload))
            self._commit()

    def is_kept(self, inode: int) -> bool:
        """Whether a file has unlogged writes that survive a kill."""
        return inode in self._storage.unlogged()

    def must_sync(self, request: Request[Any]) -> bool:
        return isinstance(request, Unlink | Rename) and bool(self._storage.unlogged())

    async def sync(self, mutation: Mutation, reply: Message | None) -> None:
        key = _removal_key(mutation)
        if reply is not None and (packed := self._storage.get(key)) is not None:
            attempt: Attempt = decoded(Attempt, packed)
            attempt.reply = _stored(reply)
            self._storage.put(key, pack(attempt))
        try:
            await self._storage.sync()
        except TideError as error:  # a full cache disk must not prevent deletions
            log.warning("the requests in flight are not synced yet: %s", error)

    def ended(self, mutation: Mutation, outcome: Message | TideError | None) -> None:
        self._storage.delete(_removal_key(mutation))
        attempt, stored = self._awaited.pop(mutation, None), self._logged.pop(mutation, None)
        if attempt is None or outcome is None:
            return
        attempt.reply = _stored(outcome)
        if stored is not None and self._storage.get(stored[0]) is not None:
            self._storage.put(stored[0], pack(stored[1]))
            self._commit()

    def _commit(self) -> None:
        try:
            self._storage.commit()
        except TideError as error:  # this must not prevent sending the only copy of the data
            log.warning("the requests in flight are not stored yet: %s", error)


def _stored(outcome: Message | TideError) -> StoredReply:
    fields = None if isinstance(outcome, TideError) else list(msgspec.structs.astuple(outcome))
    return StoredReply(True, fields)


def left_in_flight(
    kv: KeyValue, inode: int, version: int, size: int, *, is_same_boot: bool
) -> Doubt | None:
    """The requests of a killed mount that may have sent a container, or removed its file. After a
    power loss, the record of an upload can be incomplete."""
    packed = kv.get(keys.numbered(UPLOAD, inode)) if is_same_boot else None
    doubt: Doubt = Doubt() if packed is None else decoded(Doubt, packed)
    if doubt.origin is None or (doubt.origin.data_version, doubt.size) != (version, size):
        doubt = Doubt()
    doubt.attempts += [decoded(Attempt, packed) for _, packed in kv.scan(REMOVAL)]
    return doubt if doubt.attempts else None


def forget_in_flight(kv: KeyValue) -> None:
    """Delete what ``left_in_flight`` reads."""
    for key, _ in [*kv.scan(UPLOAD), *kv.scan(REMOVAL)]:
        kv.delete(key)


def _removal_key(mutation: Mutation) -> bytes:
    return keys.paired(REMOVAL, mutation.session, mutation.slot)
