"""Products broken on purpose, to see that the simulator sees it.

The product's files are as they are: an acknowledgement is given too early through the ports, or a
method is replaced for as long as a run lasts.
"""

from typing import Any

from tidefs.chunkserver.storage.journal import Done, Journal
from tidefs.fs.messages.raft import RequestVote
from tidefs.metaserver.raft.contract import HardState
from tidefs.metaserver.raft.election import Election
from tidefs.metaserver.raft.leadership import Leadership
from tidefs.metaserver.replication.driver import Driver
from tidefs.metaserver.state.keys import SLOT
from tidefs.metaserver.state.kv_memory import MemoryKeyValue
from tidefs.metaserver.storage.store_memory import MemoryStore

from .cluster import Lies
from .mutation import Mutation, patching
from .mutations_disconnection import BROKEN_DISCONNECTION
from .mutations_locks import BROKEN_LOCKS
from .mutations_mounts import BROKEN_MOUNTS
from .mutations_sessions import BROKEN_SESSIONS
from .mutations_silence import BROKEN_SILENCE
from .options import Timeout
from .watched_disk import NEVER, Lie


def late_below(directories: str | tuple[str, ...], delay_s: float) -> Lie:
    """Syncs of files in these directories are done so long after they returned."""
    return lambda path: delay_s if path.startswith(directories) else 0.0


# --- consensus, broken -------------------------------------------------------------------------


def _votes_twice(asked: Any) -> Any:
    """Whom it gave its vote in this term is forgotten as soon as somebody else asks."""

    def vote_requested(self: Election, sender: int, message: RequestVote) -> None:
        state = self._state
        if not message.pre and message.term == state.term and state.leadership is None:
            state.hard_state = HardState(state.term, 0)
            state.leader_id = 0
        asked(self, sender, message)

    return vote_requested


def _commits_old_terms(_advance_commit_index: Any) -> Any:
    """What a majority has is committed, of whatever term it is (Raft figure 8)."""

    def advance_commit_index(self: Leadership, now_ns: int) -> None:
        agreed = self._membership.agreed(self._match_index)
        if agreed > self._log.commit_index:
            self._log.commit(agreed)
            self.settle_membership(now_ns)

    return advance_commit_index


def _reads_without_lease(_confirm: Any) -> Any:
    async def confirm(self: Driver) -> None:
        """Whatever it knows is good enough."""

    return confirm


def _forgets_replies(copy_to: Any) -> Any:
    """The table of slots is not in the snapshot."""

    async def copy_without_slots(self: MemoryStore, path: str) -> None:
        kept = MemoryKeyValue()
        for key, value in self.kv.scan(b""):
            if not key.startswith(SLOT):
                kept.put(key, value)
        await copy_to(MemoryStore(self._disk, kept), path)

    return copy_without_slots


def _answers_before_the_sync(_when_synced: Any) -> Any:
    def when_synced(_self: Journal, _sequence: int, done: Done) -> None:
        """What is in the page cache is safe enough."""
        done(None)

    return when_synced


ANSWERING_BEFORE_THE_SYNC = patching(Journal, "when_synced", _answers_before_the_sync)
"""Chunkservers, for the scene of ``test_databases.py`` that notices it: long runs seldom do."""


def _ends_the_round_without_a_sync(_sync_in_place: Any) -> Any:
    def sync_in_place(self: Journal) -> None:
        waiting, self._waiting = self._waiting, []
        for _, done in waiting:
            done(None)

    return sync_in_place


ENDING_THE_ROUND_UNSYNCED = patching(Journal, "_sync_in_place", _ends_the_round_without_a_sync)
"""The same, for the sync that needs no task."""

NO_LOCKS = {"lock_callers": 0, "lockers": 0, "counters": 0, "appenders": 0}
GROUP = {"members": 3, "callers": 3, "clients": 0, "applications": 0, "rivals": 0} | {
    "chunkservers": 0,
    **NO_LOCKS,
}
"""Nothing but metaservers and who asks them."""

MUTATIONS: dict[str, Mutation] = {
    "metaserver-replies-early": Mutation(Lies(metaserver=late_below("log/", 0.02))),
    "metaserver-never-syncs": Mutation(Lies(metaserver=late_below("log/", NEVER))),
    "chunkserver-replies-early": Mutation(
        Lies(chunkserver=late_below("chunks/", 10.0)),
        options={"members": 1, "callers": 0, "clients": 1, "applications": 2, "rivals": 0}
        | {"chunkservers": 1, "replicas": 1, "faults": ("crash_chunkserver",), **NO_LOCKS},
    ),
    "client-closes-early": Mutation(Lies(close_publishes_late=True)),
    "votes-twice": Mutation(
        patched=patching(Election, "vote_requested", _votes_twice),
        options=GROUP | {"faults": ("kill_leader", "crash_metaservers", "weather")},
    ),
    "commits-old-terms": Mutation(
        patched=patching(Leadership, "advance_commit_index", _commits_old_terms),
        options=GROUP
        | {"pause_max_s": 0.2, "timeout": Timeout(150, 600)}
        | {"faults": ("crash_new_leader", "crash_new_leader", "kill_leader")},
    ),
    "votes-before-sync": Mutation(
        Lies(metaserver=late_below("hard_state", NEVER)),
        options=GROUP
        | {"pause_max_s": 0.3}
        | {"faults": ("kill_leader", "crash_after_promise", "crash_leader", "cut_leader")},
    ),
    "reads-without-lease": Mutation(
        patched=patching(Driver, "confirm", _reads_without_lease),
        options=GROUP | {"faults": ("cut_leader", "split_members", "pause")},
    ),
    "forgets-replies": Mutation(
        patched=patching(MemoryStore, "copy_to", _forgets_replies),
        options=GROUP
        | {"checkpoint_entries": 10, "kept_state": False}
        | {"faults": ("crash_metaserver", "crash_leader", "weather")},
    ),
    **BROKEN_DISCONNECTION,
    **BROKEN_LOCKS,
    **BROKEN_MOUNTS,
    **BROKEN_SESSIONS,
    **BROKEN_SILENCE,
}
