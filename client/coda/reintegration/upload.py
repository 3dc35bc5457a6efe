"""Uploads and compares the data of locally written files."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.errors import Code, TideError
from ....fs.limits import INLINE_MAX_BYTES, REINTEGRATED_BYTES_MAX
from ....fs.messages.meta import Publish
from ...vfs.core import Core
from ...wholefile.container import Container, aligned, exactly, pieces
from ...wholefile.delta.matching import find_version, starts_alike
from ...wholefile.frozen import Frozen
from ...wholefile.workers import each
from ..planner.draft import Step
from ..planner.plan import Plan
from .queries import UNREACHABLE
from .resuming import ResumingTransfers, Uploader

UPLOADS_AT_ONCE = 8

Prepared = dict[int, tuple[Publish, bytes]]
"""By remote inode: its complete Publish, with the payload."""


class RefusedError(TideError):
    """The servers have refused a ``step``; None: a guard, or the transaction as a whole."""

    def __init__(self, step: Step | None, code: Code, detail: str) -> None:
        super().__init__(code, detail)
        self.step = step


class Uploads:
    """Sends containers through a separate client, ``core``."""

    def __init__(self, core: Core, uploader: Uploader) -> None:
        self._core = core
        self._uploader = uploader
        self.containers = uploader.containers
        self._transfers = ResumingTransfers(core, uploader)

    @asynccontextmanager
    async def prepared(self, plan: Plan, remote: dict[int, Attributes]) -> AsyncIterator[Prepared]:
        """Upload the data of a plan to staging files, or read it if it is small. The caller must
        not have yielded since it planned. ``remote``: the existing inodes that the plan changes."""
        steps = [step for step in plan.steps if step.source]
        originals = [one for step in steps if (one := self.containers.newest(step.source))]
        prefixes = {step.source: self._prefix(step, remote) for step in steps}
        prepared: Prepared = {}
        uploaded: list[int] = []
        inline_bytes = 0

        async def prepare(step: Step, view: Frozen) -> None:
            nonlocal inline_bytes
            request = step.request
            assert isinstance(request, Publish)
            if not (
                view.changed
                or view.original.verified
                or await self.containers.verify(view.original)
            ):
                raise TideError(Code.CORRUPT, "the cached data")
            start = step.appended_from
            length = view.data.end if start is None else request.size
            if length <= min(INLINE_MAX_BYTES, REINTEGRATED_BYTES_MAX - inline_bytes):
                inline_bytes += length
                if start is None:
                    data = bytes(await exactly(view, 0, length))
                else:
                    theirs = remote[request.inode]
                    data = await self._transfers.read(theirs, 0, theirs.size)
                    data += await exactly(view, start, view.size)
                prepared[request.inode] = request, data
                return
            if start is None:
                beside = plan.existing_near(request.inode)
                staged = await self._transfers.upload(view, beside, prefixes[step.source])
                uploaded.append(view.inode)
            else:
                staged = await self._transfers.merge(view, start, remote[request.inode])
            stack.push_async_callback(self._transfers.drop, staged)
            prepared[request.inode] = replace(request, source=staged.inode), b""

        async def blaming(pair: tuple[Step, Frozen]) -> None:
            try:
                await prepare(*pair)
            except TideError as error:
                if error.code in UNREACHABLE:
                    raise
                raise RefusedError(pair[0], error.code, error.detail) from error

        async with self._uploader.frozen_together(originals) as views, AsyncExitStack() as stack:
            pairs = sorted(
                zip(steps, views, strict=True), key=lambda one: one[1].size > INLINE_MAX_BYTES
            )
            await each(blaming, pairs, UPLOADS_AT_ONCE)
            yield prepared
            for inode in uploaded:
                self._uploader.partial.forget(inode)

    def _prefix(self, step: Step, remote: dict[int, Attributes]) -> Attributes | None:
        """The remote version that a Publish replaces, if the local writes have only extended it."""
        assert isinstance(step.request, Publish)
        now, held = remote.get(step.request.inode), self.containers.newest(step.source)
        base = self._uploader.local.log.base(step.source)
        if now is None or held is None or base is None or not self._uploader.is_append(held):
            return None
        return now if now.size == base.attributes.size <= held.size else None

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
        uploader, inode = self._uploader, container.inode
        is_own = uploader.servers.numbers.to_remote(inode) == remote.inode
        return is_own and uploader.local.log.stores(inode) and uploader.is_append(container)
