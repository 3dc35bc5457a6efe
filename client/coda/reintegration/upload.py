"""Uploads and compares the data of locally written files."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

import trio
from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.concurrent_calls import each
from ....fs.errors import Code, TideError
from ....fs.limits import INLINE_MAX_BYTES, REINTEGRATED_BYTES_MAX
from ....fs.messages.meta import Publish
from ...file_io.file import File
from ...servers.future import settled
from ...vfs.core import Core
from ...wholefile import durability
from ...wholefile.checksums import aligned, pieces
from ...wholefile.container import Container, exactly
from ...wholefile.delta.matching import find_version, starts_alike
from ...wholefile.frozen import Frozen
from ...wholefile.store import Containers
from ..planner.plan import Plan
from ..planner.working_copy import Step
from .background import Background, DeferredError, Job
from .queries import UNREACHABLE
from .resuming import ResumingTransfers, ResumingUploader
from .rounds import Round

UPLOADS_AT_ONCE = 8
BACKGROUND_AFTER_MS = 3_000
UPLOAD_ROUND_TRIPS = 5
"""The creation of a staging file, the grant, the write, the sync, and the Commit."""

Prepared = dict[int, tuple[Publish, bytes]]
"""By remote inode: its complete Publish, with the payload."""


class RefusedError(TideError):
    """The servers have refused a ``step``; None: a guard, or the transaction as a whole."""

    def __init__(self, step: Step | None, code: Code, detail: str) -> None:
        super().__init__(code, detail)
        self.step = step


@dataclass
class _PlanData:
    """The data of one plan. ``prefixes``: by local inode, the remote version that it extends."""

    transfers: ResumingTransfers
    containers: Containers
    plan: Plan
    remote: dict[int, Attributes]
    prefixes: dict[int, Attributes | None]
    prepared: Prepared = field(default_factory=dict)
    uploaded: list[int] = field(default_factory=list)
    _staged: list[File] = field(default_factory=list)
    _inline_bytes: int = 0

    async def add(self, pair: tuple[Step, Frozen]) -> None:
        """Prepare one step; RefusedError."""
        try:
            await self._add(*pair)
        except TideError as error:
            if error.code in UNREACHABLE or error.code is Code.TOO_MANY_FILES:
                raise
            raise RefusedError(pair[0], error.code, error.detail) from error

    async def _add(self, step: Step, view: Frozen) -> None:
        request = step.request
        start = step.appended_from
        assert isinstance(request, Publish)
        await view.file.verify()
        length = view.data.end if start is None else request.size
        if length <= min(INLINE_MAX_BYTES, REINTEGRATED_BYTES_MAX - self._inline_bytes):
            self._inline_bytes += length
            if start is None:
                data = bytes(await exactly(view, 0, length))
            else:
                theirs = self.remote[request.inode]
                data = await self.transfers.read(theirs, 0, theirs.size)
                data += await exactly(view, start, view.size)
            self.prepared[request.inode] = request, data
            return
        if start is None:
            beside = self.plan.existing_near(request.inode)
            staged = await self.transfers.upload(view, beside, self.prefixes[step.source])
            self.uploaded.append(view.inode)
        else:
            staged = await self.transfers.merge(view, start, self.remote[request.inode])
        self._staged.append(staged)
        self.prepared[request.inode] = replace(request, source=staged.inode), b""

    async def close(self) -> None:
        """Close the staging files."""
        for staged in self._staged:
            await self.transfers.drop(staged)


class Uploads:
    """Sends containers through a separate client, ``core``."""

    def __init__(self, core: Core, uploader: ResumingUploader) -> None:
        self._core = core
        self._uploader = uploader
        self._partial = uploader.partial
        self._tree = uploader.tree
        self._upload_rounds = uploader.rounds
        self._numbers = uploader.numbers
        self._log = uploader.log
        self.containers = uploader.containers
        self._transfers = ResumingTransfers(core, uploader)
        self._background: Background | None = None

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Background]:
        """Allow uploads in the background. They are interrupted at the exit."""
        try:
            async with trio.open_nursery() as nursery:
                self._background = Background(self._uploader, nursery)
                yield self._background
                nursery.cancel_scope.cancel()
        finally:
            self._background = None
            self._upload_rounds.end_all()

    @asynccontextmanager
    async def prepared(self, plan: Plan, remote: dict[int, Attributes]) -> AsyncIterator[Prepared]:
        """Upload the data of a plan to staging files, or read it if it is small. The caller must
        not have yielded since it planned. ``remote``: the existing inodes that the plan changes.
        DeferredError: the large uploads continue in the background."""
        steps = [step for step in plan.steps if step.source]
        originals = [
            container for step in steps if (container := self.containers.newest(step.source))
        ]
        prefixes = {step.source: self._prefix(step, remote) for step in steps}
        entries = {step.source: self._tree.entry(step.source) for step in steps}
        rounds = self._rounds(plan, prefixes)
        async with AsyncExitStack() as resources:
            views = await resources.enter_async_context(self._uploader.frozen_together(originals))
            data = _PlanData(self._transfers, self.containers, plan, remote, prefixes)
            resources.push_async_callback(data.close)
            pairs = sorted(
                zip(steps, views, strict=True), key=lambda pair: pair[1].size > INLINE_MAX_BYTES
            )
            large = [pair for pair in pairs if pair[0].source in rounds]
            others = [pair for pair in pairs if pair[0].source not in rounds]
            if large and self._background is not None:
                job = Job(plan, list(rounds.values()), {step.change for step, _ in large})
                upload = partial(each, data.add, large, UPLOADS_AT_ONCE)
                round_trip = self._core.meta.round_trip()
                wait_ms = round_trip.timeout_ms(BACKGROUND_AFTER_MS, UPLOAD_ROUND_TRIPS)
                try:
                    await self._background.run(job, upload, resources, wait_ms)
                except DeferredError:
                    for _, view in others:
                        view.detach()
                    raise
            await each(data.add, others, UPLOADS_AT_ONCE)
            await each(self._keep, [one for one in originals if one.changed], UPLOADS_AT_ONCE)
            yield data.prepared
            for inode in data.uploaded:
                self._partial.forget(inode)
            for inode, entry in entries.items():
                self._upload_rounds.forget(inode, entry)

    async def _keep(self, container: Container) -> None:
        """Sync the writes to an open file that a plan sends with its logged ones. A restart must
        not roll them back: the earlier contents would pass for the new remote version."""
        async with container.write_lock:
            if container.changed:
                await durability.keep(self.containers, container, seals=False)
                self.containers.end_rewrite(container)

    def _rounds(self, plan: Plan, prefixes: dict[int, Attributes | None]) -> dict[int, Round]:
        """The uploads that may continue in the background. They must be resumable, and belong to
        logged changes."""
        background = self._background
        steps = plan.steps
        if background is None or not all(step.change for step in steps):
            return {}
        background.join(plan)
        found = {}
        for step in () if background.is_full else steps:
            if step.appended_from is None and (container := self.containers.newest(step.source)):
                prefix = prefixes[step.source]
                size_bytes = self._uploader.unsent_bytes(container, prefix.size if prefix else 0)
                if next_round := self._upload_rounds.next(step.source, size_bytes):
                    found[step.source] = next_round
        return found

    def _prefix(self, step: Step, remote: dict[int, Attributes]) -> Attributes | None:
        """The remote version that a Publish replaces, if the local writes have only extended it."""
        assert isinstance(step.request, Publish)
        now = remote.get(step.request.inode)
        container = self.containers.newest(step.source)
        return (
            now
            if now and container and now.size == self._uploader.prefix_bytes(container)
            else None
        )

    async def read_remote(self, remote: Attributes, start: int) -> bytes:
        """A remote file from an offset on; raises LAYOUT_CHANGED if it has another version."""
        return await self._transfers.read(remote, start, remote.size)

    async def read_local(self, inode: int, start: int, end: int) -> bytes:
        """A range of the newest data of a file. It does not yield if that is in the page cache."""
        container = self.containers.newest(inode)
        if container is None:
            raise TideError(Code.STALE_HANDLE, f"inode {inode} has no local data")
        async with self._uploader.frozen(container) as view:
            data = bytes(await settled(view.read(start, end - start)))
        if len(data) < end - start:
            raise TideError(Code.DEVICE_ERROR, f"{container.path} is too short")
        return data

    async def starts_alike(self, remote: Attributes, inode: int, length: int) -> bool:
        """Whether a remote and a local file have the same first ``length`` bytes."""
        container = self.containers.newest(inode)
        if container is None:
            return False
        async with self._uploader.frozen(container) as view:
            if remote.size > INLINE_MAX_BYTES and self._is_merge(container, remote):
                found = await find_version(self._core.backend, remote)
                with suppress(TideError):  # a chunkserver may lack pyfastcdc
                    if found.chunks:
                        return await starts_alike(self._core.backend, view, found, length)
            ranges = list(view.data)
            if not view.is_whole:
                ranges += await self._transfers.stored(self._core.files.get(remote), remote.size)
            for start, end in pieces(
                aligned(ranges, max(view.size, remote.size)).within(0, length)
            ):
                theirs = await self._transfers.read(remote, start, end)
                if bytes(await exactly(view, start, end)) != theirs:
                    return False
        return True

    def _is_merge(self, container: Container, remote: Attributes) -> bool:
        """Whether a comparison is about logged appends to a remote file. Any other can make the
        planner drop local data, so it must not rely on fingerprints."""
        inode = container.inode
        is_own = self._numbers.to_remote(inode) == remote.inode
        return is_own and self._log.stores(inode) and self._uploader.is_append(container)
