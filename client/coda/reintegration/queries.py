"""Queries the metaservers about many inodes and names with few requests."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager

from ....fs.attributes import Attributes, Kind
from ....fs.concurrent_calls import each
from ....fs.errors import Code, TideError
from ....fs.limits import LEASE_BATCH_MAX, READDIR_ENTRIES_MAX
from ....fs.messages.leases import Confirm
from ....fs.messages.meta import (
    DirectoryEntry,
    GetAttributes,
    GetXattr,
    ListXattrs,
    Lookup,
    ReadDirectory,
)
from ....fs.messages.names import GetNames
from ....fs.messages.referrals import ListMoves, Phase
from ....fs.replicated_limits import MOVES_MAX
from ...servers.interface import MetaServers

GONE = frozenset({Code.STALE_HANDLE, Code.NO_ENTRY, Code.NOT_A_DIRECTORY})

UNREACHABLE = frozenset(
    {
        Code.BUSY,
        Code.TIMED_OUT,
        Code.DISCONNECTED,
        Code.NOT_LEADER,
        Code.UNAVAILABLE,
        Code.SESSION_EXPIRED,
        Code.STALE_SEQUENCE,
        Code.NOT_CACHED,
    }
)
"""Errors after which a change must be retried when the servers are reachable."""
AT_ONCE = 64

Listings = dict[int, dict[bytes, Attributes]]
"""The entries of directories."""


class Queries:
    """The queries of one client."""

    def __init__(self, meta: MetaServers) -> None:
        self.meta = meta

    async def attributes(
        self, local_numbers: Mapping[int, int], moved: set[int] | None = None
    ) -> dict[int, Attributes]:
        """The attributes of the inodes that exist. ``local_numbers`` maps remote numbers to the
        numbers that are the keys of the result. ``moved`` gets the remote numbers of the missing
        inodes whose volume has moved."""
        found: dict[int, Attributes] = {}
        wanted = sorted(local_numbers)
        for start in range(0, len(wanted), LEASE_BATCH_MAX):
            reply = await self.meta.call(Confirm(wanted[start : start + LEASE_BATCH_MAX]))
            found.update((attributes.inode, attributes) for attributes in reply.attributes)

        async def query(inode: int) -> None:
            """Query an inode that is deleted, or on which another client holds a write lease."""
            try:
                found[inode] = (await self.meta.call(GetAttributes(inode))).attributes
            except TideError as error:
                if not (error.is_deleted or error.is_volume_gone):
                    raise
                if error.is_volume_gone and moved is not None:
                    moved.add(inode)

        await each(query, [inode for inode in wanted if inode not in found], AT_ONCE)
        return {local_numbers[inode]: attributes for inode, attributes in found.items()}

    async def may_have_moved(self, root: int) -> bool:
        """Whether a deleted volume may have left by a move. The servers list only the last moves,
        and not to a machine with limited access."""
        try:
            moves = (await self.meta.call(ListMoves())).moves
        except TideError as error:
            if error.code is not Code.WRONG_ROLE:
                raise
            return True
        return len(moves) >= MOVES_MAX or any(
            move.root == root and move.progress.phase is not Phase.ABORTED for move in moves
        )

    async def lookup(self, directory: int, name: bytes) -> Attributes | None:
        """The inode of a name, if this machine can see one."""
        try:
            return (await self.meta.call(Lookup(directory, name))).attributes
        except TideError as error:
            if error.code not in (*GONE, Code.ACCESS_DENIED) or error.is_volume_gone:
                raise
            return None

    async def listing(self, directory: int) -> dict[bytes, Attributes] | None:
        """All entries of a directory; None if it cannot be read."""
        try:
            return {entry.name: entry.attributes for entry in await entries(self.meta, directory)}
        except TideError as error:
            if error.code not in (*GONE, Code.ACCESS_DENIED) or error.is_volume_gone:
                raise
            return None

    async def list_into(self, listings: Listings, directories: Iterable[int]) -> None:
        """Add the missing listings of directories. One that cannot be read counts as empty."""

        async def read(directory: int) -> None:
            listings[directory] = await self.listing(directory) or {}

        await each(read, sorted(set(directories) - listings.keys()), AT_ONCE)

    async def xattrs(self, inode: int) -> dict[bytes, bytes]:
        """The extended attributes that this machine can read."""
        found = {}
        for name in (await self.meta.call(ListXattrs(inode))).names:
            with ignoring_refusal():
                found[name] = (await self.meta.call(GetXattr(inode, name))).value
        return found

    async def parents(self, now: Attributes, likely: int) -> list[int]:
        """The directories of all names of an inode; empty if one is unknown. ``likely``: such a
        directory, or 0. A machine with limited access can only find the names there."""
        beside = (await self.listing(likely) if likely else None) or {}
        count = 1 if now.kind is Kind.DIRECTORY else now.links
        if sum(attributes.inode == now.inode for attributes in beside.values()) == count:
            return [likely]
        reply = await self.meta.call(GetNames([now.inode]))
        return sorted({name.directory for name in reply.found}) if reply.done else []


async def entries(meta: MetaServers, directory: int) -> list[DirectoryEntry]:
    """The whole listing of a directory."""
    found: list[DirectoryEntry] = []
    while True:
        cookie = found[-1].cookie if found else 0
        page = await meta.call(ReadDirectory(directory, cookie, READDIR_ENTRIES_MAX))
        found += page.entries
        if page.end:
            return found


@contextmanager
def ignoring_refusal() -> Iterator[None]:
    """Suppress any error but those in ``UNREACHABLE``."""
    try:
        yield
    except TideError as error:
        if error.code in UNREACHABLE:
            raise
