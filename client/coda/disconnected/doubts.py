"""Records the identities of a connected mount's requests, for changes that end up in doubt. Does no
I/O.

A request is identified by its session, slot and sequence number. If its change enters the offline
log, the identity is stored with it, and `reintegration/in_doubt.py` asks the servers for the reply.

A kill is handled like a disconnection, so each request is stored before it is sent: an upload here,
and a change of names or attributes in `in_flight.py`. A container that was synced, or written
offline, can survive a power loss too, and the next mount logs it. So the requests that may remove
its file are also synced.
"""

import logging
from collections.abc import Callable
from typing import Any

import msgspec

from ....fs.codec import pack
from ....fs.errors import TideError
from ....fs.messages.base import Message, Request
from ....fs.messages.meta import Change, Commit, Publish, Rename, StoredReply, Unlink
from ....fs.rpc.connection import Mutation
from ....metaserver.state import keys
from ....metaserver.state.kv import KeyValue
from ..tree.records import DOUBT, REMOVAL, REWRITE, UPLOAD, Attempt, Doubt, is_metadata_change
from ..tree.tree import decoded
from .emulator import Storage
from .in_flight import InFlight
from .inode_numbers import InodeNumbers
from .offline_log import OfflineLog

log = logging.getLogger(__name__)


class Doubts:
    """Implements ``Observer`` for one mount."""

    def __init__(
        self,
        storage: Storage,
        in_flight: InFlight,
        changes: OfflineLog,
        numbers: InodeNumbers,
        learn: Callable[[Request[Any], Message], None],
    ) -> None:
        """``learn``: applies a reply to the tree."""
        self.in_flight = in_flight
        self._storage = storage
        self._log = changes
        self._tree = changes.tree
        self._numbers = numbers
        self._learn = learn
        self._requests: dict[Mutation, Change[Any] | None] = {}
        """The changes of names or attributes that are in flight, with local numbers. None: the
        offline log has taken the change over."""
        self._uploads: dict[int, Doubt] = {}
        self._awaited: dict[Mutation, Attempt] = {}
        """The attempts of uploads that have no reply yet."""
        self._logged: dict[Mutation, tuple[bytes, Doubt]] = {}
        """The stored record to which such an attempt belongs, with its key."""

    def begin_upload(self, inode: int, upload: Doubt) -> None:
        """Record the requests that send a container. The caller excludes other uploads of the
        file."""
        self._uploads[inode] = upload

    def end_upload(self, inode: int, upload: Doubt) -> None:
        """Forget an upload, after its container was settled or logged."""
        if self._uploads.get(inode) is upload:
            del self._uploads[inode]
            self._storage.delete(keys.numbered(UPLOAD, inode))
            self.in_flight.commit()

    def logged(self, number: int, doubt: Doubt) -> None:
        """Store late replies for a logged change, because the next request in the slot replaces the
        reply on the servers."""
        for attempt in doubt.attempts:
            if attempt.mutation in self._awaited:
                self._logged[attempt.mutation] = keys.numbered(DOUBT, number), doubt

    def sending(self, mutation: Mutation, request: Request[Any]) -> None:
        if isinstance(request, Unlink | Rename) and self._tree.opened:
            self._storage.put(_removal_key(mutation), pack(Attempt(mutation, request.METHOD)))
        if isinstance(request, Change) and is_metadata_change(request):
            if mutation not in self._requests:  # otherwise this is a repetition
                self._requests[mutation] = local = self._numbers.from_servers(request)
                self.in_flight.begin_request(mutation, local, self._log.end)
            return
        if not isinstance(request, Publish | Commit) or mutation in self._awaited:
            return
        inode = self._numbers.to_local(request.inode)
        upload = self._uploads.get(inode)
        if upload is None or isinstance(request, Publish) != (upload.append_at is None):
            return
        self._awaited[mutation] = Attempt(mutation, request.METHOD, request.size)
        upload.attempts.append(self._awaited[mutation])
        key = keys.numbered(UPLOAD, inode)
        self._logged[mutation] = key, upload
        self._storage.put(key, pack(upload))
        self.in_flight.commit()

    def emulating(self, doubt: Doubt) -> None:
        """Stop following the requests of a change, with the commit that logs it in doubt."""
        for attempt in doubt.attempts:
            self.in_flight.end_request(attempt.mutation)
            if attempt.mutation in self._requests:
                self._requests[attempt.mutation] = None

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
        """The slot is reused next, which replaces the reply on the servers. So the tree gets a
        change of names or attributes here, in the commit that ends its record. Its caller runs
        later, if at all."""
        self._storage.delete(_removal_key(mutation))
        if (request := self._requests.pop(mutation, None)) is not None:
            self.in_flight.end_request(mutation)
            if isinstance(outcome, Message):
                self._learn(request, self._numbers.from_servers(outcome))
            self.in_flight.commit()
        attempt = self._awaited.pop(mutation, None)
        stored = self._logged.pop(mutation, None)
        if attempt is None or outcome is None:
            return
        attempt.reply = _stored(outcome)
        if stored is not None and self._storage.get(stored[0]) is not None:
            self._storage.put(stored[0], pack(stored[1]))
            self.in_flight.commit()


def _stored(outcome: Message | TideError) -> StoredReply:
    fields = None if isinstance(outcome, TideError) else list(msgspec.structs.astuple(outcome))
    return StoredReply(True, fields)


def left_in_flight(
    kv: KeyValue, inode: int, version: int, size: int, *, has_upload: bool
) -> Doubt | None:
    """The requests of a killed mount that may have sent a container, or removed its file.
    ``has_upload``: the record of an upload counts. After a power loss it can be incomplete."""
    packed = kv.get(keys.numbered(UPLOAD, inode)) if has_upload else None
    doubt: Doubt = Doubt() if packed is None else decoded(Doubt, packed)
    if doubt.origin is None or (doubt.origin.data_version, doubt.size) != (version, size):
        doubt = Doubt()
    doubt.attempts += [decoded(Attempt, packed) for _, packed in kv.scan(REMOVAL)]
    return doubt if doubt.attempts else None


def left_uploads(kv: KeyValue) -> list[tuple[int, Doubt]]:
    """The uploads that a killed mount had in progress, each with its inode."""
    return [(keys.last_number(key), decoded(Doubt, packed)) for key, packed in kv.scan(UPLOAD)]


def is_rewrite_unfinished(kv: KeyValue, inode: int) -> bool:
    """Whether a mount has ended between ``begin_rewrite`` and ``end_rewrite`` of a file."""
    return kv.get(keys.numbered(REWRITE, inode)) is not None


def forget_in_flight(kv: KeyValue) -> None:
    """Delete the records of the requests and the writes that a mount has not completed."""
    for key, _ in [*kv.scan(UPLOAD), *kv.scan(REMOVAL), *kv.scan(REWRITE)]:
        kv.delete(key)


def _removal_key(mutation: Mutation) -> bytes:
    return keys.paired(REMOVAL, mutation.session, mutation.slot)
