"""Builds the parts that let the emulator stand in for the metaservers.

| part | job |
|---|---|
| `servers.py` | routes each request of the vfs |
| `remote_events.py` | filters the servers' notifications |
| `connection.py`, `transitions.py` | decide on the phase, and perform its changes |
| `mount_session.py`, `open_counts.py`, `lock_transfer.py` | keep the session, opens and locks |
| `tree_updates.py`, `revalidation.py`, `remote_reads.py` | keep the local tree current |
| `log_writer.py`, `exclusive.py` | add to the offline log, and wait for it |
| `doubts.py`, `in_flight.py` | store the changes that the servers have not answered |
| `server_work.py` | cancels transfers |
| `succession.py` | carries the state through a takeover |
"""

from collections.abc import Awaitable, Callable
from typing import Any

from ....fs.messages.base import Request
from ....fs.messages.meta import Change
from ....fs.ports import Ports
from ...servers.metaserver import MetaClient
from .arrivals import Arrivals
from .connection import Connection
from .connectivity import Connectivity
from .doubts import Doubts
from .emulator import Emulator
from .exclusive import ExclusiveCreations
from .forked_sets import ForkedSets
from .in_flight import InFlight
from .inode_numbers import InodeNumbers
from .journal import Journal
from .local_parts import LocalParts
from .lock_transfer import LockTransfer
from .log_writer import LogWriter
from .mount_parts import MountParts
from .mount_session import MountSession
from .open_counts import OpenCounts
from .orphans import Orphans
from .phases import State
from .remote_events import RemoteEvents
from .remote_reads import RemoteReads
from .revalidation import Revalidation, Users
from .server_work import ServerWork
from .servers import DisconnectableServers
from .succession import Succession
from .transitions import Transitions
from .tree_updates import TreeUpdates


def assemble(
    remote: MetaClient,
    ports: Ports,
    storage: Journal,
    parts: LocalParts,
    connectivity: Connectivity,
    numbers: InodeNumbers,
    forked_sets: ForkedSets,
    edited: Callable[[Change[Any]], None],
    mount: Callable[[], MountParts],
) -> DisconnectableServers:
    """``edited``: see ``Emulator``. ``mount`` is first called after the whole client is assembled.

    The parts form cycles, which late bindings close: the connection calls the transitions, which
    move the locks, which wait for the connection; and an exclusive creation and a remote read each
    send requests through the router that calls them.
    """
    clock = ports.clock
    changes = parts.log
    session = MountSession(remote, connectivity)
    emulator = Emulator(storage, parts, clock, ports.disk, session.granted_locally, edited)
    orphans = Orphans(parts.tree, parts.tree.opened)
    opens = OpenCounts(remote, emulator, connectivity, numbers, orphans)
    updates = TreeUpdates(
        remote,
        emulator,
        parts,
        connectivity,
        numbers,
        storage,
        lambda inode: mount().rely_on(inode),
    )
    work = ServerWork(connectivity)
    doubts = Doubts(storage, InFlight(storage, ports.disk), changes, numbers, updates.learn)
    connection = Connection(connectivity, remote, changes, clock, lambda: transitions)
    log_writer = LogWriter(emulator, connectivity, connection, numbers, doubts, storage, mount)

    def call(request: Request[Any]) -> Awaitable[Any]:
        return servers.call(request)

    def refreshed(inodes: list[int]) -> None:
        """Pass on what ``Revalidation`` has changed in the tree."""
        if not inodes:
            return
        for inode in inodes:
            mount().forget_names(inode)
        updates.commit()
        session.corrected(inodes)
        mount().changed_elsewhere(inodes)

    exclusive = ExclusiveCreations(
        emulator, connectivity, connection, numbers, orphans, call, mount
    )
    users = Users(lambda: mount().written(), refreshed, exclusive.note_shared)
    revalidation = Revalidation(remote, parts, numbers, connectivity, users)
    arrivals = Arrivals(changes, connectivity, connection, clock, mount)
    reads = RemoteReads(
        remote,
        emulator,
        parts,
        numbers,
        connectivity,
        revalidation,
        arrivals,
        updates.learner,
        call,
    )
    locks = LockTransfer(
        remote,
        emulator,
        connection,
        revalidation,
        numbers,
        orphans,
        lambda: mount().locks,
        emulates=connectivity.emulates,
    )
    transitions: Transitions = Transitions(
        remote, parts, connectivity, session, opens, work, revalidation, locks, mount
    )
    servers = DisconnectableServers(
        remote=remote,
        emulator=emulator,
        connectivity=connectivity,
        connection=connection,
        transitions=transitions,
        numbers=numbers,
        session=session,
        opens=opens,
        orphans=orphans,
        updates=updates,
        work=work,
        log_writer=log_writer,
        doubts=doubts,
        exclusive=exclusive,
        arrivals=arrivals,
        revalidation=revalidation,
        reads=reads,
        locks=locks,
        forked_sets=forked_sets,
        unread=parts.unread,
        succession=Succession(
            remote, emulator, connectivity, session, orphans, locks, storage, clock
        ),
        clock=clock,
        mount=mount,
    )
    emulator.locks.begin(session.emulated_id, [])  # the mount may start offline
    remote.observe(doubts)
    remote.listen(
        RemoteEvents(remote, connectivity, connection, numbers, session, work, revalidation, mount)
    )
    remote.set_offline(connectivity.state is State.DISCONNECTED)
    return servers
