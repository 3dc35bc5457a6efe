"""Assembles a metaserver on given ports, and runs the life cycle of one member.

The member recovers its state, takes part in consensus, and listens. Whenever it is elected, it
leads a term with tables that are rebuilt from the state.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import trio

from ..fs.access.guard import AccessGuard
from ..fs.access.identity_files import AuthorityFiles
from ..fs.discovery.members_file import MembersFile
from ..fs.errors import Code, TideError
from ..fs.messages.hello import METASERVER
from ..fs.metrics.endpoint import serve_metrics, serve_readiness
from ..fs.ports import Ports
from ..fs.ports.network import Listener
from ..fs.rpc.handshake import Identity
from ..fs.rpc.peer import Peer, serve
from .config import MetaserverConfig
from .raft.contract import Envelope
from .rebuilds import Rebuilds
from .replication.checkpointer import Checkpointer
from .replication.copy_syncs import keep_syncing
from .replication.driver import Driver
from .replication.handover import SpaceHandover
from .replication.peers.addresses import MemberAddresses
from .replication.peers.snapshot_receiver import SnapshotReceiver
from .replication.peers.snapshot_sender import SnapshotSender
from .replication.peers.transport import Transport
from .replication.spare_offer import offer_as_spare
from .replication.start import open_member
from .replication.upgrade import upgrade
from .service.admission import Admission
from .service.member_status import MemberView
from .service.monitoring.monitor import Monitor
from .service.router import Router
from .service.term import Term
from .storage.fence_mark import mark_fenced
from .storage.recovery import Recovered
from .storage.recovery_timer import NS_PER_S, RecoveryTimer
from .storage.store import Stores
from .storage.write_watch import WorkingCopyLostError

SOLE_VOTER_TIMEOUT_MS = 3_000

log = logging.getLogger(__name__)


async def run_node(
    config: MetaserverConfig,
    ports: Ports,
    stores: Stores,
    access: AuthorityFiles | None = None,
    *,
    pid: int = 0,
    stopping: trio.Event | None = None,
    task_status: trio.TaskStatus[list[str]] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve until ``stopping`` is set (a leader then hands over first), or until cancelled.

    The task reports its addresses as soon as it listens, whichever member leads. The only member of
    a group has had time to become leader by then. ``access`` is None without an identity.

    Raises TideError: FOREIGN_FOLDER or CORRUPT for the contents of the data directory, INVALID for
    an address that cannot be listened on, DEVICE_ERROR if the disk of the log fails.
    """
    ports = ports._replace(may_send=stores.watch.is_intact)
    stopping = trio.Event() if stopping is None else stopping
    rebuilds = Rebuilds(ports, stores.watch, task_status)
    member = partial(_run_member, config, ports, stores, access, pid, stopping, rebuilds)
    await rebuilds.run(member, stopping)


async def _run_member(
    config: MetaserverConfig,
    ports: Ports,
    stores: Stores,
    access: AuthorityFiles | None,
    pid: int,
    stopping: trio.Event,
    rebuilds: Rebuilds,
) -> None:
    """Recover, and serve until ``stopping`` is set or the working copy fails."""
    timer = RecoveryTimer(ports.clock)
    recovered, driver = await open_member(config, ports, stores, timer)
    receiver = SnapshotReceiver(ports.disk, recovered.checkpoints, driver)
    listeners: list[Listener] = []
    try:
        _check_cluster(config, driver)
        for address in rebuilds.addresses or config.listen:
            listeners.append(await ports.network.listen(address))
        async with trio.open_nursery() as nursery:
            node = _Node(
                config,
                ports,
                recovered,
                driver,
                receiver,
                listeners,
                access,
                pid,
                rebuilds,
                nursery,
                stopping,
            )
            nursery.start_soon(stores.watch.raise_when_lost)
            await node.start(listeners)
            timer.ended("starting the services")
            nursery.start_soon(_time_replay, driver, timer)
            await node.wait_if_sole_voter()
            log.info("listening on %s", ", ".join(node.addresses))
            rebuilds.listening(node.addresses)
            await stopping.wait()
            await node.hand_over()
            nursery.cancel_scope.cancel()
        driver.commit()
        await driver.store.sync()  # so that the next process can use the working copy
    except Exception:
        with suppress(WorkingCopyLostError):
            await driver.store.sync()  # a lost write may be the cause: ``Rebuilds`` asks the watch
        raise
    finally:
        for listener in listeners:
            listener.close()
        receiver.close()
        driver.close()


async def _time_replay(driver: Driver, timer: RecoveryTimer) -> None:
    """Entries are applied only once a leader has committed them. It may also drop the last ones."""
    applied_index = driver.state.totals.applied_index
    last_index = driver.oplog.last_index
    if applied_index < last_index:
        await driver.until(lambda: driver.core.commit_index > applied_index)
        timer.ended("waiting for a leader")
        await driver.until(
            lambda: driver.state.totals.applied_index >= min(last_index, driver.oplog.last_index)
        )
        timer.ended(f"applying the log from {applied_index + 1} to {last_index}")


def _check_cluster(config: MetaserverConfig, driver: Driver) -> None:
    """Check that the state is new or belongs to the cluster that the identity file names."""
    found = driver.state.totals.cluster
    if found not in ("", config.cluster):
        raise TideError(
            Code.FOREIGN_FOLDER,
            f"the state in {config.data} belongs to cluster {found}, not {config.cluster}",
        )


class _Node:
    """The components of one member. Their tasks run in ``nursery``."""

    def __init__(
        self,
        config: MetaserverConfig,
        ports: Ports,
        recovered: Recovered,
        driver: Driver,
        receiver: SnapshotReceiver,
        listeners: Sequence[Listener],
        access: AuthorityFiles | None,
        pid: int,
        rebuilds: Rebuilds,
        nursery: trio.Nursery,
        stopping: trio.Event,
    ) -> None:
        self.addresses = [listener.address for listener in listeners]
        self._config = config
        self._ports = ports
        self._identity = Identity(config.cluster, METASERVER, config.server)
        self._driver = driver
        self._receiver = receiver
        self._nursery = nursery
        addresses = MemberAddresses(config.server, config.host, config.member_addresses)
        if access is not None and config.access:
            memory = MembersFile(access.disk, config.server)
            nursery.start_soon(self._remember_members, memory, addresses)
        self._transport = Transport(
            ports, self._identity, addresses, driver.deliver, driver.disconnected, nursery
        )
        self._transport.learn(driver.core.configuration)
        self._sender = SnapshotSender(
            ports,
            self._transport,
            recovered.checkpoints,
            driver.core.progress,
            lambda: driver.oplog.first_index,
        )
        self._checkpointer = Checkpointer(
            recovered,
            driver,
            ports.clock,
            config.checkpoint_entries,
            config.server,
            self._sender.needed_from,
        )
        self._handover = SpaceHandover(self._transport, driver, config.server)
        self._view = MemberView(
            config,
            driver,
            self._checkpointer,
            self._sender,
            ports.clock,
            self.addresses,
            pid,
            duplicates=self._transport.duplicates,
            copy_failure=rebuilds.recent_failure,
        )
        self._admission = None
        self._guard = None
        if access is not None:
            self._admission = Admission(config, driver, self._transport, access, ports)
            self._guard = AccessGuard(config.cluster, ports.clock, self._admission.access)
        self._monitor = Monitor(config, ports, driver, self._view)
        self._router = Router(
            driver,
            self._transport,
            receiver,
            self._view,
            ports,
            self._admission,
            monitor=self._monitor,
            stopping=stopping,
        )

    async def start(self, listeners: Sequence[Listener]) -> None:
        """Start the tasks that run for the lifetime of the process."""
        await self._receiver.discard_obsolete()
        self._nursery.start_soon(self._driver.run, self._send)
        self._nursery.start_soon(keep_syncing, self._driver)
        for task in (
            self._checkpointer.run,
            self._handover.run,
            self._sender.run,  # needed before a term begins: a commit may require a snapshot
            self._router.keep_announcing_members,
            self._router.state_checks.run,
            self._router.backups.run,
            self._end_when_fenced,
            self._keep_leading,
        ):
            self._nursery.start_soon(task)
        self._nursery.start_soon(self._router.fencing.run, self._config.host)
        if self._guard is not None and self._admission is not None:
            self._nursery.start_soon(self._guard.run)
            self._nursery.start_soon(self._admission.run)
        if self._config.join:
            self._nursery.start_soon(self._offer_as_spare)
        for listener in listeners:
            self._nursery.start_soon(self._serve, listener)
        network = self._ports.network
        if address := self._config.metrics:
            self._nursery.start_soon(serve_metrics, network, address, self._monitor.samples)
        if address := self._config.readiness:
            self._nursery.start_soon(serve_readiness, network, address, self._view.obstacle)

    async def _remember_members(self, memory: MembersFile, addresses: MemberAddresses) -> None:
        """Store the member list outside the data directory: commands need it if that is lost."""
        addresses.remembered = await memory.load()
        self._nursery.start_soon(memory.run)
        while True:
            memory.learned(self._view.configuration())
            await self._router.wait_other_than(self._driver.core.configuration)

    async def _offer_as_spare(self) -> None:
        own = self._config.own_address
        core = self._driver.core
        await offer_as_spare(
            self._ports,
            self._identity,
            own,
            self._config.join,
            lambda: bool(core.configuration.voters),
        )

    async def wait_if_sole_voter(self) -> None:
        """If this member is the only voter, wait until it leads. It needs no election; only a full
        disk prevents it from leading."""
        if self._driver.core.configuration.voters == [self._config.server]:
            with trio.move_on_after(SOLE_VOTER_TIMEOUT_MS / 1000):
                await self._router.wait_leading()

    async def hand_over(self) -> None:
        """Transfer the leadership before a shutdown, to spare the others an election timeout."""
        with trio.move_on_after(self._config.election_timeout / 1000):
            await self._router.hand_over()

    async def _serve(self, listener: Listener) -> None:
        handler = self._router.handle
        guard = self._guard
        guarded = None
        if guard is not None:
            guarded = guard.wrap_handler(handler), guard.wrap_on_open(self._opened)
        identity = self._identity
        await serve(self._ports, listener, identity, handler, self._nursery, self._opened, guarded)

    def _opened(self, peer: Peer) -> None:
        self._router.opened(peer)
        self._nursery.start_soon(self._router.watch, peer)

    def _send(self, envelopes: Sequence[Envelope]) -> None:
        # Raft determines the members, and the transport must know them before it sends.
        self._transport.learn(self._driver.core.configuration)
        self._transport.send(envelopes)

    async def _end_when_fenced(self) -> None:
        cause = await self._transport.wait_fenced()
        raise await mark_fenced(self._ports.disk, self._config.data, cause)

    def _begin_term(self, began_ns: int, term: Term) -> None:
        took_s = (self._ports.clock.monotonic_ns() - began_ns) / NS_PER_S
        log.info("preparing the tables of term %d took %.3f s", term.number, took_s)
        self._router.begin_term(term)

    async def _keep_leading(self) -> None:
        while True:
            number = await self._driver.wait_leading()
            await upgrade(self._driver, number, self._config.session_lease)
            if not self._driver.is_upgrading:
                began_ns = self._ports.clock.monotonic_ns()
                term = Term(
                    self._config,
                    self._ports,
                    self._driver,
                    self._view,
                    number,
                    self._transport.peer,
                )
                await term.run(partial(self._begin_term, began_ns))
            await self._driver.wait_not_leading(number)
            await self._router.end_term()
