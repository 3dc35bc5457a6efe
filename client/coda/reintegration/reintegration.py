"""Sends the offline log when the servers are reachable again.

Changes leave the front of the log once the servers have applied them: in batches where there are no
remote changes (`batch.py`), otherwise singly (`merge.py`). So an interruption at any point is
harmless. When an inode has no further changes in the log, the mount adopts its remote version, and
caches its data under that version.

On a weak connection, changes are sent only after they have aged. Most files are soon changed again
or deleted, so less has to be sent.

Reintegration uses a separate client with its own session (``OpenReintegrationSession``). The mount
continues to work from its cache meanwhile.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any

import trio
from msgspec.structs import replace

from ....fs.attributes import Kind
from ....fs.errors import Code, TideError, first_error
from ....fs.limits import WRITE_BACK_MS
from ....fs.messages.meta import (
    Change,
    CloseSession,
    Create,
    Publish,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
)
from ...feed.closes import CloseReports
from ...vfs.core import Core
from ...vfs.metadata import Metadata
from ...wholefile.store import Containers
from ..disconnected.connectivity import AGEING_MS, NS_PER_MS, State
from ..disconnected.local import Local
from ..disconnected.logged import inodes_of, request_of
from ..disconnected.records import Base, LoggedChange
from ..disconnected.servers import DisconnectableServers
from ..resolution.digests import complete_records
from .attributes import with_base_data
from .batch import Batches
from .git_refs import GitReferences
from .group_rules import GroupRules
from .group_sender import GroupSender
from .in_doubt import settle
from .merge import Merger
from .open_files import OpenFileReview
from .plan import Planned, Planner
from .queries import Queries
from .resuming import Uploader
from .upload import Uploads
from .withdrawals import Withdrawals
from .write_leases import WriteLeases

log = logging.getLogger(__name__)

OpenReintegrationSession = Callable[[], AbstractAsyncContextManager[Core]]
"""Opens a client that talks directly to the servers."""

PLAN_TIMEOUT_MS = 10_000


class Reintegration:
    """Reintegrates the offline log of one mount."""

    def __init__(
        self,
        local: Local,
        servers: DisconnectableServers,
        containers: Containers,
        metadata: Metadata,
        host: str,
        open_session: OpenReintegrationSession,
    ) -> None:
        """``metadata``: the mount's cache, which is invalidated when versions change."""
        self._local = local
        self._servers = servers
        self._containers = containers
        self._metadata = metadata
        self._host = host
        self._open_session = open_session
        self._uploader = Uploader(local, servers, containers)
        self._sent = 0
        self._has_warned = False
        self.is_suspended = False
        """Whether sending stops after the current change, for a takeover."""
        servers.sync_with_log = containers.sync_with_log
        self._review = OpenFileReview(local, servers, containers)
        servers.must_review = lambda: bool(self._review.pending())
        self.closes: CloseReports | None = None
        self._reported_for: set[int] = set()
        self.failure = ""
        """Why the last attempt to send has failed; empty once a change has left the log."""

    @property
    def progress(self) -> tuple[int, int]:
        """The numbers of changes that were sent in this pass, and that remain."""
        return self._sent, len(self._local.log)

    async def plan(self, after: int, count: int) -> list[Planned]:
        """Predict the outcome of ``count`` changes, skipping the first ``after``. DISCONNECTED if
        no server is reachable to check for conflicts."""
        with trio.move_on_after(PLAN_TIMEOUT_MS / 1000):
            async with self._open_session() as core:
                planner = Planner(self._local, self._servers.numbers, Queries(core.meta))
                return await planner.plan(self._local.log.behind(after, count))
        raise TideError(Code.DISCONNECTED, "a plan needs the servers, to check for conflicts")

    async def run(self) -> None:
        """Send changes whenever possible, forever."""
        while True:
            self._warn()
            if not self._local.log:
                self._servers.connectivity.is_flushing, self.failure = False, ""
            if not self._may_send():
                if self._servers.state is State.CONNECTED:
                    with suppress(TideError):  # it is retried
                        await self._uploader.partial.discard_obsolete(self._servers)
                with trio.move_on_after(WRITE_BACK_MS / 1000):
                    await self._servers.changed.wait()
                continue
            try:
                await self._servers.settled()  # changes in doubt come first
                async with self._open_session() as core:
                    write_leases = WriteLeases(core.meta)
                    await self._end_earlier(core, write_leases)
                    while self._may_send():
                        await self._send_all(core, write_leases)
                        if self._servers.state is State.REINTEGRATING:
                            await self._servers.agree_on_locks()
                        self._servers.decide()
                self._local.log.set_sender(0)
            except Exception as error:  # even a bug must not end the mount
                self._report_failure(first_error(error))
                await trio.sleep(WRITE_BACK_MS / 1000)
                self._servers.decide()

    async def _end_earlier(self, core: Core, write_leases: WriteLeases) -> None:
        """Close the session of a process that died while sending, because the servers could still
        apply its last request if that waits for other clients. Recover its batch first: the outcome
        can be queried only while the session exists."""
        earlier = self._local.log.sender
        if earlier not in (0, core.meta.session, self._servers.remote_session):
            await self._batches(core, write_leases).recover()
            await core.meta.call(CloseSession(earlier))
        await self._record_sender(core.meta.session)

    def _batches(self, core: Core, write_leases: WriteLeases) -> Batches:
        numbers = self._servers.numbers
        return Batches(
            core, write_leases, self._containers, self._local, numbers, self._settle, self._uploader
        )

    async def _record_sender(self, session: int) -> None:
        """Durably record the session before anything is sent in it."""
        if session != self._local.log.sender:
            self._local.log.set_sender(session)
            await self._local.journal.sync()

    def _report_failure(self, error: BaseException) -> None:
        """Report why changes could not be sent. They stay in the log."""
        text, count = "%d changes cannot be sent yet: %s", len(self._local.log)
        self.failure = str(error) if isinstance(error, TideError) else f"internal error: {error!r}"
        if isinstance(error, TideError):
            log.warning(text, count, error)
        else:
            log.error(text, count, "this is a bug in TideFS", exc_info=error)

    def _warn(self) -> None:
        """Warn once when the log is nearly full."""
        warning = self._local.log.fill.warning
        if warning and not self._has_warned:
            log.warning("%s", warning)
        self._has_warned = bool(warning)

    def _may_send(self) -> bool:
        """Whether the first change can be sent now."""
        state = self._servers.state
        if self.is_suspended or state not in (State.REINTEGRATING, State.WEAK):
            return False
        first = next(self._local.log.all(), None)
        return state is State.REINTEGRATING if first is None else self._is_due(first[1])

    def _is_due(self, change: LoggedChange) -> bool:
        """Whether a change is old enough to send. It also is if the clock was set back."""
        if self._servers.state is not State.WEAK or self._servers.connectivity.is_flushing:
            return True
        age_ns = self._servers.clock.wall_ns() - (change.since_ns or change.time_ns)
        return not 0 <= age_ns < AGEING_MS * NS_PER_MS

    async def _send_all(self, core: Core, write_leases: WriteLeases) -> None:
        """Send all changes that are due."""
        local, numbers = self._local, self._servers.numbers
        batches = self._batches(core, write_leases)
        uploads = Uploads(core, self._containers, local.log, self._uploader)
        merger = Merger(
            core.meta, write_leases, uploads, local, numbers, self._host, self._metadata.forget
        )
        queries, namespace, containers = Queries(core.meta), merger.namespace, self._containers
        sender = GroupSender(
            core, write_leases, batches, namespace, containers, local, numbers, self._uploader
        )
        withdrawals = Withdrawals(
            local, self._servers, containers, uploads, namespace, self._settle
        )
        git = GitReferences(core, self._servers, containers, local, namespace, sender, self._settle)
        rules = GroupRules(local, numbers, queries, namespace, sender, withdrawals, git)
        batches.limits = rules
        self._sent = 0
        self._report_closes()
        log.info("%d changes are sent", len(local.log))
        while self._may_send():
            await self._record_sender(core.meta.session)
            await self._uploader.partial.discard_obsolete(core.meta)
            self._settle(await settle(core.meta, local, numbers))
            local.journal.commit()
            if not local.log:
                await self._review.run(queries, sender, rules)
                if not local.log:
                    break
            waiting = len(local.log)
            sent = await batches.send(self._is_due)
            self._sent += sent
            if sent or not local.log:
                self.failure = ""
                continue
            if await rules.send_first():
                self._sent += max(0, waiting - len(local.log))
            else:
                await self._send_first(core, merger)
            self.failure = ""
        await complete_records(core.meta, local, numbers)
        # The servers forget the outcome of a batch with the session that has sent it.
        await local.journal.sync()
        if self._containers.ancestors is not None:
            self._containers.ancestors.tidy(local.conflicts.bases())

    def _report_closes(self) -> None:
        """Have the logged files reported to change feeds once they are sent, including those that
        were closed in an earlier mount, or before this mount knew of a feed."""
        if self.closes is None or self.closes.volumes == self._reported_for:
            return
        self._reported_for = set(self.closes.volumes)
        logged = ((change, request_of(change)) for _, change in self._local.log.all())
        created = [
            change.made
            for change, request in logged
            if isinstance(request, Create) and request.kind is Kind.FILE
        ]
        self.closes.all_closed([*created, *self._local.log.stored()])

    async def _send_first(self, core: Core, merger: Merger) -> None:
        """Send one change by the conflict rules."""
        changes = self._local.log
        number, change = next(changes.all())
        changes.freeze([number])
        request = request_of(change)
        try:
            if isinstance(request, Publish):
                await self._restrict_mode(core, request.inode, number)
            is_done = await merger.apply(change)
        finally:
            changes.sent()
        # Its data may be merged with remote data long before all its changes are sent.
        self._metadata.forget(list(inodes_of(change, request)))
        settled = changes.done(number, change)
        if isinstance(request, Publish) and not is_done:
            settled |= self._spare_replaced(request.inode)
        self._settle(settled)
        self._local.journal.commit()
        self._sent += 1

    def _spare_replaced(self, inode: int) -> dict[int, Base | None]:
        """Prevent a file whose data was refused from replacing other files."""
        changes = self._local.log
        settled: dict[int, Base | None] = {}
        for at in sorted(changes.trails.of(inode).own):
            change = changes.change(at)
            request = request_of(change)
            is_rename = isinstance(request, Rename) and not request.flags & RenameFlags.EXCHANGE
            if change.displaced and is_rename:
                settled |= changes.spare(at)
        return settled

    async def _restrict_mode(self, core: Core, inode: int, number: int) -> None:
        """Restrict a file's mode before its newest data is sent, if its newest permissions come
        later in the log. Until then, only access that both the old and new permissions grant is
        allowed."""
        changes, known = self._local.log, self._local.tree.inode(inode)
        own = [request_of(changes.change(at)) for at in changes.trails.of(inode).own if at > number]
        modes = [one for one in own if isinstance(one, SetAttributes) and one.mode is not None]
        others = [one for one in own if _may_grant_access(one)]
        if known is None or not (modes or others):
            return
        remote = self._servers.numbers.to_remote(inode)
        base = changes.base(inode)
        now = (await Queries(core.meta).attributes({remote: inode})).get(inode)
        if base is None or now is None or now.data_version != base.attributes.data_version:
            return  # the local version will be a separate file
        mode = 0 if others else now.mode & known.mode
        if mode == now.mode:
            return
        if others:  # the mode is set again after all other permission changes
            changes.add(SetAttributes(inode, mode=known.mode), self._servers.clock.wall_ns())
        # If the reply is lost, this must not be mistaken for a remote change.
        changes.rebase(replace(base.attributes, mode=mode))
        await self._local.journal.sync()
        hidden = (await core.meta.call(SetAttributes(remote, mode=mode))).attributes
        changes.rebase(replace(with_base_data(hidden, base.attributes), inode=inode))

    def _settle(self, inodes: Mapping[int, Base | None]) -> None:
        """Adopt the remote versions of inodes whose changes have all been applied."""
        known = {inode: base.attributes for inode, base in inodes.items() if base is not None}
        for inode, attributes in known.items():
            self._local.tree.adopt(replace(attributes, inode=inode))
            self._local.conflicts.sent(
                replace(attributes, inode=self._servers.numbers.to_remote(inode))
            )
            container = self._containers.newest(inode)
            if container is not None and not container.changed:
                version = container.version and attributes.data_version  # 0: refused data
                self._containers.settle(container, version, container.checksum if version else None)
                self._containers.review(container)
            elif container is not None:
                self._containers.rebase(container, attributes)
        self._metadata.forget(list(inodes))


def _may_grant_access(request: Change[Any]) -> bool:
    """Whether a request may grant access by other means than the mode."""
    if isinstance(request, SetAttributes):
        return request.uid is not None or request.gid is not None
    return isinstance(request, SetXattr | RemoveXattr)
