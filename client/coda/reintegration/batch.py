"""Sends runs of logged changes in batches, each of which is one entry of the operation log.

A batch uses the protocol of the write-back log (`fs/messages/modlog.py`). It carries changes of
inodes that no other client has changed. All other changes, and refused ones, are sent singly
(`merge.py`).

1. One request fetches the attributes of all inodes on which the run is based.
2. Large files are uploaded concurrently to unnamed files. Small files are sent inline.
3. Write leases are acquired on all affected inodes (`write_leases.py`), and the inodes that will be
   removed or overwritten are compared again.
4. The journal durably records which changes are in the batch, and the batch is sent.
5. The journal records the outcome, in one commit.

After an interruption between steps 4 and 5, the outcome is queried. If the servers did not receive
the batch, its number is consumed so that it cannot arrive later. Each change is thus applied
exactly once.

The data of a file is in the same batch as later changes of its permissions, so the newest data is
never readable under older permissions.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, Protocol

from msgspec.structs import replace

from ....fs.attributes import Attributes, Kind, was_only_invalidated
from ....fs.codec import Buffer
from ....fs.errors import Code, TideError
from ....fs.limits import (
    INLINE_MAX_BYTES,
    KIB,
    MIB,
    REINTEGRATED_AT_ONCE_MAX,
    REINTEGRATED_BYTES_MAX,
)
from ....fs.messages.base import to_wire
from ....fs.messages.meta import (
    Change,
    Create,
    Link,
    MakeDirectory,
    MakeSymlink,
    Publish,
    RemoveDirectory,
    RemoveXattr,
    Rename,
    RenameFlags,
    SetAttributes,
    SetXattr,
    Unlink,
)
from ....fs.messages.modlog import CREATING_CHANGES, LOGGABLE_CHANGES, BatchedChange, Reintegrated
from ...file_io.file import File
from ...modlog.log import renumbered
from ...modlog.sender import BatchSender
from ...vfs.core import Core
from ...wholefile.container import Container, exactly
from ...wholefile.store import Containers
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.local import Local
from ..disconnected.logged import (
    directories_of,
    entry_freed_by,
    inodes_of,
    request_of,
)
from ..disconnected.records import Base, LoggedChange, Sending, SentGroup
from .attributes import at_version, may_still_write, with_base_data
from .group_outcome import note_applied
from .queries import MISSED, Queries, each
from .remote import UNREACHABLE
from .resuming import ResumingTransfers, Uploader
from .step_size import StepSize
from .write_leases import WriteLeases

log = logging.getLogger(__name__)

UPLOADS_AT_ONCE = 8
UPLOADED_MAX_BYTES = 16 * MIB
"""The limit for the data of large files in one batch."""
INLINE_FIRST_BYTES = 64 * KIB
INLINE_MS = 1_000
"""The time for which the inline data of one batch may occupy the link, delaying keep-alives."""

Settle = Callable[[Mapping[int, Base | None]], None]
"""Called with the inodes whose changes have all been applied."""


class Item(NamedTuple):
    """One change in a run. ``container``: the data that it publishes."""

    number: int
    change: LoggedChange
    request: Change[Any]
    container: Container | None = None


Unit = list[Item]
"""Changes that must be in the same batch."""


class Limits(Protocol):
    """Restricts the contents of an ordinary batch (`group_rules.py`)."""

    def is_ordinary(self, number: int, change: LoggedChange) -> bool:
        """Whether a change may be in a batch."""
        ...

    def directories(self, run: Sequence[Item]) -> set[int]:
        """Further directories whose attributes ``ordinary`` needs."""
        ...

    async def ordinary(self, units: list[Unit], now: Mapping[int, Attributes]) -> list[Unit]:
        """The units before the first that belongs to a group. ``now``: the remote attributes."""
        ...


class Batches:
    """Sends batches in one session."""

    def __init__(
        self,
        core: Core,
        write_leases: WriteLeases,
        containers: Containers,
        local: Local,
        numbers: InodeNumbers,
        settle: Settle,
        uploader: Uploader,
    ) -> None:
        """``core``: a client that talks directly to the servers."""
        self.limits: Limits | None = None
        self._sender = BatchSender(core.meta)
        self._write_leases = write_leases
        self._containers = containers
        self._local = local
        self._log = local.log
        self._tree = local.tree
        self._journal = local.journal
        self._numbers = numbers
        self._settle = settle
        self._transfers = ResumingTransfers(core, uploader)
        self._step_size = StepSize(
            core.clock, INLINE_FIRST_BYTES, REINTEGRATED_BYTES_MAX, INLINE_MS
        )
        self._contents: dict[int, tuple[int, bytes]] = {}
        """By change: the size of the version that the batch publishes, and its data if inline."""
        self._queries = Queries(core.meta)
        self._seen: dict[int, Attributes] = {}
        """The attributes of each inode when it was compared."""
        self._done = 0
        """How many changes have left the log."""
        self._send_singly: set[int] = set()
        """Changes that must be sent singly."""
        self._refused: set[int] = set()
        """Changes that were refused once."""

    async def send(self, is_due: Callable[[LoggedChange], bool]) -> int:
        """Send the first changes that are due. Return how many have left the log; 0: the first
        change must be sent singly, or is not due."""
        before = self._done
        if await self.recover():
            return self._done - before
        self._log.skip_superseded()
        units = self._next_units(is_due)
        self._log.freeze(item.number for unit in units for item in unit)
        staged: dict[int, File] = {}
        try:
            units = await self._readable(await self._unchanged(units))
            if self.limits is not None:
                units = await self.limits.ordinary(units, self._seen)
            run = [item for unit in units for item in unit]
            if run:
                await self._upload(run, staged)
                if self._send_singly.isdisjoint(item.number for item in run):
                    await self._send(run, staged)
        finally:
            if self._log.sending is None:
                self._log.sent()
            for file in staged.values():
                await self._transfers.drop(file)
        return self._done - before

    # --- forming a batch

    def _next_units(self, is_due: Callable[[LoggedChange], bool]) -> list[Unit]:
        units: list[Unit] = []
        taken: set[int] = set()
        size_bytes = uploaded_bytes = 0
        for number, change in self._log.all():
            if number in taken:
                continue
            unit = self._unit(number, change, taken) if is_due(change) else None
            if unit is None:
                break
            size_bytes += _inline_bytes(unit[0])
            container = unit[0].container
            if container is not None and _is_large(unit[0]):
                uploaded_bytes += container.data.bytes
            too_large = size_bytes > self._step_size.bytes or uploaded_bytes > UPLOADED_MAX_BYTES
            if units and (too_large or len(taken) + len(unit) > REINTEGRATED_AT_ONCE_MAX):
                break
            units.append(unit)
            taken.update(item.number for item in unit)
        return self._without_gap(units)

    def _without_gap(self, units: list[Unit]) -> list[Unit]:
        """The longest prefix that exposes no gap: neither a temporarily missing name, as when an
        editor replaces a file, nor a new file without its data."""
        missing: set[tuple[int, bytes] | int] = set()
        end = 0
        for at, unit in enumerate(units, 1):
            for item in unit:
                left, taken = _freed_and_used(item.request)
                if left and self._tree.find(*left):
                    missing.add(left)
                if self._log.stores(item.change.made):
                    missing.add(item.change.made)
                missing.discard(taken or 0)
                if isinstance(item.request, Publish):
                    missing.discard(item.request.inode)
            if not missing:
                end = at
        return units[: end or len(units)]

    def _unit(self, number: int, change: LoggedChange, taken: set[int]) -> Unit | None:
        """A change, with the later changes that must accompany it and are not yet ``taken``; None:
        the change must be sent singly."""
        request = request_of(change)
        # If the data of a new file is sent singly, so is its creation: the name then appears only
        # together with the data.
        is_single = not self._send_singly.isdisjoint(
            (number, *self._log.trails.of(change.made).stores)
        )
        if change.is_in_doubt or is_single or not isinstance(request, LOGGABLE_CHANGES):
            return None
        is_ordinary = self.limits is None or self.limits.is_ordinary(number, change)
        file = request.inode if isinstance(request, Publish) else change.made
        if not is_ordinary or self._log.is_renamed(request) or self._was_rewritten(file):
            return None
        if not isinstance(request, Publish):
            return [Item(number, change, request)]
        container = self._containers.newest(request.inode)
        if container is None or container.changed:
            return None
        unit = [Item(number, change, request, container)]
        for later in sorted(self._log.trails.of(request.inode).own):
            if later > number and later not in taken:
                following = self._log.change(later)
                other = request_of(following)
                if isinstance(other, SetXattr | RemoveXattr):
                    return None
                if isinstance(other, SetAttributes):
                    unit.append(Item(later, following, other))
        return unit

    def _was_rewritten(self, inode: int) -> bool:
        """Whether a large file was written again during its upload. Each of its changes represents
        the newest data, and only singly sent changes skip data that was already sent."""
        container = self._containers.newest(inode)
        if container is None or container.data.end <= INLINE_MAX_BYTES:
            return False
        base = self._log.base(inode)
        is_sent = base is not None and base.sent_version == container.version
        return is_sent or len(self._log.trails.of(inode).stores) > 1

    async def _unchanged(self, units: list[Unit]) -> list[Unit]:
        """The units before the first that conflicts with a remote change."""
        run = [item for unit in units for item in unit]
        made = {item.change.made for item in run} - {0}
        bases = {inode for item in run for inode in based_on(item)} - made
        if self.limits is not None:
            bases |= self.limits.directories(run)
        now = await self._queries.attributes(
            {self._numbers.to_remote(inode): inode for inode in bases}
        )
        self._seen = now
        for inode, attributes in now.items():
            base = self._log.base(inode)
            if base is not None and was_only_invalidated(base.attributes, attributes):
                self._log.rebase(replace(attributes, inode=inode))
        needed = needed_names(run)
        looked_up = [item for item in run if self._needs_lookup(item, made, now, needed)]
        lost = await self._lost_names(looked_up)
        lost |= last_names(
            run, {inode: one.links for inode, one in now.items()}, self._exists_locally
        )
        for at, unit in enumerate(units):
            if any(item.number in lost or not self._is_same(item, made, now) for item in unit):
                if not at:
                    self._send_singly.add(unit[0].number)
                return units[:at]
        return units

    async def _readable(self, units: list[Unit]) -> list[Unit]:
        """The units before the first whose data is damaged on the local disk."""
        for at, unit in enumerate(units):
            container = unit[0].container
            if container is None or container.verified:
                continue
            if not await self._containers.verify(container):
                self._send_singly.add(unit[0].number)
                return units[:at]
        return units

    def _is_same(self, item: Item, made: set[int], now: Mapping[int, Attributes]) -> bool:
        """Whether the inodes on which a change is based are unchanged on the servers."""
        for inode in based_on(item):
            if inode in made:
                continue
            base, remote = self._log.base(inode), now.get(inode)
            if base is None or remote is None or not remote.links:
                return False
            if not may_still_write(base.attributes, remote):
                return False
            if isinstance(item.request, SetAttributes):
                if remote.change != base.attributes.change:
                    return False
            elif remote.kind is Kind.FILE and remote.data_version != base.attributes.data_version:
                return False
        return True

    def _exists_locally(self, inode: int) -> bool:
        """Whether an inode is still linked locally after all changes."""
        known = self._tree.inode(inode)
        return known is not None and known.links > 0

    def _needs_lookup(
        self, item: Item, made: set[int], now: Mapping[int, Attributes], needed: set[int]
    ) -> bool:
        """Whether a replaced or ``needed`` name must be looked up, because another client has
        changed its directory, possibly unnoticed and before the local change."""
        is_replaced = isinstance(item.request, Rename) and item.change.displaced
        if not is_replaced and item.number not in needed:
            return False
        directory, _ = _name_used(item.request)
        if directory in made:
            return False
        base, remote = self._log.base(directory), now.get(directory)
        if base is None or remote is None:
            return True
        version = base.attributes.data_version
        return remote.data_version != version or not self._tree.was_listed(directory, version)

    async def _lost_names(self, run: Sequence[Item]) -> set[int]:
        """The changes whose destination name now refers to a different inode."""
        lost: set[int] = set()

        async def check(item: Item) -> None:
            directory, name = _name_used(item.request)
            found = await self._queries.lookup(self._numbers.to_remote(directory), name)
            if found != self._numbers.to_remote(item.change.displaced):
                lost.add(item.number)

        await each(check, run)
        return lost

    def _known_near(self, inode: int, made: set[int]) -> int:
        """An inode in the same volume that exists on the servers."""
        while inode in made or self._numbers.is_local_only(inode):
            inode, _ = self._tree.entry(inode) or (self._tree.top, b"")
        return inode

    # --- file data

    async def _upload(self, run: Sequence[Item], staged: dict[int, File]) -> None:
        """Upload each large file to an unnamed file, and read the small files. Applications may
        change the files meanwhile."""
        made = {item.change.made for item in run} - {0}
        self._contents.clear()

        async def upload(item: Item) -> None:
            container = item.container
            assert container is not None
            try:
                async with self._transfers.frozen(container) as view:
                    content = b""
                    if view.data.end > INLINE_MAX_BYTES:
                        beside = self._numbers.to_remote(self._known_near(container.inode, made))
                        staged[item.number], _ = await self._transfers.stage(
                            view, beside, sync=True
                        )
                    else:
                        content = bytes(await exactly(view, 0, view.data.end))
                    self._contents[item.number] = view.size, content
            except TideError as error:
                if error.code in UNREACHABLE:
                    raise
                self._send_singly.add(item.number)  # sending it singly reports the reason

        files = [item for item in run if item.container is not None]
        await each(upload, sorted(files, key=_is_large), UPLOADS_AT_ONCE)

    # --- the batch

    async def _send(self, run: Sequence[Item], staged: Mapping[int, File]) -> None:
        made = [item.change.made for item in run if item.change.made]
        numbers = dict(zip(made, await self._sender.reserve(len(made)), strict=True))
        changes, payload = await self._packed(run, staged, numbers)
        request = self._sender.request(changes)
        sending = Sending(
            request.log, request.batch, [item.number for item in run], list(numbers.items())
        )
        endangered = {self._numbers.to_remote(inode): inode for inode in _endangered_by(run)}
        touched = {self._numbers.to_remote(inode) for inode in _touched_by(run)}
        try:
            async with self._write_leases.on(touched):
                if not await self._is_as_seen(endangered):
                    return
                self._log.send(sending)
                await self._journal.sync()
                with self._step_size.step(sum(map(len, payload))):
                    reply = await self._write_leases.send(request, payload)
        except TideError as error:
            if self._log.sending is None or error.code is Code.LAYOUT_CHANGED:  # it was not sent
                self._log.sent()
                return
            log.debug("the outcome of a batch is not known: %s", error)
            if not await self.recover() and error.code is not Code.SESSION_EXPIRED:
                self._send_singly.update(sending.changes)  # sending them singly reports the reasons
        else:
            self._sender.answered(sending.log, sending.batch)
            await self._record_applied(sending, reply)

    async def send_group(
        self,
        changes: Mapping[int, LoggedChange],
        requests: Sequence[Change[Any]],
        effect: SentGroup,
    ) -> bool:
        """Send requests that have the ``effect`` of some changes. The caller holds write leases on
        all affected inodes. Return whether the servers applied them. LAYOUT_CHANGED: a write lease
        was lost."""
        await self._sender.reserve(0)
        time_ns = max(change.time_ns for change in changes.values())
        made = [BatchedChange(one.METHOD, list(to_wire(one)), time_ns) for one in requests]
        request = self._sender.request(made)
        sending = Sending(request.log, request.batch, list(changes), [], effect)
        self._log.send(sending)
        await self._journal.sync()
        try:
            reply = await self._write_leases.send(request)
        except TideError as error:
            if error.code is Code.LAYOUT_CHANGED:  # it was not sent
                self._log.sent()
                raise
            if not await self.recover():
                raise
            return True
        self._sender.answered(sending.log, sending.batch)
        await self._record_applied(sending, reply)
        return not reply.refused

    async def _is_as_seen(self, inodes: Mapping[int, int]) -> bool:
        """Whether inodes are unchanged since they were compared, which the servers do not fully
        check. ``inodes`` maps remote to local numbers."""
        now = await self._queries.attributes(inodes) if inodes else {}
        return all(
            inode in now and inode in self._seen and now[inode].change == self._seen[inode].change
            for inode in inodes.values()
        )

    async def _packed(
        self, run: Sequence[Item], staged: Mapping[int, File], numbers: Mapping[int, int]
    ) -> tuple[list[BatchedChange], list[Buffer]]:
        """The changes in wire form, with the data of small files."""

        def to_remote(inode: int) -> int:
            return numbers.get(inode) or self._numbers.to_remote(inode)

        changes: list[BatchedChange] = []
        payload: list[Buffer] = []
        touched: set[int] = set(numbers)
        for item in run:
            request, base, content = item.request, 0, b""
            if isinstance(request, Publish):
                request, content = await self._with_bytes(item, request, staged, numbers)
                payload.append(content)
            elif isinstance(request, SetAttributes) and request.inode not in touched:
                base = self._base_of(request.inode).change
            changes.append(
                to_send(item.change, request, to_remote, base=base, payload_bytes=len(content))
            )
            touched |= inodes_of(item.change, request)
        return changes, payload

    async def _with_bytes(
        self, item: Item, request: Publish, staged: Mapping[int, File], made: Mapping[int, int]
    ) -> tuple[Publish, bytes]:
        size, content = self._contents[item.number]
        base = 0 if request.inode in made else self._base_of(request.inode).data_version
        source = staged[item.number].inode if item.number in staged else 0
        return replace(request, source=source, size=size, base=base), content

    def _base_of(self, inode: int) -> Attributes:
        base = self._log.base(inode)
        assert base is not None, "see _is_same"
        return base.attributes

    # --- the outcome

    async def recover(self) -> bool:
        """Determine the outcome of a batch in doubt, if there is one. Return whether it was
        applied, fully or in part."""
        sending = self._log.sending
        if sending is None:
            return False
        try:
            reply = await self._sender.probe(sending.log, sending.batch)
        except TideError as error:
            if error.code is not Code.INVALID:
                raise
            return await self._found(sending)
        if reply is not None:
            await self._record_applied(sending, reply)
            return True
        self._log.sent()
        self._journal.commit()
        return False

    async def _found(self, sending: Sending) -> bool:
        """Recover a batch whose log the servers have forgotten. The inodes that it created prove
        that it was applied. Its other changes remain in doubt: see `in_doubt.py`."""
        local_numbers = {remote: inode for inode, remote in sending.made}
        found = await self._queries.attributes(local_numbers)
        settled: dict[int, Base | None] = {}
        for number in filter(None, sending.changes):
            change = self._log.change(number)
            if change.made in found:
                remote = found[change.made]
                self._numbers.add(change.made, remote.inode)
                self._log.rebase(replace(remote, inode=change.made))
                settled |= self._log.done(number, change)
                self._done += 1
            else:
                self._log.put(number, replace(change, is_in_doubt=True))
        self._finish(settled)
        return bool(found)

    async def _record_applied(self, sending: Sending, reply: Reintegrated) -> None:
        """Record all effects of an executed batch atomically."""
        if sending.group is not None:
            await self._group_applied(sending, sending.group, reply)
            return
        created = {remote: inode for inode, remote in sending.made}
        local_numbers = {
            inode: created.get(inode) or self._numbers.to_local(inode)
            for inode, *_ in reply.versions
        }
        now = await self._queries.attributes(local_numbers)
        refused = {one.at: one for one in reply.refused}
        sent = [(at, number) for at, number in enumerate(sending.changes) if number]
        for at, number in sent:
            change = self._log.change(number)
            if change.made and at not in refused:
                self._numbers.add(change.made, dict(sending.made)[change.made])
        done = [self._log.change(number) for at, number in sent if at not in refused]
        own, times_ns = own_versions(done), {change.time_ns for change in done}
        for remote, version, data_version in reply.versions:
            inode = local_numbers[remote]
            known = self._tree.inode(inode)
            attributes = now.get(inode) or (known and known.attributes())
            if attributes and self._log.touches(inode):
                attributes = at_version(attributes, version, data_version, times_ns)
                attributes = replace(attributes, inode=inode)
                self._log.rebase(self._without_remote_changes(attributes, own[inode]))
        settled: dict[int, Base | None] = {}
        for at, number in sent:
            if at not in refused:
                settled |= self._log.done(number, self._log.change(number))
                self._done += 1
                continue
            log.info("change %d is refused in a batch: %s", number, refused[at].detail)
            if refused[at].code not in MISSED or number in self._refused:
                self._send_singly.add(number)
            self._refused.add(number)
        for change in done:
            self._log.was_created(change.made)
        self._finish(settled)

    async def _group_applied(
        self, sending: Sending, effect: SentGroup, reply: Reintegrated
    ) -> None:
        """Record the outcome of a group. After a refusal its changes stay in the log, and the rules
        for single changes determine what remains to be done."""
        settled: dict[int, Base | None] = {}
        if reply.refused:
            log.info("a group of changes is refused: %s", reply.refused[0].detail)
        else:
            settled = await note_applied(
                self._local, self._numbers, self._queries, sending, effect, reply
            )
            self._done += len(sending.changes)
        self._finish(settled)

    def _without_remote_changes(self, now: Attributes, own: int) -> Attributes:
        """The attributes to record after a batch that added ``own`` data versions to an inode. If
        other clients have changed its data or entries too, the old version is retained, so that
        their changes are detected later."""
        base = self._log.base(now.inode)
        if base is None or now.data_version == base.attributes.data_version + own:
            return now
        if now.kind is Kind.DIRECTORY:
            self._tree.mark_incomplete(now.inode)
            # So that the next reply counts as newer.
            return replace(now, change=now.change - 1, data_version=base.attributes.data_version)
        return with_base_data(now, base.attributes)

    def _finish(self, settled: Mapping[int, Base | None]) -> None:
        self._log.sent()
        self._settle(settled)
        self._journal.commit()


def based_on(item: Item) -> set[int]:
    """The inodes that must be unchanged since the local change. For directories only the
    permissions matter."""
    request, change = item.request, item.change
    if isinstance(request, Publish | SetAttributes):
        return {request.inode}
    return ({change.target, change.displaced} | set(directories_of(request))) - {0}


def _name_used(request: Change[Any]) -> tuple[int, bytes]:
    """The directory entry that a change gives to its inode."""
    if isinstance(request, Rename):
        return request.new_parent, request.new_name
    return getattr(request, "parent", 0), getattr(request, "name", b"")


def needed_names(run: Sequence[Item]) -> set[int]:
    """The changes in a run that create a name on which later changes rely.

    A refused change does not stop the rest of the batch. If another client has taken the name, a
    later rename over it would replace that client's file, because the servers do not check the
    destination. And a file that is unlinked after a refused link would lose its only name.
    """
    givers: dict[tuple[int, bytes], int] = {}
    links: dict[int, list[int]] = {}
    needed: set[int] = set()
    for item in run:
        request, change = item.request, item.change
        if isinstance(request, Unlink):
            needed.update(links.get(change.target, ()))
        if isinstance(request, Rename) and change.displaced:
            needed.update(links.get(change.displaced, ()))
            giver = givers.get(_name_used(request))
            needed.update(() if giver is None else (giver,))
        if isinstance(request, Link):
            links.setdefault(request.inode, []).append(item.number)
        if isinstance(request, (*CREATING_CHANGES, Link, Rename)):
            givers[_name_used(request)] = item.number
    return needed


def last_names(
    run: Sequence[Item], links: Mapping[int, int], exists_locally: Callable[[int], bool]
) -> set[int]:
    """The changes in a run that would delete a remote file which still has another local name,
    because another client has removed that name. ``links``: the remote link counts."""
    left = dict(links)
    last: set[int] = set()
    for item in run:
        request, change = item.request, item.change
        if isinstance(request, Create | MakeSymlink):
            left[change.made] = 1
        elif isinstance(request, Link):
            left[request.inode] = left.get(request.inode, 0) + 1
        lost = change.target if isinstance(request, Unlink) else change.displaced
        if lost not in left or (isinstance(request, Rename) and _is_exchange(request)):
            continue
        left[lost] -= 1
        if left[lost] < 1 and exists_locally(lost):
            last.add(item.number)
    return last


def own_versions(changes: Iterable[LoggedChange]) -> Counter[int]:
    """The number of data versions that the changes add to each inode: one per write, and one per
    changed directory entry."""
    own: Counter[int] = Counter()
    for change in changes:
        request = request_of(change)
        if isinstance(request, Publish):
            own[request.inode] += 1
        elif isinstance(request, Rename):
            own.update((request.parent, request.new_parent))
        elif not isinstance(request, SetAttributes):
            own.update(directories_of(request))
    return own


def _is_exchange(request: Rename) -> bool:
    return bool(request.flags & RenameFlags.EXCHANGE)


def _freed_and_used(
    request: Change[Any],
) -> tuple[tuple[int, bytes] | None, tuple[int, bytes] | None]:
    """The name that a change frees, and the one that it uses."""
    freed = entry_freed_by(request)
    match request:
        case Rename() if freed:
            return freed, (request.new_parent, request.new_name)
        case Create() | MakeDirectory() | MakeSymlink() | Link():
            return None, (request.parent, request.name)
    return freed, None


def _touched_by(run: Sequence[Item]) -> set[int]:
    """The existing inodes that a run changes."""
    made = {item.change.made for item in run}
    return {one for item in run for one in inodes_of(item.change, item.request)} - made


def _endangered_by(run: Sequence[Item]) -> set[int]:
    """The existing inodes for which a concurrent remote change would lose data: those that the run
    unlinks or overwrites, and the directories of needed names."""
    made = {item.change.made for item in run}
    lost = {item.change.target for item in run if isinstance(item.request, Unlink)}
    written = {item.request.inode for item in run if isinstance(item.request, Publish)}
    needed = needed_names(run)
    directories = {_name_used(item.request)[0] for item in run if item.number in needed}
    return (lost | written | directories | {item.change.displaced for item in run}) - made - {0}


def _is_large(item: Item) -> bool:
    return item.container is not None and item.container.data.end > INLINE_MAX_BYTES


def _inline_bytes(item: Item) -> int:
    if item.container is None or _is_large(item):
        return 0
    return item.container.data.end


def to_send(
    change: LoggedChange,
    request: Change[Any],
    to_remote: Callable[[int], int],
    *,
    base: int = 0,
    payload_bytes: int = 0,
) -> BatchedChange:
    """Convert a change for a batch. ``to_remote`` returns the current or future remote number of an
    inode."""
    request = renumbered(request, to_remote)
    inode = 0
    if isinstance(request, CREATING_CHANGES):
        inode = to_remote(change.made)
    elif isinstance(request, Unlink | RemoveDirectory | Rename):
        inode = to_remote(change.target)
    if isinstance(request, Create):
        request = replace(request, open=False, exclusive=True)
    elif isinstance(request, Rename) and not change.displaced:
        request = replace(request, flags=request.flags | RenameFlags.NOREPLACE)
    fields = list(to_wire(request))
    return BatchedChange(request.METHOD, fields, change.time_ns, payload_bytes, inode, base)
