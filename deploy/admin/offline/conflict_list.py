"""Fetches and formats the unresolved conflicts of a mount."""

from collections.abc import Sequence
from datetime import datetime

from ....fs.escapes import on_one_line
from ....fs.messages.mount import ConflictEntry, ListConflicts
from ...terminal.console import table
from ..mounts.client import MountClient

NS_PER_S = 10**9


async def all_conflicts(mount: MountClient) -> list[ConflictEntry]:
    """Return the conflicts, oldest first."""
    found: list[ConflictEntry] = []
    while True:
        part = await mount.call(ListConflicts(found[-1].number if found else 0))
        found += part.conflicts
        if part.end:
            return found


def conflict_lines(conflicts: Sequence[ConflictEntry]) -> list[str]:
    """Format conflicts as a table."""
    heading = ["NUMBER", "KIND", "PATH", "VERSION OF THIS MACHINE", "REASON"]
    rows = [
        [
            str(conflict.number),
            conflict.kind,
            conflict.path,
            conflict.ours or conflict.file or "-",
            conflict.detail,
        ]
        for conflict in conflicts
    ]
    return table([heading, *([*map(on_one_line, row)] for row in rows)])


def changed_at(conflict: ConflictEntry) -> str:
    """Format the time of the local change, according to this machine's clock."""
    when = datetime.fromtimestamp(conflict.time_ns // NS_PER_S).astimezone()
    return when.isoformat(sep=" ", timespec="seconds")
