"""Uploads and compares the data of locally written files."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from msgspec.structs import replace

from ....fs.attributes import Attributes
from ....fs.errors import Code, TideError
from ....fs.limits import INLINE_MAX_BYTES, REINTEGRATED_BYTES_MAX
from ....fs.messages.meta import Publish
from ...vfs.core import Core
from ...wholefile.container import Container, aligned, exactly, pieces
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
        prepared: Prepared = {}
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
            data: Container = view
            if step.appended_from is not None:
                data = self.containers.make(view.inode, 0)
                stack.callback(self.containers.leave, data)
                theirs = await self._read(remote[request.inode], 0, remote[request.inode].size)
                data.put(0, [theirs + bytes(await exactly(view, step.appended_from, view.size))])
            if data.data.end <= min(INLINE_MAX_BYTES, REINTEGRATED_BYTES_MAX - inline_bytes):
                inline_bytes += data.data.end
                prepared[request.inode] = request, bytes(await exactly(data, 0, data.data.end))
                return
            beside = plan.existing_near(request.inode)
            staged, _ = await self._transfers.stage(data, beside, sync=True)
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

    async def starts_alike(self, remote: Attributes, inode: int, length: int) -> bool:
        """Whether a remote and a local file have the same first ``length`` bytes."""
        container = self.containers.newest(inode)
        if container is None:
            return False
        async with self._uploader.frozen(container) as view:
            ranges = list(view.data)
            if not view.is_whole:
                ranges += await self._transfers.stored(self._core.files.get(remote), remote.size)
            for start, end in pieces(
                aligned(ranges, max(view.size, remote.size)).within(0, length)
            ):
                if bytes(await exactly(view, start, end)) != await self._read(remote, start, end):
                    return False
        return True

    async def _read(self, remote: Attributes, start: int, end: int) -> bytes:
        """Read a range of a remote file; LAYOUT_CHANGED if it changes meanwhile."""
        file = self._core.files.get(remote)
        found = b"".join(await self._core.reader.fetch(file, start, end)) if end > start else b""
        if file.version != remote.data_version:
            raise TideError(Code.LAYOUT_CHANGED, f"inode {remote.inode}")
        return found
