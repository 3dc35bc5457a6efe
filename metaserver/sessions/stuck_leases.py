"""Refuses the requests that need a file whose writer cannot store its changes. Does no I/O.

The writer retains its write lease (``ReportStuck``), so no other client gets outdated contents. As
for a stuck tail (`tail_gate.py`), a request that needs the size or the data is refused with BUSY,
and holds nothing while its client repeats it. Lookups, listings, renames, links and removals
proceed, without a lease. But a stuck file replaces no other file, because its writer may die.
"""

from collections.abc import Iterable
from typing import Any

from ...fs.errors import Code, TideError
from ...fs.limits import NAME_MAX_BYTES
from ...fs.messages.base import Request
from ...fs.messages.meta import Rename, RenameFlags
from ..state.paths import shown_file
from ..state.tables.catalog import Tables
from .areas import FINAL, WITH_AREA, is_in_area
from .leases import NO_SESSION, Leases
from .tail_gate import OF_NAMES_ONLY, RETRY_MS


class StuckLeases:
    """The stuck write leases under one leader."""

    def __init__(self, tables: Tables, leases: Leases) -> None:
        self._tables = tables
        self._stuck = leases.stuck

    def of_read(self, session: int, inodes: Iterable[int]) -> list[int]:
        """The files among those of a read that are stuck in another session."""
        stuck = self._stuck
        return [inode for inode in inodes if inode in stuck and stuck[inode][0] != session]

    def of_change(self, session: int, change: Request[Any], inodes: Iterable[int]) -> list[int]:
        """The files that obstruct a change of these inodes. The leader's changes of single files,
        such as the recovery of a tail, do not depend on buffered data."""
        if isinstance(change, FINAL):
            return [inode for inode in self._stuck if is_in_area(self._tables, change, inode)]
        if session == NO_SESSION:
            return []
        if isinstance(change, Rename):
            return self.of_read(session, self._replacements(change))
        if isinstance(change, (*WITH_AREA, *OF_NAMES_ONLY)):
            return []
        return self.of_read(session, inodes)

    def _replacements(self, rename: Rename) -> list[int]:
        """The inodes to which a rename gives the name of another one."""
        if max(len(rename.name), len(rename.new_name)) > NAME_MAX_BYTES:
            return []
        source = self._tables.names.resolve(rename.parent, rename.name)
        target = self._tables.names.resolve(rename.new_parent, rename.new_name)
        if not target or rename.flags & RenameFlags.NOREPLACE:
            return []
        return [source, target] if rename.flags & RenameFlags.EXCHANGE else [source]

    def check(self, files: list[int], *, with_path: bool = False) -> None:
        """Raise BUSY for the first of these stuck files, if there is one."""
        for inode in files:
            file = shown_file(self._tables, inode) if with_path else f"inode {inode}"
            raise TideError(
                Code.BUSY,
                f"session {self._stuck[inode][0]} cannot store its writes to {file}: start the"
                " chunkservers that are down, or free space. `tidefs clients` lists that mount",
                delay_ms=RETRY_MS,
            )
