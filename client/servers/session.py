"""A session: its slots, open inodes and reserved chunks, and the rules for its requests. Does no
I/O.

A slot carries one change at a time (RFC 8881 section 2.10.6). It is freed only when its change is
answered, since the next change would make the server discard the previous reply.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from ...fs.errors import Code, TideError
from ...fs.limits import KEEPALIVE_INODES_MAX, RESUME_ITEMS_MAX, SILENT_OPEN_FILES_MAX
from ...fs.messages.base import METHODS, Request
from ...fs.messages.locks import SetLock, Unlock, Withdraw
from ...fs.messages.meta import (
    Change,
    Compound,
    Create,
    CreateUnnamed,
    EntryReply,
    Node,
    Open,
    ResumeSession,
    StoredReply,
)
from ...fs.releases import THIS_RELEASE
from ...fs.rpc.connection import Mutation

REPEATED = frozenset(
    {
        Code.DISCONNECTED,
        Code.NOT_LEADER,
        Code.SESSION_EXPIRED,
        Code.BUSY,
        Code.UNAVAILABLE,
        Code.TIMED_OUT,
    }
)
"""After these errors a request is sent again. All others are final."""

IN_DOUBT = frozenset({Code.TIMED_OUT, Code.DISCONNECTED, Code.NOT_LEADER, Code.UNAVAILABLE})
"""After these errors a change is in doubt: it may have been executed, or may yet be."""

WITHOUT_TIMEOUT = (SetLock, Unlock, Withdraw)
"""Requests without a timeout, because their outcome must be known. The caller of a lock has its own
timeout."""


def is_change(request: Request[Any]) -> bool:
    """Whether the request is, or contains, a change."""
    if isinstance(request, Compound):
        return any(issubclass(METHODS[step.method], Change) for step in request.steps)
    return isinstance(request, Change)


def opens(request: Request[Any]) -> bool:
    """Whether the request opens an inode on the server."""
    return isinstance(request, Open | CreateUnnamed) or (
        isinstance(request, Create) and request.open
    )


def opened_inode(request: Request[Any], reply: object) -> int:
    """The inode that an opening request has opened."""
    if isinstance(request, Open):
        return request.inode
    assert isinstance(reply, EntryReply | Node), reply
    return reply.attributes.inode


def fenced(what: object) -> TideError:
    """The error for a change that is refused or dropped."""
    return TideError(Code.FENCED, f"{what}: its process has lost a lock")


class Session:
    """One session. ``id``: its number on the servers."""

    def __init__(self, session: int, slots: int) -> None:
        assert slots > 0, slots
        self.id = session
        self.is_over = False
        """Whether the session must be closed before any other request is sent. Closing it ensures
        that none of its changes in flight can be applied later."""
        self.reserved: set[tuple[int, int, int]] = set()
        """Inode, chunk index and handle of chunks that GetLayout has reserved and no Commit has
        used."""
        self.replies: dict[int, StoredReply] = {}
        """After the expiry, the known outcomes of the changes in flight, by slot."""
        self._sequences = [0] * slots
        self._free = list(reversed(range(slots)))

    @property
    def is_busy(self) -> bool:
        """Whether a change is in flight."""
        return len(self._free) < len(self._sequences)

    @property
    def sequences(self) -> list[int]:
        """The last sequence number of each slot."""
        return list(self._sequences)

    def in_flight(self) -> list[Mutation]:
        """The changes that have a slot."""
        busy = sorted(set(range(len(self._sequences))).difference(self._free))
        return [Mutation(self.id, slot, self._sequences[slot]) for slot in busy]

    def inherit(self, sequences: list[int], *, is_over: bool) -> None:
        """Continue the sequence numbers of another process."""
        self._sequences = list(sequences)
        self.is_over = is_over

    def take(self) -> Mutation | None:
        """Take a free slot, with its next sequence number. Returns None if all are busy."""
        if not self._free:
            return None
        slot = self._free.pop()
        self._sequences[slot] += 1
        return Mutation(self.id, slot, self._sequences[slot])

    def release(self, mutation: Mutation) -> None:
        """Free the slot of a change that was answered or never sent."""
        assert mutation.session == self.id, mutation
        assert mutation.sequence == self._sequences[mutation.slot], mutation
        assert mutation.slot not in self._free, mutation
        self._free.append(mutation.slot)
        self.replies.pop(mutation.slot, None)


def resumption(
    session: Session,
    open_inodes: list[int],
    claims: list[int],
    *,
    reclaims: bool = False,
    client: int = 0,
    is_passive: bool = False,
) -> Iterator[ResumeSession]:
    """The messages that resume a session on a leader, in order. Each fits in a frame."""
    reserved = sorted(session.reserved)
    size = RESUME_ITEMS_MAX
    most = max(len(open_inodes), len(reserved), len(claims), 1)
    for start in range(0, most, size):
        end = start + size
        yield ResumeSession(
            session.id,
            open_inodes[start:end],
            reserved[start:end],
            end < most,
            claims[start:end],
            reclaims,
            client,
            THIS_RELEASE,
            is_passive,
        )


class OpenInodes:
    """The inodes that this client has open, and those for which a Release is due.

    A Release and an open of the same inode may cross on the network. So a Release is sent only for
    inodes that have been closed for a whole batching round. An inode that was opened while its
    Release was in flight must be opened again; ``crossed`` detects that case.
    """

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        self._closed: dict[int, int] = {}  # inode -> round in which it was closed
        self._round = 0  # the number of batches so far
        self._sent: dict[int, int] = {}  # inode -> round of the batch that released it last
        self._opening = 0
        self._known: set[int] = set()  # open inodes for which the last close is due a Release

    def opened(self, inode: int, *, known: bool = True) -> None:
        """Count one open. Unless it is ``known`` to the server, an earlier Release remains due."""
        self._counts[inode] = self._counts.get(inode, 0) + 1
        if known:
            self._closed.pop(inode, None)

    def released(self, inode: int, *, known: bool = True) -> None:
        """Count one close. ``known``: the server may know of the open, so a Release is due."""
        count = self._counts.get(inode, 0) - 1
        assert count >= 0, f"inode {inode} is released more often than opened"
        if count:
            self._counts[inode] = count
            if known:
                self._known.add(inode)
        else:
            del self._counts[inode]
            if known or inode in self._known:
                self._known.discard(inode)
                self._closed[inode] = self._round

    @property
    def to_release(self) -> bool:
        """Whether a Release is due, now or in the next round."""
        return bool(self._closed)

    def all(self) -> list[int]:
        """The inodes for ResumeSession, including closed inodes that the server has not
        released."""
        return sorted(self._counts.keys() | self._closed.keys())

    def changes_since(self, reported: set[int]) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """The opened and the closed inodes for a KeepAlive."""
        closed = sorted(reported - self._counts.keys())[:KEEPALIVE_INODES_MAX]
        room = min(KEEPALIVE_INODES_MAX, SILENT_OPEN_FILES_MAX - len(reported) + len(closed))
        return tuple(sorted(self._counts.keys() - reported)[:room]), tuple(closed)

    def forget_closed(self) -> None:
        """Drop the pending releases, after the session has expired."""
        self._closed.clear()

    # --- releasing -----------------------------------------------------------------------

    def next_batch(self, count_max: int) -> list[int]:
        """The inodes to release now: closed before the previous call, and not reopened."""
        due = [inode for inode, closed in self._closed.items() if closed < self._round]
        del due[count_max:]
        self._round += 1
        if self._opening:
            self._sent.update(dict.fromkeys(due, self._round))
        return due

    def acknowledged(self, batch: Iterable[int]) -> None:
        """Record that the server has released the last batch. (Inodes that were reopened and closed
        since then are released again.)"""
        for inode in batch:
            if self._closed.get(inode, self._round) < self._round - 1:
                del self._closed[inode]

    # --- opening -------------------------------------------------------------------------

    def begin_opening(self) -> int:
        """Call before sending an Open or Create. Pass the result to ``crossed``."""
        self._opening += 1
        return self._round

    def crossed(self, since: int, inode: int) -> bool:
        """Whether ``inode``, just opened, was released by a batch built after ``since``."""
        self._closed.pop(inode, None)
        return self._sent.get(inode, 0) > since

    def end_opening(self) -> None:
        """Call when an Open or Create is answered."""
        self._opening -= 1
        if not self._opening:
            self._sent.clear()
