"""What a mount in mode ``coda`` does when its phase changes. `connection.py` decides when.

No step of a transition waits, so no request sees a mount that is half connected. A switch between
the servers and the emulator is reported to the vfs as a new connection: its leases end, and it
revalidates everything.
"""

from collections.abc import Callable, Collection

import trio

from ...servers.metaserver import MetaClient
from .connectivity import Connectivity
from .local_parts import LocalParts
from .lock_transfer import LockTransfer
from .mount_parts import MountParts
from .mount_session import MountSession
from .open_counts import OpenCounts
from .phases import ConnectionPhase, State
from .revalidation import Revalidation
from .server_work import ServerWork


class Transitions:
    """Implements ``ConnectionOwner`` for the connection."""

    def __init__(
        self,
        remote: MetaClient,
        parts: LocalParts,
        connectivity: Connectivity,
        session: MountSession,
        opens: OpenCounts,
        work: ServerWork,
        revalidation: Revalidation,
        locks: LockTransfer,
        mount: Callable[[], MountParts],
    ) -> None:
        self.changed = trio.Event()
        """Set, and replaced, at each change of the state."""
        self._send_progress = parts.send_progress
        self._unread = parts.unread
        self._remote = remote
        self._log, self._tree, self._sets = parts.log, parts.tree, parts.log.sets
        self._connectivity = connectivity
        self._session = session
        self._opens = opens
        self._work = work
        self._revalidation = revalidation
        self._locks = locks
        self._mount = mount

    def blocked_changes(self) -> Collection[int]:
        return self._mount().blocked_changes()

    def is_ready(self) -> bool:
        return self._locks.is_agreed() and not self._mount().must_review()

    def must_stay_offline(self) -> bool:
        return self._mount().must_stay_offline()

    def switch(self, after: ConnectionPhase, enter: Callable[[], None]) -> None:
        before = self._connectivity.phase
        if before.locks_are_local:
            self._log.offline_until = self._log.end
        if after in (ConnectionPhase.CONNECTED, ConnectionPhase.DISCONNECTED):
            self._revalidation.reset()
        if after.state.emulates is not before.state.emulates:
            self._switch_emulation(after.state, enter)
        elif after is ConnectionPhase.DISCONNECTED:
            self._mount().cut_off(is_disconnected=True)
            enter()
        else:
            enter()
            # The emulator's leases do not expire, so stale replies would outlast their phase.
            if before.may_be_stale and not after.may_be_stale:
                self._mount().interrupted()
                self._session.invalidate_all()
        if after.state is before.state:
            return
        self._remote.set_offline(after is ConnectionPhase.DISCONNECTED)
        if after is ConnectionPhase.DISCONNECTED:
            self._work.cancel_all()
        self.changed.set()
        self.changed = trio.Event()

    def _switch_emulation(self, after: State, enter: Callable[[], None]) -> None:
        # First, while the cached attributes still describe the base versions of open files.
        self._mount().interrupted()
        if after.emulates:
            self._work.cancel_publications()
            # Requests in flight may still be applied in this session. After a crash, the next
            # mount finds the session here, and closes it before it sends the log.
            if not self._send_progress.sender:
                self._send_progress.set_sender(self._remote.session)
            self._mount().hand_over()
            self._mount().cut_off(is_disconnected=after is State.DISCONNECTED)
            self._opens.withdraw()
        # As for a new connection: this ends the leases that the vfs has had so far.
        self._session.events.leases_to_reclaim()
        enter()
        if after.emulates:
            self._locks.take(self._session.emulated_id)
            self._session.events.linked()
            return
        self._mount().resume(self._tree.take_guessed())
        self._sets.clear()
        self._unread.connected()
        self._tree.late.connected()
        self._opens.restore()
        session = self._session.emulated_id
        self._session.emulated_id = self._remote.session
        self._locks.give(self._session.emulated_id)
        if session == self._session.emulated_id:
            self._session.events.linked()
        else:
            self._session.events.expired(session)
