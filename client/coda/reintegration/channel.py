"""Applies plans on the servers, each exactly once.

A cache has one log on the servers, which remembers the reply to its last batch
(`fs/messages/modlog.py`). The number and the effects of a batch are on stable storage before it is
sent. After any interruption, a probe either returns the reply or consumes the number.

``Ledger`` records in the journal what the servers have applied, in one commit. When an inode has no
further changes in the log, the mount adopts its base as the remote version, and caches its data
under that version.
"""

from collections import Counter
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any

import msgspec
import trio
from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind
from ....fs.codec import pack, unpack
from ....fs.errors import Code, TideError
from ....fs.limits import REINTEGRATED_AT_ONCE_MAX
from ....fs.messages.base import to_wire
from ....fs.messages.meta import (
    Change,
    Publish,
)
from ....fs.messages.modlog import (
    BatchedChange,
    Reintegrated,
)
from ...cache_format import LOCAL_VERSIONS
from ...modlog.sender import BatchSender
from ...wholefile import durability
from ...wholefile.container import copy_into
from ...wholefile.container_files import is_local_only
from ...wholefile.store import Containers
from ..disconnected.conflicts import Conflict, RemoteEntry
from ..disconnected.conflicts import Kind as ConflictKind
from ..disconnected.local import Local
from ..disconnected.servers import DisconnectableServers
from ..planner.plan import Plan
from ..planner.working_copy import Effects, Listed, Step
from ..resolution.digests import with_versions
from ..tree.records import (
    FIRST_LOCAL_INODE,
    Base,
    EntryKey,
    Sending,
    entries_of,
    inodes_of,
    request_of,
)
from .queries import Queries
from .upload import Prepared, RefusedError

_CONTENTS = ("data_version", "size", "stored_bytes", "mtime_ns")
_PERMISSIONS = ("mode", "uid", "gid", "has_xattrs")


class Ledger:
    """``forget`` invalidates the mount's cache of inodes."""

    def __init__(
        self,
        queries: Queries,
        local: Local,
        servers: DisconnectableServers,
        containers: Containers,
        forget: Callable[[list[int]], None],
    ) -> None:
        self.done = 0
        """How many changes have left the log."""
        self._bases = local.parts.bases
        self._entries = local.parts.entries
        self._merger = local.parts.merger
        self._send_progress = local.parts.send_progress
        self._queries = queries
        self._log = local.log
        self._tree = local.tree
        self._journal = local.journal
        self._conflicts = local.conflicts
        self._numbers = servers.numbers
        self._mount_session = servers.mount_session
        self._arrivals = servers.arrivals
        self._containers = containers
        self._forget = forget

    async def record(self, effects: Sequence[Effects], reply: Reintegrated) -> None:
        """Record the effects of an applied transaction."""
        numbers = dict(pair for effect in effects for pair in effect.numbers)
        bases = {pair[0].attributes.inode: pair for effect in effects for pair in effect.bases}
        remote = {inode: numbers.get(inode, self._numbers.to_remote(inode)) for inode in bases}
        alive = [
            number
            for inode, number in remote.items()
            if number and bases[inode][0].attributes.links
        ]
        found = await self._queries.attributes({number: number for number in alive})
        conflicts = [
            [await self._completed(listed) for listed in effect.conflicts] for effect in effects
        ]
        # Nothing waits from here on.
        self.renumber(numbers)
        for effect, listed in zip(effects, conflicts, strict=True):
            self._note(effect, listed)
            for conflict in listed:
                if conflict.kind == ConflictKind.REFUSED:
                    self._arrivals.refused(effect.changes, conflict.detail)
        changes = {inode: change for inode, change, _ in reply.versions}
        settled: dict[int, Base | None] = {}
        for inode, (base, is_same) in bases.items():
            now = found.get(remote[inode])
            # ``now`` is read after the transaction, so it can have a change that no plan has seen.
            planned = changes.get(remote[inode], base.attributes.change)
            is_exact = is_same and now is not None and now.change == planned
            settled |= self._rebase(
                replace(base, attributes=_as_based(base.attributes, now, is_exact=is_exact)), now
            )
        for number in (number for effect in effects for number in effect.changes):
            settled |= self._log.done(number, self._log.change(number))
            self.done += 1
        self._send_progress.sent()
        for effect in effects:
            settled |= self._rename_set(effect.forked, settled)
        self.settle(settled, copied=numbers)

    async def _completed(self, listed: Listed) -> Conflict:
        conflict = await with_versions(self._queries.meta, listed.conflict)
        ancestor = listed.ancestor
        if ancestor is not None and ancestor.kind is Kind.FILE:
            conflict = replace(
                conflict, base=await durability.ancestor(self._containers, ancestor.inode, ancestor)
            )
        if listed.retained:
            self._send_progress.note_channel(refused_until=self._log.end)
            # After a kill, the restart has listed the data. A redo would write an empty file.
            ours = await self._quarantine(listed.retained)
            conflict = replace(conflict, ours=ours, redo=conflict.redo if ours else None)
        return conflict

    async def _quarantine(self, inode: int) -> str:
        """Move the data of a file out of the cache, and return its path in the cache directory."""
        container = original = self._containers.newest(inode)
        if container is None or original is None:
            return ""
        try:
            if original.openings:  # open handles continue to use it
                container = self._containers.make(inode, 0)
                async with original.write_lock:
                    await copy_into(original, container)
                if not original.changed:
                    self._containers.settle(original, 0, None)
            await container.sync()
        except TideError:
            if container is not original:
                self._containers.space.drop(container)
            if original.file.damage:
                return ""  # it is reported on its own (`client/wholefile/damage.py`)
            raise
        return self._containers.quarantine.add(container)

    def renumber(self, new: Mapping[int, int]) -> None:
        """Let local inodes stand for other remote ones; 0: for none."""
        numbers = self._numbers
        former = [numbers.to_remote(inode) for inode in new if not numbers.is_local_only(inode)]
        for inode, remote in sorted(new.items(), key=lambda pair: pair[1]):
            numbers.add(inode, remote or self._log.next_inode())  # a number that no server has
        for inode in filter(self._tree.late.__contains__, new):
            for directory, _ in self._tree.names_of(inode):  # a learned name is of the former one
                self._entries.mark_incomplete(directory)
        for remote in former:
            if numbers.to_remote(numbers.to_local(remote)) != remote:
                numbers.add(self._log.next_inode(), remote)  # two files need two local numbers

    def _note(self, effects: Effects, conflicts: list[Conflict]) -> None:
        for name in effects.names:
            self._log.renamed(*name)
        for moved in effects.moved_copies:
            self._conflicts.moved(*moved)
        for conflict in conflicts:  # the log can have grown since the plan
            self._conflicts.add(replace(conflict, until=self._log.end))
        for directory in effects.diverged:
            self._entries.mark_incomplete(directory)
        for refused in effects.refused_entries:
            self._entries.set_former_entry(*refused)

    def _rebase(self, base: Base, now: Attributes | None) -> dict[int, Base | None]:
        """Store a base, or return it if the log has no change of its inode."""
        attributes = base.attributes
        entry = (base.parent, base.name)
        if now is not None:
            at = RemoteEntry(self._numbers.to_remote(base.parent), self._log.remote_name(*entry))
            if at.name != base.name:
                self._conflicts.replaced(at, replace(attributes, inode=now.inode))
            if now.kind is Kind.DIRECTORY and now.data_version != attributes.data_version:
                self._entries.mark_incomplete(attributes.inode)
        if not self._log.touches(attributes.inode):
            return {attributes.inode: base}
        self._bases.rebase(attributes, entry, base.xattrs)
        return {}

    def _rename_set(
        self, entries: list[EntryKey], settled: Mapping[int, Base | None]
    ) -> dict[int, Base | None]:
        """Give a forked set its conflict name locally too, so that a program which has the set open
        notices that before it creates the next journal."""
        log = self._log
        if not entries or any(map(log.changes_at, entries)):
            return {}
        directory = entries[0][0]
        before = Base(self._tree.require(directory).attributes())
        for entry in entries:
            self._entries.set_own_name(
                directory, log.remote_name(*entry), self._tree.find(*entry) or 0
            )
            if log.remote_name(*entry) != entry[1]:
                self._entries.set_own_name(*entry, 0)
                log.renamed(*entry, entry[1])
        self._mount_session.corrected([directory])
        return {} if directory in settled or log.touches(directory) else {directory: before}

    def settle(self, inodes: Mapping[int, Base | None], copied: Container[int] = ()) -> None:
        """Adopt the bases of inodes that have no further changes in the log, and commit.
        ``copied``: those with a new remote inode, whose versions are counted afresh."""
        for inode, base in inodes.items():
            known = self._tree.inode(inode)
            remote = self._numbers.to_remote(inode)
            if base is None or known is None or remote >= FIRST_LOCAL_INODE:
                continue
            attributes = replace(base.attributes, inode=inode)
            if attributes.links and not known.links:  # a lookup finds it again if it was kept
                attributes = replace(attributes, links=0, change=attributes.change - 1)
            elif inode in copied and 0 < attributes.links < len(self._tree.names_of(inode)):
                # A conflict copy has one name, but the tree shows the others until it lists them
                # again. The removal of that one name must not count as the last.
                attributes = replace(attributes, links=known.links, change=attributes.change - 1)
            self._merger.adopt(attributes)
            self._conflicts.sent(replace(attributes, inode=remote))
            container = self._containers.newest(inode)
            if container is not None and container.changed:
                self._containers.rebase(container, attributes.data_version, attributes.size)
            elif container is not None:
                # A version that was fetched after the base was recorded keeps its own number.
                is_newer = attributes.data_version < container.version < LOCAL_VERSIONS
                is_newer &= inode not in copied
                is_current = container.version == known.data_version and not is_newer
                if is_current and (known.links or not is_local_only(container)):
                    self._containers.settle(container, attributes.data_version, container.checksum)
                elif is_local_only(container):  # its data was never sent
                    self._containers.settle(container, 0, None)
                self._containers.review(container)
        self._forget(list(inodes))
        self._journal.commit()

    async def record_batch(self, sending: Sending, reply: Reintegrated | None) -> None:
        """Record a batch without effects of its own: one of the write-back log, or of an earlier
        release. Its refused changes stay in the log."""
        if reply is None or (sending.group is not None and reply.refused):
            self._send_progress.sent()
            return
        refused = {refusal.at for refusal in reply.refused}
        done = {
            number: self._log.change(number)
            for at, number in enumerate(sending.changes)
            if number and at not in refused
        }
        made = {change.made for change in done.values()}
        numbers = {inode: remote for inode, remote in sending.made if inode in made}
        numbers |= {
            inode: remote for inode, remote, *_ in (sending.group.files if sending.group else ())
        }
        versions = {remote: version for remote, _, version in reply.versions}
        requests = [request_of(change) for change in done.values()]
        written = {request.inode: request for request in requests if isinstance(request, Publish)}
        own = Counter(directory for request in requests for directory, _ in entries_of(request))
        effects = Effects(list(done), list(numbers.items()))
        for inode in sorted(
            {
                inode
                for pair in zip(done.values(), requests, strict=True)
                for inode in inodes_of(*pair)
            }
        ):
            known = self._tree.require(inode).attributes()
            base = self._bases.of(inode) or Base(
                replace(known, size=0), *self._tree.entry(inode) or ()
            )
            before = replace(base.attributes, links=max(1, known.links))
            version = versions.get(numbers.get(inode) or self._numbers.to_remote(inode))
            if version and (
                inode in numbers or inode in written or version == before.data_version + own[inode]
            ):
                before = replace(before, data_version=version, size=written.get(inode, before).size)
            effects.bases.append((replace(base, attributes=before), True))
        await self.record([effects], reply)


def _as_based(base: Attributes, now: Attributes | None, *, is_exact: bool) -> Attributes:
    """The remote attributes, without the changes of other clients that are not merged yet.
    ``is_exact``: there are none of the permissions."""
    if now is None:
        return base
    fields: list[str] = []
    if now.data_version != base.data_version:
        fields += _CONTENTS
    if not is_exact:
        fields += _PERMISSIONS
    if now.kind is Kind.FILE and now.links > base.links:
        fields.append("links")
    if not fields:
        return replace(now, inode=base.inode)
    # The servers never had this state, so their next reply must count as a real change.
    hidden = {field: getattr(base, field) for field in fields}
    return replace(
        now,
        inode=base.inode,
        change=now.change - 1,
        ctime_ns=now.ctime_ns if now.content_version else now.ctime_ns - 1,
        **hidden,
    )


class Channel:
    """The transactions of one session."""

    def __init__(self, queries: Queries, local: Local, ledger: Ledger, listing: trio.Lock) -> None:
        """``listing``: see ``Revalidation.listing``."""
        self._send_progress = local.parts.send_progress
        self._listing = listing
        self._meta = queries.meta
        self._log = local.log
        self._journal = local.journal
        self._ledger = ledger
        self._batches = BatchSender(queries.meta)

    async def first_inode(self) -> int:
        """The first of enough unused inode numbers for one plan. No batch may be in doubt."""
        if self._batches.inodes_left <= REINTEGRATED_AT_ONCE_MAX:
            await self._journal.sync()  # the servers forget the last reply
            self._batches.log = self._send_progress.channel.log
            await self._batches.begin(is_durable=True)
            self._send_progress.note_channel(log=self._batches.log)
        return self._batches.next_inode

    async def recover(self) -> None:
        """Determine and record the outcome of a batch in doubt, if there is one."""
        if (sending := self._send_progress.sending) is not None:
            reply = await self._probe(sending.log, sending.batch, sending.changes)
            await self._ledger.record_batch(sending, reply)
        record = self._send_progress.channel
        # Release 0.3, which ignores the record, may have sent the changes meanwhile.
        if record.effects and all(map(self._log.has, record.changes)):
            reply = await self._probe(record.log, record.batch, record.changes)
            if reply is not None and not reply.refused:
                await self._ledger.record(
                    msgspec.convert(unpack(record.effects), list[Effects]), reply
                )
        self._send_progress.sent()

    async def _probe(self, log: int, batch: int, changes: Sequence[int]) -> Reintegrated | None:
        try:
            return await self._batches.probe(log, batch)
        except TideError as error:
            if error.code is not Code.INVALID:
                raise
        # The servers have forgotten the log. Any other change is skipped if it is in effect.
        self._batches.abandon()
        for number in filter(None, changes):
            self._log.put(number, replace(self._log.change(number), is_append=False))
        return None

    async def send(self, plan: Plan, prepared: Prepared) -> None:
        """Apply and record a plan, or raise RefusedError. After any other error, ``recover``."""
        self._batches.take_inodes(len(plan.progress.created))
        effects = [outcome.effects for outcome in plan.outcomes]
        async with self._listing:
            await self._ledger.record(effects, await self._send(plan, effects, prepared))

    async def _send(self, plan: Plan, effects: list[Effects], prepared: Prepared) -> Reintegrated:
        steps = plan.steps
        if not steps:
            return Reintegrated([], [])
        complete = [_complete(step, prepared) for step in steps]
        changes = [
            BatchedChange(
                request.METHOD,
                list(to_wire(request)),
                step.time_ns,
                len(data),
                step.inode,
                ancestors=step.ancestors,
            )
            for step, (request, data) in zip(steps, complete, strict=True)
        ]
        request = replace(
            self._batches.request(changes),
            guards=plan.guards,
            needs_leases=bool(plan.watched),
            declines_leases=True,  # the mount's own session would recall each of them
        )
        done = [number for effect in effects for number in effect.changes]
        self._send_progress.note_channel(batch=request.batch, changes=done, effects=pack(effects))
        await self._journal.sync()
        reply = await self._meta.call(request, [data for _, data in complete if data])
        self._batches.answered(request.log, request.batch)
        if reply.refused:
            self._send_progress.sent()
            at, code, detail = msgspec.structs.astuple(reply.refused[0])
            raise RefusedError(steps[at] if at < len(steps) else None, Code(code), detail)
        return reply


def _complete(step: Step, prepared: Prepared) -> tuple[Change[Any], bytes]:
    return (
        prepared[step.request.inode] if isinstance(step.request, Publish) else (step.request, b"")
    )
