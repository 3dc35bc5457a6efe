"""Small server-wide files, such as the term, of which each disk has a copy."""

import logging
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Protocol

import trio

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk
from ...fs.ports.replace_file import replace_file

TERM = "term"
FLOOR = "floor"
GENERATION = "generation"
LOGGED = "logged"
REVOKED = "revoked"
MOVED = "moved"
FILE_MAX_BYTES = 1 << 20
NUMBER_MAX_BYTES = 32
_ROW = re.compile(rb"\d{1,19}|(\d{1,19}|-\d{1,18}) \d{1,19}")
"""A message can carry every number of these lengths."""

log = logging.getLogger(__name__)


class Holder(Protocol):
    """A disk that is in service."""

    async def perform(self, work: Callable[[Disk], Awaitable[None]]) -> None:
        """Apply ``work`` to the disk. Raises TideError as soon as the disk fails, even if it
        hangs."""
        ...


class ServerFiles:
    """Writes each file to all ``holders``, and reads the newest copy."""

    def __init__(self, holders: Callable[[], Sequence[Holder]]) -> None:
        self._holders = holders
        self._current: dict[str, bytes] = {}
        self._writing = trio.StrictFIFOLock()

    async def read_highest(self, name: str) -> int | None:
        """Return the highest number in the copies of a file, or None if there is no copy. Raises
        TideError if copies exist and none is valid."""
        found: list[int] = []

        async def read_one(disk: Disk) -> None:
            if (number := await read_number(disk, name)) is not None:
                found.append(number)

        errors = await _on_all(self._holders(), read_one)
        if errors and not found:
            raise errors[0]
        if found:
            self._current[name] = b"%d\n" % max(found)
        return max(found, default=None)

    async def read_union(self, name: str) -> list[tuple[int, ...]]:
        """Return the rows of one or two numbers that any readable copy of a file has."""
        found: dict[bytes, None] = {}

        async def read_one(disk: Disk) -> None:
            lines = (await read_file(disk, name) or b"").splitlines()
            found.update(dict.fromkeys(filter(_ROW.fullmatch, lines)))

        for error in await _on_all(self._holders(), read_one):
            log.warning("cannot read a copy of %s: %s", name, error)
        if found:
            self._current[name] = b"".join(line + b"\n" for line in found)
        return [tuple(map(int, line.split())) for line in found]

    def assume(self, name: str, content: bytes) -> None:
        """Set the content of a file for ``rewrite_all``."""
        self._current[name] = content

    async def write(self, name: str, content: bytes) -> None:
        """Replace all copies durably. Raises TideError if no disk stored the content."""
        async with self._writing:
            self._current[name] = content
            await self._write(name)

    async def rewrite_all(self) -> None:
        """Rewrite all copies, after a disk was added or has returned to service."""
        async with self._writing:
            for name in list(self._current):
                try:
                    await self._write(name)
                except TideError as error:
                    log.warning("cannot update %s: %s", name, error)

    async def _write(self, name: str) -> None:
        holders = list(self._holders())
        errors = await _on_all(holders, partial(_replace, name, self._current[name]))
        if len(errors) == len(holders):
            raise errors[0] if errors else TideError(Code.DEVICE_ERROR, "no disk is in service")
        for error in errors:
            log.warning("cannot update a copy of %s: %s", name, error)


async def _replace(name: str, content: bytes, disk: Disk) -> None:
    await replace_file(disk, name, [content])


async def _on_all(
    holders: Sequence[Holder], work: Callable[[Disk], Awaitable[None]]
) -> list[TideError]:
    errors: list[TideError] = []

    async def on_one(holder: Holder) -> None:
        try:
            await holder.perform(work)
        except TideError as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for holder in holders:
            nursery.start_soon(on_one, holder)
    return errors


async def read_number(disk: Disk, name: str) -> int | None:
    """Return the number in a file, or None if it does not exist. Raises CORRUPT."""
    if (text := await read_file(disk, name)) is None:
        return None
    if not text.strip().isdigit() or len(text) > NUMBER_MAX_BYTES:
        raise TideError(Code.CORRUPT, f"{name} holds {text[:NUMBER_MAX_BYTES]!r}, not a number")
    return int(text)


async def number_on(disk: Disk, name: str) -> int:
    """Like ``read_number``, but 0 for a copy that is missing or damaged."""
    try:
        return await read_number(disk, name) or 0
    except TideError as error:
        log.warning("a copy of %s cannot be read: %s", name, error)
        return 0


async def read_file(disk: Disk, name: str) -> bytes | None:
    """Return the content of a small file, or None if it does not exist."""
    if not disk.exists(name):
        return None
    with closing(disk.open(name)) as file:
        return await file.read(0, min(file.size(), FILE_MAX_BYTES))
