"""Dispatches every request that the leader answers. This is its handler for the RPC shell.

Reads are answered immediately from the applied state, so they never return anything that is not
durable.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

import msgspec
import trio

from ...fs.attributes import Kind
from ...fs.errors import Code, TideError
from ...fs.limits import LEASE_BATCH_MAX, SESSION_SLOTS
from ...fs.messages import chunk as chunk_messages
from ...fs.messages import meta, own_snapshots, referrals, roles
from ...fs.messages.base import Done, Message, Request
from ...fs.messages.check import (
    CheckCopies,
    CompareCopies,
    DamagedBlocks,
    ListChunkFiles,
    ListDamage,
    ReadCopies,
)
from ...fs.messages.chunkservers import (
    CheckChunkservers,
    DrainChunkservers,
    ForgetChunkservers,
    ListChunkservers,
)
from ...fs.messages.clients import EvictClient, ListClients, ListFileClients
from ...fs.messages.clones import CloneAsUser
from ...fs.messages.disks import ChangeDisk, ListDisks, ReportDisks
from ...fs.messages.feed import OpenFeed, ReadFeed
from ...fs.messages.hello import CHUNKSERVER
from ...fs.messages.leases import Claim, Claimed, ClaimFree, Confirm, GetContents, Nodes
from ...fs.messages.locks import LockKind, ReclaimSession, TestLock
from ...fs.messages.maintenance import ListMaintenance, StartMaintenance, StopMaintenance
from ...fs.messages.prefetch import GetLayouts, ReadTree
from ...fs.messages.quotas import ListQuotas
from ...fs.messages.replica_count import SetReplicaCount
from ...fs.messages.snapshots import CreateSnapshot
from ...fs.messages.volumes import Volumes
from ...fs.releases import release_of
from ...fs.rpc.peer import Incoming, Mutation, Peer
from ...fs.snapshot_inodes import TRASH_NAMES, is_in_snapshot, is_in_trash
from ..chunks.comparison import compare_replicas
from ..chunks.layouts import Layouts
from ..chunks.replica_check import check_replicas
from ..sessions.coherence import Answered, DelayedAnswer
from ..state.entries import EndSession, StartSession
from ..state.quota_reads import list_quotas, scope_of
from ..state.read_requests import READS, Answer, content
from ..state.role_rules import check_role
from ..state.tables.sessions import nonce_of
from ..state.volume_rules import check_change, volume_of
from .authorization import Authorization
from .chunkservers import ChunkserverAdministration, DiskRequests
from .clients import ClientAdministration, check_history
from .clone_rights import CloneRights
from .cluster_status import answer_space, status
from .compound import Execution, parse
from .incidents import Incident
from .leader import Leader
from .maintenance_mode import MaintenanceMode
from .mutations import RETRIED, Check
from .own_trash import is_in_virtual_trash, redirected
from .prefetch import Prefetches
from .replica_count import set_replica_count
from .silent_sessions import SilentRequests
from .snapshot_owners import SnapshotOwners
from .validation import check_files, validate
from .watchers import Watchers
from .write_only import WriteOnlyFiles

READ_REPLICAS_TIMEOUT_MS = 60_000
DAMAGES_AT_ONCE = 2_000
_WRITES = (meta.Create, meta.Commit, meta.Publish, meta.Punch, meta.ShareData, meta.SetAttributes)

log = logging.getLogger(__name__)


class Caller(NamedTuple):
    """The sender of a request, and the identity by which a retried change is recognised."""

    peer: Peer
    mutation: Mutation | None


def _machine(caller: Caller) -> int:
    """The number of the caller's access; 0 on a connection without identities."""
    principal = caller.peer.principal
    return 0 if principal is None else principal.number


class Service:
    """Answers requests under one leader."""

    def __init__(self, leader: Leader) -> None:
        self._leader = leader
        self._state = leader.state
        self._driver = leader.driver
        self._connections = leader.connections
        self._sessions = leader.sessions
        self._recalls = leader.recalls
        self._coherence = leader.coherence
        self._mutations = leader.mutations
        self._chunks = leader.chunks
        self._layouts = Layouts(
            leader.state,
            leader.chunks,
            leader.capabilities,
            self._check_alive,
            lambda inode: (
                leader.sessions.orphans.frees_space or leader.sessions.silence.release_quota(inode)
            ),
        )
        self._write_only = WriteOnlyFiles(leader)
        self._authorization = Authorization(leader.state, leader.sessions)
        self._incidents = leader.incidents
        self._resuming: dict[Peer, meta.ResumeSession] = {}
        """The parts received so far of each multi-part ResumeSession."""
        administration = ChunkserverAdministration(leader)
        maintenance = MaintenanceMode(leader)
        self._clients = ClientAdministration(leader)
        self._silent = silent = SilentRequests(leader, self._authorization)
        disks = DiskRequests(leader)
        prefetches = Prefetches(leader, self._authorization, self._layouts)
        watchers = Watchers(leader, self._authorization)
        self._owners = owners = SnapshotOwners(leader)
        home, moves = leader.coordinator, leader.participant
        self._others: dict[type[Request[Any]], Callable[[Any, Caller], Answered]]
        self._others = {
            meta.Open: self._open,
            CreateSnapshot: self._create_snapshot,
            own_snapshots.CreateOwnSnapshot: self._change_as_owner,
            own_snapshots.RemoveOwnSnapshot: self._change_as_owner,
            own_snapshots.SetOwnSchedule: self._change_as_owner,
            own_snapshots.ListOwnSnapshots: lambda request, caller: owners.list_snapshots(request),
            own_snapshots.ListSchedules: lambda request, caller: owners.list_schedules(request),
            OpenFeed: lambda request, caller: watchers.open(request, caller.peer),
            ReadFeed: lambda request, caller: watchers.read(request, caller.peer),
            referrals.KeepMove: lambda request, caller: Answer(home.keep(request.id)),
            referrals.ReportMove: lambda request, caller: _awaited(home.report(request)),
            referrals.FreezeVolume: lambda request, caller: _awaited(moves.freeze(request)),
            referrals.PrepareVolume: lambda request, caller: _awaited(moves.prepare(request)),
            referrals.CheckOpen: lambda request, caller: _awaited(
                moves.check_open(request, caller.peer)
            ),
            roles.FindWriters: lambda request, caller: _awaited(moves.find_writers(request)),
            roles.ListAccessRoots: lambda request, caller: Answer(
                self._state.access_roots(request.root)
            ),
            meta.Release: self._release,
            meta.KeepUpload: self._keep_upload,
            meta.DiscardUpload: self._discard_upload,
            meta.GetLayout: self._get_layout,
            meta.ReportFailure: self._report_failure,
            meta.ReturnGrants: self._return_grants,
            meta.GetSpace: lambda request, caller: answer_space(leader, request),
            ListQuotas: lambda request, caller: Answer(list_quotas(self._state.tables, request)),
            meta.GetStatus: self._get_status,
            meta.Compound: self._compound,
            CloneAsUser: self._clone_as_user,
            CheckCopies: lambda request, caller: _awaited(
                check_replicas(self._state, self._chunks, request)
            ),
            CompareCopies: lambda request, caller: _awaited(
                compare_replicas(self._state, self._chunks, request)
            ),
            ReadCopies: self._read_replicas,
            ListDamage: self._list_damage,
            ListChunkFiles: lambda request, caller: Answer(
                self._state.files_with(request.handle, request.after)
            ),
            Claim: self._acquire_write_lease,
            ClaimFree: self._acquire_free_write_leases,
            GetContents: lambda request, caller: prefetches.contents(
                request, self._session(caller)
            ),
            GetLayouts: lambda request, caller: prefetches.layouts(request, self._session(caller)),
            ReadTree: lambda request, caller: prefetches.tree(
                request, caller.peer, self._session(caller)
            ),
            Confirm: lambda request, caller: Answer(
                self._recalls.confirmed(self._session(caller), request)
            ),
            meta.OpenSession: self._open_session,
            meta.ResumeSession: self._resume_session,
            meta.KeepAlive: self._keep_alive,
            meta.CloseSession: self._close_session,
            meta.GetReply: lambda request, caller: silent.get_reply(request, caller.peer),
            ReclaimSession: lambda request, caller: silent.reclaim(request, caller.peer),
            meta.CheckHistory: lambda request, caller: check_history(leader, request),
            ListClients: lambda request, caller: self._clients.list_all(request),
            ListFileClients: lambda request, caller: self._clients.list_for_file(request),
            EvictClient: lambda request, caller: self._clients.evict(request),
            ListChunkservers: lambda request, caller: administration.list_all(request),
            CheckChunkservers: lambda request, caller: administration.check(request),
            DrainChunkservers: lambda request, caller: administration.drain(request),
            ForgetChunkservers: lambda request, caller: administration.forget(request),
            ListMaintenance: lambda request, caller: maintenance.list_all(request),
            StartMaintenance: lambda request, caller: maintenance.start(request),
            StopMaintenance: lambda request, caller: maintenance.stop(request),
            SetReplicaCount: lambda request, caller: set_replica_count(leader, request),
            ListDisks: lambda request, caller: disks.list_all(request),
            ChangeDisk: lambda request, caller: disks.change(request, caller.peer.principal),
            ReportDisks: lambda request, caller: disks.report(self._chunkserver(caller), request),
            chunk_messages.Register: self._register,
            chunk_messages.ReportChunks: self._report_chunks,
            chunk_messages.Heartbeat: self._heartbeat,
            chunk_messages.ReportBad: self._report_bad,
            chunk_messages.VerifyReplicas: lambda request, caller: _awaited(
                self._chunks.reverted.verify(caller.peer, request)
            ),
            chunk_messages.EndVerification: lambda request, caller: _awaited(
                self._chunks.reverted.end(caller.peer, request.unverified)
            ),
        }

    # --- for the RPC shell -------------------------------------------------------------------

    def handle(self, incoming: Incoming) -> Awaitable[None] | None:
        """Answer a request, now or later."""
        request = incoming.request
        if self._authorization.limits(incoming.peer) is not None:
            if isinstance(request, meta.Open | meta.GetContent) and (
                self._authorization.is_write_only(incoming.peer, request.inode)
            ):
                return self._reply_later(incoming, self._without_data(request, incoming.peer))
            request = self._admitted(request, Caller(incoming.peer, incoming.mutation))
        if type(request) is meta.Lookup and request.pin:
            return self._respond(incoming, self._pin(request, Caller(incoming.peer, None)))
        # While no session can have unsent changes, a read needs no recall. TestLock may first have
        # to revoke the lock of a silent session.
        read = READS.get(type(request))
        if read is not None and self._coherence.is_state_current and type(request) is not TestLock:
            self._reply(incoming, read(self._state, request))
            return None
        if isinstance(request, meta.Change) and type(request) is not CreateSnapshot:
            done = self._replier(incoming)
            if is_in_virtual_trash(request):
                return self._change_in_own_trash(incoming, request, done)
            return self._mutations.submit(incoming.mutation, request, incoming.payload, done)
        caller = Caller(incoming.peer, incoming.mutation)
        return self._respond(incoming, self._answer(request, caller))

    def _respond(self, incoming: Incoming, found: Answered) -> Awaitable[None] | None:
        if isinstance(found, Answer):
            self._reply(incoming, found)
            return None
        return self._reply_later(incoming, found)

    async def _change_in_own_trash(
        self, incoming: Incoming, request: meta.Change[Any], done: Callable[[Any, bool], None]
    ) -> None:
        caller = Caller(incoming.peer, incoming.mutation)
        request = await redirected(self._leader, request, self._authorization.limits(caller.peer))
        recalling = self._mutations.submit(incoming.mutation, request, incoming.payload, done)
        if recalling is not None:
            await recalling

    def _reply(self, incoming: Incoming, answer: Answer) -> None:
        """Send a reply that was computed at this moment, with leases if possible."""
        message, payload = answer
        if isinstance(message, Volumes):
            message = self._authorization.visible(incoming.peer, message)
        request = incoming.request
        number = getattr(request, "inode", 0) or getattr(request, "parent", 0)
        may_lease = self._authorization.replying(incoming.peer, message)
        if (
            may_lease
            and type(request) is not Claim
            and not _describes_trash(request, number, message)
        ):
            has_waited = type(answer) is DelayedAnswer
            # Nothing may wait between the read, the grant and the sending: the lease would cover
            # outdated data, or its recall would overtake the reply.
            message = self._recalls.leased(incoming.peer, message, has_waited=has_waited)
        incoming.reply(message, (payload,) if payload else ())

    async def _reply_later(self, incoming: Incoming, answer: Awaitable[Answer]) -> None:
        self._reply(incoming, await answer)

    def _replier(self, incoming: Incoming) -> Callable[[Message | TideError, bool], None]:
        def done(outcome: Message | TideError, is_new: bool) -> None:
            if isinstance(outcome, TideError):
                incoming.fail(outcome)
            elif is_new:
                self._leader.feeds.note_change(incoming.peer)
                if self._state.tables.feeds.records and isinstance(incoming.request, _WRITES):
                    assert isinstance(outcome, meta.EntryReply | meta.Node)
                    self._leader.feeds.wrote(incoming.peer, outcome.attributes.inode)
                self._reply(incoming, Answer(outcome))
            else:
                # A stored reply describes an earlier state, so it must not grant a lease.
                incoming.reply(outcome)

        return done

    def disconnected(self, peer: Peer) -> None:
        """Clean up after a closed connection."""
        self._resuming.pop(peer, None)
        self._connections.drop(peer)
        self._clients.disconnected(peer)
        self._leader.feeds.disconnected(peer)
        if peer.remote.role == CHUNKSERVER:
            self._chunks.disconnected(peer)

    def _admitted(self, request: Request[Any], caller: Caller) -> Request[Any]:
        """The part of the request that its sender is authorised to make."""
        access = self._authorization.limits(caller.peer)
        if access is None:
            return request
        session = self._connections.session_on(caller.peer)
        return self._authorization.admitted(access, request, session, caller.mutation)

    def _answer(self, request: Request[Any], caller: Caller) -> Answered:
        if type(request) is TestLock:
            again = partial(self._answer, request, caller)
            return self._read(request, caller, partial(self._silent.test_lock, request, again))
        read = READS.get(type(request))
        if read is not None:
            return self._read(request, caller, lambda: read(self._state, request))
        if isinstance(request, meta.Change) and type(request) is not CreateSnapshot:
            return self._change(request, caller)
        other = self._others.get(type(request))
        if other is None:
            raise TideError(
                Code.UNKNOWN_METHOD, f"a metaserver does not answer {type(request).__name__}"
            )
        if caller.peer.remote.role != CHUNKSERVER:
            validate(request)
        return other(request, caller)

    def _read(
        self, request: Request[Any], caller: Caller, answer: Callable[[], Answered]
    ) -> Answered:
        session = self._connections.session_on(caller.peer)
        access = self._authorization.limits(caller.peer)
        if access is None:
            return self._coherence.read(session, request, answer)

        def checked() -> Answered:  # a recall may have changed the permissions
            self._authorization.check_read(access, request, session)
            return answer()

        return self._coherence.read(session, request, checked)

    # --- compounds ---------------------------------------------------------------------------

    def _compound(self, request: meta.Compound, caller: Caller) -> Answered:
        def perform(step: Request[Any]) -> Answered:
            # Each step is authorised when it runs, on the state that the earlier steps have left.
            return self._answer(self._admitted(step, caller), caller)

        async def perform_later(step: Request[Any]) -> Answer:
            await trio.lowlevel.checkpoint()  # the path check of each step may take milliseconds
            answered = perform(step)
            answer = answered if isinstance(answered, Answer) else await answered
            if isinstance(answer.message, Volumes):
                return Answer(self._authorization.visible(caller.peer, answer.message))
            return answer

        is_limited = self._authorization.limits(caller.peer) is not None
        each = perform_later if is_limited else perform
        return Execution(parse(request), each).start()

    def _clone_as_user(self, request: CloneAsUser, caller: Caller) -> Answered:
        rights = CloneRights(self._state, request, self._session(caller))

        def read(step: Request[Any]) -> Answer:  # after the recalls, which may change permissions
            rights.check(step)
            reply = READS[type(step)](self._state, step).message
            if isinstance(reply, Volumes):
                reply = self._authorization.visible(caller.peer, reply)
            return Answer(rights.shown(reply))

        async def perform(step: Request[Any]) -> Answer:
            await trio.lowlevel.checkpoint()  # the path check of each step may take milliseconds
            step = self._admitted(rights.narrowed(step, self._driver.group_clock.wall_ns()), caller)
            if isinstance(step, meta.Change):
                return await self._change(step, caller, partial(rights.check, step))
            if type(step) in READS:
                answer = self._read(step, caller, partial(read, step))
            else:
                rights.check(step)
                answer = self._answer(step, caller)
            return answer if isinstance(answer, Answer) else await answer

        return Execution(parse(request), perform, RETRIED).start()

    async def _change(
        self, request: meta.Change[Any], caller: Caller, check: Check | None = None
    ) -> Answer:
        """Execute a change that is a step of a compound."""
        finished = trio.Event()
        outcomes: list[Message | TideError] = []

        def done(outcome: Message | TideError, is_new: bool) -> None:
            outcomes.append(outcome)
            finished.set()

        recalling = self._mutations.submit(caller.mutation, request, b"", done, check)
        if recalling is not None:
            await recalling
        # ``recalling`` ends when the change is proposed. The next step needs it applied.
        await finished.wait()
        if isinstance(outcomes[0], TideError):
            raise outcomes[0]
        return Answer(outcomes[0])

    async def _create_snapshot(self, request: CreateSnapshot, caller: Caller) -> Answer:
        """Answer a ``CreateSnapshot``. A retry is recognised by its nonce."""
        limited = self._authorization.limits(caller.peer) is not None
        return Answer(await self._leader.snapshots.create(request, with_paths=not limited))

    def _change_as_owner(self, request: own_snapshots.OwnerChange, caller: Caller) -> Answered:
        session = self._connections.session_on(caller.peer)
        return self._owners.change(request, self._authorization.limits(caller.peer), session)

    # --- open files, layouts, status ---------------------------------------------------------

    def _open(self, request: meta.Open, caller: Caller) -> Answered:
        session = self._session(caller)
        if is_in_snapshot(request.inode):  # deletion in a snapshot does not depend on open files
            return READS[meta.GetContent](self._state, request)
        return self._read(request, caller, lambda: self._open_now(request, session))

    def _pin(self, request: meta.Lookup, caller: Caller) -> Answered:
        """Look up a name and open its inode in one step. As with a lease, the session then needs no
        path to the inode, but still needs the inode's own permissions."""
        session = self._session(caller)

        def pin() -> Answer:
            self._check_alive(session)  # the session may have ended during a recall
            answer = READS[meta.Lookup](self._state, request)
            assert isinstance(answer.message, meta.EntryReply)
            if not is_in_snapshot(inode := answer.message.attributes.inode):
                self._sessions.open_files.open(session, inode)
            return answer

        return self._read(request, caller, pin)

    def _open_now(self, request: meta.Open, session: int) -> Answer:
        self._check_alive(session)  # the session may have ended during a recall
        open_files = self._sessions.open_files
        inode, tables = request.inode, self._state.tables
        if request.writes and tables.volume_roles.restrict:
            check_role(tables, volume_of(tables, inode), request, session)
        if open_files.settled and not open_files.is_open(inode) and self._state.has_no_name(inode):
            raise TideError(Code.STALE_HANDLE, f"inode {inode} has no name any more")
        answer = content(self._state, inode, request.known_data_version)
        open_files.open(session, inode)
        return answer

    async def _without_data(self, request: meta.Open | meta.GetContent, peer: Peer) -> Answer:
        session = self._session(Caller(peer, None))

        def checked() -> Answer:  # a recall may have changed the permissions
            if not self._authorization.is_write_only(peer, request.inode):
                self._admitted(request, Caller(peer, None))
            if isinstance(request, meta.Open):
                return self._open_now(request, session)
            return content(self._state, request.inode, request.known_data_version)

        return await self._write_only.answer(request, session, checked)

    def _release(self, request: meta.Release, caller: Caller) -> Answer:
        self._sessions.release(self._session(caller), request.inodes)
        return Answer(Done())

    def _keep_upload(self, request: meta.KeepUpload, caller: Caller) -> Answer:
        session = self._session(caller)
        self._sessions.orphans.keep_upload(_machine(caller), session, request.inode)
        return Answer(meta.Node(self._state.attributes(request.inode)))

    def _discard_upload(self, request: meta.DiscardUpload, caller: Caller) -> Answer:
        self._sessions.orphans.discard_upload(_machine(caller), request.inode)
        return Answer(Done())

    def _get_layout(self, request: meta.GetLayout, caller: Caller) -> Answered:
        session = self._session(caller) if request.write else 0

        def layout() -> Answered:
            check_files(self._state, request)
            is_write_only = request.write and self._authorization.is_write_only(
                caller.peer, request.inode
            )
            return self._layouts.get(request, session, write_only=is_write_only)

        return self._read(request, caller, layout)

    def _report_failure(self, request: meta.ReportFailure, caller: Caller) -> Answer:
        session = self._connections.session_on(caller.peer)
        limited = self._authorization.limits(caller.peer) is not None
        return self._layouts.report_failure(request, session, limited=limited)

    async def _return_grants(self, request: meta.ReturnGrants, caller: Caller) -> Answer:
        session = self._connections.session_on(caller.peer)
        self._check_alive(session)
        await self._leader.writers.returned(session, request.inodes, failed=request.failed)
        return Answer(Done())

    def _get_status(self, request: meta.GetStatus, caller: Caller) -> Answer:
        limited = self._authorization.limits(caller.peer) is not None
        return Answer(status(self._leader, limited=limited))

    async def _read_replicas(self, request: ReadCopies, caller: Caller) -> Answer:
        read_all = chunk_messages.ReadAll(request.after, request.only)
        call = self._chunks.connections.call(request.server, read_all, READ_REPLICAS_TIMEOUT_MS)
        return Answer(await call)

    def _list_damage(self, request: ListDamage, caller: Caller) -> Answer:
        number = self._incidents.number if request.number < 0 else request.number
        if request.reported:
            self._incidents.reported = max(self._incidents.reported, number)
        incidents = self._incidents.after(number, DAMAGES_AT_ONCE)
        chunks = {damage.handle: self._state.chunk(damage.handle) for damage in incidents}
        inodes = {
            handle: self._state.file_with(handle, chunk) if chunk else 0
            for handle, chunk in chunks.items()
        }
        blocks = [
            (damage.server, damage.handle, damage.offset, inodes[damage.handle])
            for damage in incidents
        ]
        return Answer(DamagedBlocks(number + len(incidents), blocks, self._incidents.reported))

    # --- sessions ----------------------------------------------------------------------------

    def _session(self, caller: Caller) -> int:
        """The session of a request. Raises INVALID if there is none, SESSION_EXPIRED if it has
        ended."""
        session = self._connections.session_on(caller.peer)
        if not session:
            raise TideError(Code.INVALID, "open or resume a session on this connection first")
        self._check_alive(session)
        return session

    def _check_alive(self, session: int) -> None:
        if not self._sessions.session_leases.is_alive(session):
            raise TideError(Code.SESSION_EXPIRED, f"session {session}")

    def _alive(self) -> Answer:
        lease_ms = self._sessions.session_leases.lease_ms
        return Answer(meta.Alive(lease_ms, self._state.totals.version))

    async def _open_session(self, request: meta.OpenSession, caller: Caller) -> Answer:
        access = self._authorization.limits(caller.peer)
        nonce = nonce_of(request.nonce, 0 if access is None else access.number)
        ends = not request.reclaims and self._state.totals.rules.silent_sessions
        entry = StartSession(
            nonce, request.host, request.pid, request.leases, request.retains_replies, ends
        )
        self._clients.opening(caller.peer)
        self._state.precheck(entry)
        opened = await self._driver.perform(entry)
        assert isinstance(opened, meta.SessionOpened)
        # While the entry was logged, a retry with the same nonce may have bound the session to a
        # newer connection.
        self._connections.check_not_superseded(opened.session, caller.peer)
        self._sessions.opened(opened.session)
        self._bind(caller.peer, opened.session, request)
        lease_ms = self._sessions.session_leases.lease_ms
        recovery = self._state.tables.recoveries.last
        history = 0 if recovery is None else recovery.term
        version = self._state.totals.version
        return Answer(meta.SessionOpened(opened.session, lease_ms, SESSION_SLOTS, history, version))

    def _bind(
        self, peer: Peer, session: int, request: meta.OpenSession | meta.ResumeSession
    ) -> None:
        """Bind the session to this connection."""
        record = self._state.session(session)
        if record is not None:
            machine = self._state.tables.sessions.machine(session)
            self._sessions.changers.identify(record, machine, request.mount)
            self._sessions.releases[session] = release_of(request.release)
        if not request.reclaims and record is not None:
            self._sessions.silence.exclude(session)
        elif self._sessions.session_leases.is_alive(session):
            self._sessions.silence.include(session)
        self._leader.feeds.connected(peer)
        if self._leader.participant.is_switching:
            peer.notify(referrals.VolumeSwitching())
        if self._connections.bind(session, peer):
            # The replies to changes in flight go to the old connection, so the session may never
            # learn of them, and must not cache what they change.
            self._mutations.moved(session)
            if record is not None and record.leases:
                self._recalls.begin(session)
            self._coherence.session_reclaimed()

    def _resume_session(self, request: meta.ResumeSession, caller: Caller) -> Answer:
        self._clients.check_not_evicted(caller.peer, request.session)
        self._check_alive(request.session)
        self._connections.check_not_superseded(request.session, caller.peer)
        earlier = self._resuming.pop(caller.peer, None)
        if earlier is not None and earlier.session == request.session:
            request = msgspec.structs.replace(
                request,
                open_inodes=earlier.open_inodes + request.open_inodes,
                reserved=earlier.reserved + request.reserved,
                claims=earlier.claims + request.claims,
            )
        # Nothing is restored before the last part. Once the session has resumed, the
        # leader could delete an open file that a later part names.
        if request.more:
            self._sessions.renew(request.session)
            self._resuming[caller.peer] = request
            return self._alive()
        reserved = request.reserved
        if self._authorization.limits(caller.peer) is not None:
            # A limited machine could name the chunks of others, so only known reservations are
            # accepted. The client writes the rest again.
            reserved = [chunk for chunk in reserved if chunk[2] in self._chunks.reservations]
        self._authorization.resuming(caller.peer, request)
        self._leader.resume(request.session, request.open_inodes, reserved)
        self._bind(caller.peer, request.session, request)
        # ``_bind`` has woken the requests that waited for this session. They must find its write
        # leases, so nothing may wait between the two.
        for inode in request.claims:
            if not self._sessions.leases.reclaim(request.session, inode):
                self._sessions.session_leases.revoke(request.session)
                raise TideError(
                    Code.SESSION_EXPIRED,
                    f"session {request.session} has not held its write lease on inode {inode}"
                    " continuously",
                )
        return self._alive()

    def _keep_alive(self, request: meta.KeepAlive, caller: Caller) -> Answer:
        self._check_alive(request.session)
        self._authorization.check_continues(caller.peer, request.session)
        self._sessions.renew(request.session)
        self._sessions.internal_errors[request.session] = request.internal_errors
        self._sessions.leased_opens.report(request.session, request.opened, request.closed)
        return self._alive()

    async def _close_session(self, request: meta.CloseSession, caller: Caller) -> Answer:
        await self._leader.writers.before_close(request.session)
        await self._driver.perform(EndSession(request.session, expired=False))
        return Answer(Done())

    # --- write leases ------------------------------------------------------------------------

    async def _acquire_write_lease(self, request: Claim, caller: Caller) -> Answer:
        session, inode = self._leasing_session(caller), request.inode
        # Raises if the inode does not exist, before anything is recalled.
        self._state.attributes(inode)
        check_change(self._state.tables, request, session)
        claimed = await self._coherence.grant_write_lease(
            session, inode, lambda: self._recalls.session_on(caller.peer) == session
        )
        limited = self._authorization.is_limited(caller.peer, inode, scoped=request.scoped)
        scope = scope_of(self._state.tables, inode) if request.scoped else None
        grant = claimed and self._recalls.generation
        has_appender = self._coherence.is_locked_by_others(session, inode, [LockKind.APPEND])
        shared_ms = self._sessions.changers.shared_ms(session, inode, self._leader.clock.now_ns())
        # Read after the wait, so that they include what the previous holder has written back.
        attributes = self._state.attributes(inode)
        return Answer(Claimed(attributes, grant, limited, scope, has_appender, shared_ms))

    def _acquire_free_write_leases(self, request: ClaimFree, caller: Caller) -> Answer:
        # The reply cannot say ``limited``, and a limited machine must not write back changes.
        is_limited = self._authorization.limits(caller.peer) is not None
        inodes, scoped = [] if is_limited else request.inodes[:LEASE_BATCH_MAX], request.scoped
        session, now_ns = self._leasing_session(caller), self._leader.clock.now_ns()
        claimed = self._coherence.grant_free_write_leases(session, inodes, scoped=scoped)
        scopes = [scope_of(self._state.tables, inode) for inode in claimed if scoped]
        shared_ms = self._sessions.changers.shared_ms
        shared = [
            (inode, left_ms) for inode in claimed if (left_ms := shared_ms(session, inode, now_ns))
        ]
        attributes = [self._state.attributes(inode) for inode in claimed]
        return Answer(Nodes(attributes, scopes=scopes, shared=shared))

    def _leasing_session(self, caller: Caller) -> int:
        session = self._session(caller)
        if self._recalls.session_on(caller.peer) != session:
            raise TideError(
                Code.INVALID, f"session {session} was opened without leases: it cannot acquire one"
            )
        return session

    # --- chunkservers ------------------------------------------------------------------------

    def _register(self, request: chunk_messages.Register, caller: Caller) -> Answer:
        remote, place = caller.peer.remote, request.place
        if remote.role != CHUNKSERVER or remote.server != place.server:
            raise TideError(
                Code.WRONG_ROLE,
                f"{remote.role} {remote.server:016x} cannot register {place.server:016x}",
            )
        later = self._chunks.register(caller.peer, request)
        leader = self._leader
        keys, floor = leader.capabilities.keys, self._state.write_floor
        heartbeat_ms, retired = leader.config.heartbeat, leader.capabilities.retired
        return Answer(
            chunk_messages.Registered(heartbeat_ms, leader.term, keys, floor, retired, later)
        )

    def _chunkserver(self, caller: Caller) -> int:
        """The chunkserver that is registered on this connection. Raises INVALID if there is
        none."""
        server = caller.peer.remote.server
        # A delayed report on an old connection must not alter what the server has reported since.
        if self._chunks.connections.get(server) is not caller.peer:
            raise TideError(Code.INVALID, "register on this connection first")
        return server

    def _report_chunks(self, request: chunk_messages.ReportChunks, caller: Caller) -> Answer:
        self._chunks.report(self._chunkserver(caller), request.chunks, last=request.last)
        return Answer(Done())

    def _heartbeat(self, request: chunk_messages.Heartbeat, caller: Caller) -> Answer:
        self._chunks.heartbeat(self._chunkserver(caller), request)
        return Answer(Done())

    def _report_bad(self, request: chunk_messages.ReportBad, caller: Caller) -> Answer:
        server, handle = self._chunkserver(caller), request.handle
        for offset in (request.offset, *request.others):
            log.warning("chunkserver %016x: bad block in chunk %016x at %d", server, handle, offset)
            self._incidents.note(Incident(self._leader.clock.now_ns(), handle, server, offset))
        self._chunks.report_bad(server, request)
        return Answer(Done())


async def _awaited(reply: Awaitable[Message | None]) -> Answer:
    return Answer(await reply or Done())


def _describes_trash(request: Request[Any], number: int, reply: Message) -> bool:
    """Whether the reply is about directory entries in the trash, which change without a recall. The
    attributes of a file in the trash are revalidated by each lookup."""
    if type(request) is meta.Lookup:
        return is_in_trash(number) or request.name in TRASH_NAMES
    if not is_in_trash(number):
        return False
    return type(reply) is meta.Listing or (
        type(reply) is meta.Node and reply.attributes.kind is Kind.DIRECTORY
    )
