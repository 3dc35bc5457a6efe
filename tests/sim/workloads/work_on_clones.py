"""Copies of the files in an application's snapshots, which share their chunks.

The other operations then write, truncate and delete sources and clones alike.
"""

import os
from functools import partial

from tidefs.fs.attributes import Kind
from tidefs.fs.errors import TideError
from tidefs.fs.limits import CHUNK_BYTES, INLINE_MAX_BYTES
from tidefs.fs.snapshot_inodes import NAME

from ..harness.checkers.file_model import FileModel
from ..harness.checkers.model import Path, Tree
from ..harness.user import as_text
from .work_on_bytes import WorkOnBytes
from .work_on_names import OPEN_MAX, WorkOnNames
from .work_on_snapshots import WorkOnSnapshots

INTO_NEW_FILE = 0.7
"""The share of clones whose target is created for them."""


class WorkOnClones(WorkOnSnapshots, WorkOnNames, WorkOnBytes):
    """The operations of ``Taste.for_clones``."""

    async def _snapshot(self) -> None:
        while self.handles:
            await self._close()
        for path, node in self.tree.paths():
            if node.kind is Kind.FILE and not node.file.certain():  # it would prevent snapshots
                await self._step(
                    f"unlink {as_text(path)}",
                    partial(Tree.unlink, path=path),
                    partial(self.user.unlink, path),
                )
        await self._make_snapshot()

    async def _read_snapshot(self) -> None:
        if self._kept:
            await self._check_snapshot(self._random.choice([*self._kept]))

    async def _drop_snapshot(self) -> None:
        if self._kept:
            await self._remove_snapshot(self._random.choice([*self._kept]))

    def _sources(self) -> list[tuple[Path, FileModel]]:
        return [
            ((NAME, name, *path), node.file)
            for name, tree in self._kept.items()
            for path, node in tree.paths()
            if node.kind is Kind.FILE and node.file.size > INLINE_MAX_BYTES and node.file.certain()
        ]

    async def _clone(self) -> None:
        """Copy a file of a snapshot, or a part of it at chunk boundaries."""
        if not self._sources():
            await self._create()
            await self._write()
            await self._snapshot()
        if not self.handles or self._random.random() < INTO_NEW_FILE:
            if len(self.handles) >= OPEN_MAX:
                await self._close()
            await self._create()
        if not (self.handles and (sources := self._sources())):
            return
        (path, model), target = self._random.choice(sources), self.handles[-1]
        offset = self._random.choice((0, 0, (model.size - 1) // CHUNK_BYTES)) * CHUNK_BYTES
        to = self._random.choice((0, 0, 0, 0, 1, 2)) * CHUNK_BYTES
        length = min(model.size - offset, self._random.choice((model.size, CHUNK_BYTES)))
        text = f"clone {as_text(path)} {offset}+{length} to #{target.node.inode} {to}"
        data = model.expected(offset, length)

        async def copy() -> None:
            source = await self.user.open(path, os.O_RDONLY)
            try:
                await target.file.copy_from(source, offset, to, data)
            except TideError:
                await source.close()
                raise
            await source.close()

        target.node.mtime_ns = None
        target.change(to, data)
        if await self._data_step(text, target, copy) and not model.certain():
            target.node.file.failed()  # a power loss has hit the unsynced source meanwhile
