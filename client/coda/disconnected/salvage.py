"""Changes behind the damage in a journal: they cannot be carried out, but can be read.

When a journal cannot be used to its end, the whole file is kept in the folder for people
(`journal.py`). Its name says up to where it was used.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime

from msgspec.structs import asdict

from ....fs.errors import Code, TideError
from ....fs.ports.disk import Disk
from ....metaserver.state import keys
from . import records
from .frames import valid_behind
from .logged import request_of
from .records import LoggedChange
from .tree import Tree, decoded

ASIDE = "aside"
"""What people should look at is in this folder."""
_NAME = re.compile(r"journal-damaged-at-(\d+)\.[0-9a-f]+")


def kept_path(end: int, checksum: int) -> str:
    """Where a journal is kept that was used up to ``end``."""
    return f"{ASIDE}/journal-damaged-at-{end}.{checksum:x}"


def written_behind(content: bytes, at: int, prefix: bytes) -> dict[bytes, bytes]:
    """The pairs with a prefix that all valid frames from there on leave."""
    left: dict[bytes, bytes] = {}
    for frame in valid_behind(content, at):
        for key, value in frame.writes().items():
            if key.startswith(prefix):
                left.pop(key, None)
                if value is not None:
                    left[key] = value
    return left


async def unused_changes(disk: Disk, path: str) -> list[tuple[int, LoggedChange]]:
    """The logged changes in a kept journal that were not used, in order, with their numbers."""
    name = _NAME.fullmatch(path.rpartition("/")[2])
    if name is None:
        raise TideError(Code.INVALID, f"{path} is no journal that was kept because of damage")
    file = disk.open(path)
    try:
        content = await file.read(0, file.size())
    finally:
        file.close()
    found = written_behind(content, int(name[1]), records.LOGGED)
    return [
        (keys.last_number(key), decoded(LoggedChange, packed))
        for key, packed in sorted(found.items())
    ]


def described(change: LoggedChange, tree: Tree) -> str:
    """A line about a change, for people."""
    request = request_of(change)
    when = datetime.fromtimestamp(change.time_ns // 10**9, UTC).isoformat(sep=" ")
    words = [when, type(request).__name__]
    for field, value in asdict(request).items():
        if field in ("inode", "parent", "new_parent"):
            words.append(f"{field}={tree.path(value)}" if value else "")
        elif value not in (None, 0, b"", False):
            words.append(f"{field}={value!r}")
    if change.made:
        words.append(f"made={change.made}")
    return " ".join(filter(None, words))
