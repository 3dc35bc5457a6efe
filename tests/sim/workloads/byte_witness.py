"""Witnesses of file data: applications that write, append to, truncate, read and stat a few files.

The files differ in where their data is stored: inline, in one chunk, in two chunks, or first inline
and then in a chunk. Some witnesses open the files for each call; others keep them open, some with
O_APPEND.

A unit that is written in place lies within one checksum block, or in the inode. It is sent in one
piece, and is written atomically whichever process dies. An appended unit may be sent in pieces; it
becomes visible with the size, which is committed after the pieces.
"""

import os
import struct
from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import Attributes
from tidefs.fs.limits import CHECKSUM_BLOCK_BYTES, CHUNK_BYTES

from ..harness.checkers.byte_objects import Append, Cut, Get, Put, Size
from ..harness.checkers.history import History
from ..harness.checkers.model import Path
from ..harness.cluster import Cluster
from ..harness.user import User
from .witness import Witness, is_done, make

READ_MAX_UNITS = 48
"""The read length for append-only files: at most the size of one kernel request."""
TAG = struct.Struct(">I")


class SharedFile(NamedTuple):
    """``units``: the number of units of ``unit_bytes`` bytes; 0 for an append-only file.
    ``in_parts``: each unit is a separate object."""

    name: str
    unit_bytes: int
    units: int
    appends: bool
    in_parts: bool = False

    @property
    def path(self) -> Path:
        return (self.name.encode(),)

    def packed(self, tag: int, count: int) -> bytes:
        """``count`` units filled with one tag."""
        return TAG.pack(tag) * (self.unit_bytes * count // TAG.size)

    def tags(self, data: bytes) -> tuple[int | str, ...]:
        """The tag of each unit, or a description of a unit that has no uniform tag."""
        pieces = [data[at : at + self.unit_bytes] for at in range(0, len(data), self.unit_bytes)]
        return tuple(self._tag(piece) for piece in pieces)

    def _tag(self, piece: bytes) -> int | str:
        tag = TAG.unpack_from(piece)[0] if len(piece) >= TAG.size else 0
        if piece == self.packed(tag, 1):
            return int(tag)
        end = len(piece) // TAG.size * TAG.size
        found = sorted({tag for (tag,) in TAG.iter_unpack(piece[:end])})
        return f"{len(piece)} of {self.unit_bytes} bytes, of {found[:4]}"

    def units_in(self, size: int) -> int | str:
        """The number of units in ``size`` bytes, or a description if that is not an integer."""
        units, rest = divmod(size, self.unit_bytes)
        return f"{size} bytes" if rest else units


def shared_files(*, whole: bool, on_chunks: bool) -> list[SharedFile]:
    """The files to use. ``whole``: every call must be atomic, whatever range it covers."""
    files = [SharedFile("inline", 1_500, 4, appends=False)]
    if on_chunks:
        block = CHECKSUM_BLOCK_BYTES
        files += [
            SharedFile("blocks", block, 3, appends=whole, in_parts=not whole),
            SharedFile(
                "border", block, CHUNK_BYTES // block + 2, appends=whole, in_parts=not whole
            ),
            SharedFile("notes", 700, 0, appends=True),
            SharedFile("log", 20_000, 0, appends=True),
        ]
    return files


class ByteWitness(Witness):
    """An application that accesses file data. ``flags`` determines whether it appends."""

    may_be_done_in_part = True

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        number: int,
        history: History,
        files: list[SharedFile],
    ) -> None:
        super().__init__(cluster, name, number, history)
        self._shared = files
        self._appends = self._random.random() < 0.4
        self.flags = os.O_RDWR | os.O_APPEND * self._appends

    async def prepare(self, user: User) -> None:
        if self._is_first:
            for shared in self._shared:
                await (await make(user, shared.path)).close()

    async def _witness_something(self) -> None:
        shared = self._random.choice(self._shared)
        if self._only_looks or self._random.random() < 0.5:
            await self._look_at(shared)
        else:
            await self._do_something_to(shared)

    # --- reading -------------------------------------------------------------------------------

    async def _look_at(self, shared: SharedFile) -> None:
        if self._random.random() < 0.25:
            await self._ask_size(shared)
            return
        first, count = self._some_units(shared)
        file = await self._open(shared.path)
        read = partial(file.read, first * shared.unit_bytes, count * shared.unit_bytes)
        await self._witness(Get(shared.name, first, count), read, shared.tags)

    async def _ask_size(self, shared: SharedFile) -> None:
        def units(found: Attributes) -> object:
            return shared.units_in(found.size)

        look: Callable[[], Awaitable[Attributes]] = partial(self.user.look, shared.path)
        if self._random.random() < 0.5:
            look = (await self._open(shared.path)).attributes
        await self._witness(Size(shared.name), look, units)

    # --- changing ------------------------------------------------------------------------------

    async def _do_something_to(self, shared: SharedFile) -> None:
        if shared.units and self._random.random() < 0.25:
            await self._cut(shared)
        elif shared.units and not self._appends:
            await self._put(shared)
        elif shared.appends and self._appends:
            await self._append(shared)
        else:
            await self._look_at(shared)

    async def _put(self, shared: SharedFile) -> None:
        first, count = self._some_units(shared)
        what = Put(shared.name, first, count, self._tag())
        file = await self._open(shared.path)
        write = partial(file.write, first * shared.unit_bytes, shared.packed(what.tag, count))
        await self._witness(what, write, is_done)

    async def _append(self, shared: SharedFile) -> None:
        what = Append(shared.name, self._tag())
        file = await self._open(shared.path)
        write = partial(file.write, self._random.randrange(1_000), shared.packed(what.tag, 1))
        await self._witness(what, write, is_done)

    async def _cut(self, shared: SharedFile) -> None:
        what = Cut(shared.name, self._random.choice((0, shared.units // 2, shared.units)))
        size = what.units * shared.unit_bytes
        new = NewAttributes(size=size)
        truncate: Callable[[], Awaitable[object]] = partial(self.user.change, shared.path, new)
        if self._random.random() < 0.5:
            truncate = partial((await self._open(shared.path)).truncate, size)
        await self._witness(what, truncate, is_done)

    def _some_units(self, shared: SharedFile) -> tuple[int, int]:
        """Choose all units or half of them; return the first unit and the count."""
        if not shared.units:
            return 0, READ_MAX_UNITS
        half = shared.units // 2
        return self._random.choice(((0, shared.units), (0, half), (half, shared.units - half)))
