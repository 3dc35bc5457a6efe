"""Answers the leader's recalls, once the mount has returned the leases."""

from collections.abc import Awaitable, Callable, Hashable

import trio

from ...fs.errors import Code, TideError
from ...fs.flight_recorder import recorder
from ...fs.limits import RECALL_TIMEOUT_MS
from ...fs.messages.leases import Recall, Returned
from ...fs.rpc.peer import Incoming, Peer
from ..leases import identity_of


class RecallAnswers:
    """The unanswered recalls of one client."""

    def __init__(
        self, nursery: trio.Nursery, recalled: Callable[[Recall], Awaitable[None] | None]
    ) -> None:
        """``recalled`` ends leases, and returns the work that must precede the answer."""
        self._nursery = nursery
        self._recalled = recalled
        self._unanswered: dict[tuple[Peer, Hashable], trio.Event] = {}

    def handle(self, incoming: Incoming, recall: Recall) -> Awaitable[None] | None:
        """Handle a recall. A repetition only waits for the work of the first."""
        _record("recall received", recall)
        key = incoming.peer, identity_of(recall)
        done = self._unanswered.get(key)
        work = self._recalled(recall) if done is None or not recall.generation else None
        if work is not None:
            earlier, done = done, trio.Event()
            self._unanswered[key] = done
            self._nursery.start_soon(self._finish, key, work, earlier, done)
        if done is not None:
            return _answer_after(incoming, recall, done)
        _answer(incoming, recall)
        return None

    async def _finish(
        self,
        key: tuple[Peer, Hashable],
        work: Awaitable[None],
        earlier: trio.Event | None,
        done: trio.Event,
    ) -> None:
        await work
        if earlier is not None:
            await earlier.wait()
        done.set()
        if self._unanswered.get(key) is done:
            del self._unanswered[key]

    def expired(self) -> None:
        """Forget the recalls of a session that has ended."""
        self._unanswered.clear()


async def _answer_after(incoming: Incoming, recall: Recall, done: trio.Event) -> None:
    """Answer once ``done`` is set, or with BUSY if that takes long, for instance because too few
    chunkservers are up to accept writes. The work continues, and the leader repeats the recall."""
    with trio.move_on_after(RECALL_TIMEOUT_MS / 1000):
        await done.wait()
        _answer(incoming, recall)
        return
    _record("recall delayed", recall)
    incoming.fail(TideError(Code.BUSY, "changed data cannot be committed yet"))


def _answer(incoming: Incoming, recall: Recall) -> None:
    _record("recall answered", recall)
    incoming.reply(Returned(recall.generation))


def _record(kind: str, recall: Recall) -> None:
    for inode in recall.inodes if recorder.is_on else ():
        recorder.record(inode, kind, generation=recall.generation)
