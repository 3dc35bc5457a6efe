"""Reads a journal without opening it for use, including the frames after damage.

A journal that cannot be replayed to its end is quarantined whole (`journal.py`). Its file name
records the offset up to which it was replayed.
"""

import re
from collections.abc import Iterable
from contextlib import closing
from datetime import UTC, datetime
from typing import Any

from msgspec.structs import asdict

from ....fs.errors import Code, TideError
from ....fs.ports.disk import Disk, File, NoDescriptorError
from ....metaserver.state import keys
from ....metaserver.state.kv_memory import MemoryKeyValue
from ...cache_format import QUARANTINE
from ...frames import chain, valid_frames_from
from ..tree import records
from ..tree.records import LoggedChange, request_of
from ..tree.tree import Tree, decoded
from .backlog import Backlog
from .conflicts import Conflict, Kind
from .frames import FIRST_LINE, START, writes_of
from .migration import FORMAT_1_LINE

KNOWN_LINES = (FIRST_LINE, FORMAT_1_LINE)
"""The first lines of the formats that this release reads."""
WRITE_BACK_FAILED = "the disk has failed to write it"
PAGE_BYTES = 4096
_LOST = (Code.NO_ENTRY, Code.DEVICE_ERROR)
_NAME = re.compile(r"journal-damaged-at-(\d+)\.[0-9a-f]+")


async def read_remains(disk: Disk, path: str) -> tuple[bytes | None, str]:
    """The contents of a journal, with zeros for unreadable pages, or None. Also return why they may
    be incomplete; empty if nothing suggests that."""
    try:
        file = disk.open(path)
    except TideError as error:
        if isinstance(error, NoDescriptorError) or error.code not in _LOST:
            raise
        return None, str(error)
    with closing(file):
        flaw = ""
        try:
            content = await file.read(0, file.size())
        except TideError as error:
            flaw = str(error)
            size = file.size()
            pages = [await _page(file, at, size) for at in range(0, size, PAGE_BYTES)]
            content = b"".join(pages)
        try:
            file.check_write_back()
        except TideError:
            flaw = flaw or WRITE_BACK_FAILED
    return content, flaw


async def _page(file: File, offset: int, size: int) -> bytes:
    try:
        return await file.read(offset, PAGE_BYTES)
    except TideError:
        return bytes(min(PAGE_BYTES, size - offset))


def backlog_of(changes: int, conflicts: Iterable[Conflict]) -> Backlog:
    """Count the conflicts."""
    kinds = [conflict.kind for conflict in conflicts]
    return Backlog(changes, len(kinds), sum(map(is_refusal, kinds)))


def is_refusal(kind: str) -> bool:
    """Whether the change of a conflict of this kind is not on the servers."""
    return kind in (Kind.REFUSED, Kind.DAMAGED)


class JournalImage:
    """The readable contents of a journal, including intact frames after damage."""

    def __init__(self, content: bytes) -> None:
        end = max((frame.end for frame in chain(content, START)), default=START)
        self.is_damaged = not content.startswith(KNOWN_LINES) or bool(content[end:].strip(b"\0"))
        self._pairs = MemoryKeyValue(written_from(content, 0, b""))
        self.tree = Tree(self._pairs, (), tuple)  # no reply updates it
        self.changes: list[LoggedChange] = self._records(records.LOGGED, LoggedChange)
        self.conflicts: list[Conflict] = self._records(records.CONFLICT, Conflict)

    def _records(self, prefix: bytes, kind: type[Any]) -> list[Any]:
        found = []
        for _, packed in self._pairs.scan(prefix):
            try:
                record = decoded(kind, packed)
                if kind is LoggedChange:
                    request_of(record)
            except TideError, KeyError:  # a later release wrote it
                self.is_damaged = True
            else:
                found.append(record)
        return found


def quarantine_path(end: int, checksum: int) -> str:
    """The quarantine path of a journal that was replayed up to ``end``."""
    return f"{QUARANTINE}/journal-damaged-at-{end}.{checksum:x}"


def written_from(content: bytes, at: int, prefix: bytes) -> dict[bytes, bytes]:
    """The pairs with ``prefix`` that result from all valid frames from offset ``at`` on."""
    left: dict[bytes, bytes] = {}
    for frame in valid_frames_from(content, at):
        for key, value in writes_of(frame).items():
            if key.startswith(prefix):
                left.pop(key, None)
                if value is not None:
                    left[key] = value
    return left


async def unused_changes(disk: Disk, path: str) -> list[tuple[int, LoggedChange]]:
    """The changes in a quarantined journal that were not replayed, in order, with their numbers."""
    name = _NAME.fullmatch(path.rpartition("/")[2])
    if name is None:
        raise TideError(Code.INVALID, f"{path} is not a quarantined damaged journal")
    with closing(disk.open(path)) as file:
        content = await file.read(0, file.size())
    found = written_from(content, int(name[1]), records.LOGGED)
    return [
        (keys.last_number(key), decoded(LoggedChange, packed))
        for key, packed in sorted(found.items())
    ]


def described(change: LoggedChange, tree: Tree) -> str:
    """A one-line description of a change for the user."""
    request = request_of(change)
    when = datetime.fromtimestamp(change.time_ns // 10**9, UTC).isoformat(sep=" ")
    parts = [when, type(request).__name__]
    for field, value in asdict(request).items():
        if field in ("inode", "parent", "new_parent"):
            parts.append(f"{field}={tree.path(value)}" if value else "")
        elif value not in (None, 0, b"", False):
            parts.append(f"{field}={value!r}")
    if change.made:
        parts.append(f"made={change.made}")
    return " ".join(filter(None, parts))
