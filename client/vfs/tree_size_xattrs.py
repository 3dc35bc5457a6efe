"""The recursive size of a directory, as extended attributes that are neither stored nor listed.

user.tidefs.rbytes         occupied bytes, as du(1) adds them up
user.tidefs.rsize          the sum of the file sizes
user.tidefs.rfiles         inodes other than directories
user.tidefs.rdirectories   directories, without the directory itself
user.tidefs.du             all four, or the reason why they are not available (JSON)
"""

import json
from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import asdict, replace

from ...fs.errors import Code, TideError
from ...fs.messages.tree_size import GetTreeSize, TreeTotals
from ...fs.snapshot_inodes import is_in_snapshot, is_in_trash
from ..coda.disconnected.servers import DisconnectableServers
from ..file_io.file_table import FileTable
from ..file_io.writer import Writer
from ..modlog.write_back import WriteBack
from ..servers.interface import MetaServers

_FIELDS = {
    b"user.tidefs.rbytes": "occupied_bytes",
    b"user.tidefs.rsize": "apparent_bytes",
    b"user.tidefs.rfiles": "files",
    b"user.tidefs.rdirectories": "directories",
}
_SUMMARY = b"user.tidefs.du"
_OFFLINE = "the mount is offline, or is sending its offline changes: try again when it is connected"


class TreeSizeXattrs:
    """The recursive size attributes. ``values`` maps each name to a function from inode to
    value."""

    def __init__(
        self,
        meta: MetaServers,
        files: FileTable,
        writer: Writer,
        write_back: WriteBack,
        local: DisconnectableServers | None,
        *,
        publishes_on_close: bool,
    ) -> None:
        self._publishes_on_close = publishes_on_close
        self._meta = meta
        self._files = files
        self._writer = writer
        self._write_back = write_back
        self._local = local
        self.values: dict[bytes, Callable[[int], Awaitable[bytes]]] = {
            **{name: partial(self._number, field) for name, field in _FIELDS.items()},
            _SUMMARY: self._summary,
        }

    async def _number(self, field: str, inode: int) -> bytes:
        return b"%d" % getattr(await self._totals(inode), field)

    async def _summary(self, inode: int) -> bytes:
        """All totals as JSON, or the reason why they are unavailable, which an errno cannot
        convey."""
        try:
            totals = await self._totals(inode)
        except TideError as error:
            if error.code not in (Code.NOT_SUPPORTED, Code.NOT_CACHED):
                raise
            reason = _OFFLINE if error.code is Code.NOT_CACHED else error.detail
            return json.dumps({"error": reason}).encode()
        return json.dumps(asdict(totals), separators=(",", ":")).encode()

    async def _totals(self, inode: int) -> TreeTotals:
        if is_in_snapshot(inode):
            where = "the trash has" if is_in_trash(inode) else "snapshots have"
            raise TideError(Code.NOT_SUPPORTED, f"{where} no recursive sizes: use du(1)")
        if self._local is not None and self._local.emulates:
            raise TideError(Code.NOT_CACHED, _OFFLINE)
        is_all_sent = await self._send_changes()
        try:
            totals = await self._meta.call(GetTreeSize(inode))
        except TideError as error:
            if error.code is Code.NOT_A_DIRECTORY:
                raise TideError(Code.NO_ATTRIBUTE, f"inode {inode} is not a directory") from None
            raise
        return replace(totals, exact=totals.exact and is_all_sent)

    async def _send_changes(self) -> bool:
        """Send all changes. Returns False if some cannot be stored: their writers get the error, so
        that a full volume can still be measured."""
        is_all_sent = True
        await self._write_back.flush()
        for file in [] if self._publishes_on_close else self._files.modified():
            try:
                await self._writer.write_back(file)
            except TideError as error:
                file.writes.fail(error)
                is_all_sent = False
        await self._write_back.flush()
        return is_all_sent
