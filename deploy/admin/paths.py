"""Paths in a file system that is not mounted: from a path to its inode, and from inodes to paths.

Paths begin at the root of the file system.
"""

import os
from collections.abc import Iterable
from typing import Protocol, TypeVar

from ...fs.errors import Code, TideError
from ...fs.limits import NAMES_LOOKED_AT_MAX
from ...fs.messages.base import Message, Request
from ...fs.messages.meta import Lookup
from ...fs.messages.names import FindNames, FoundName

R = TypeVar("R", bound=Message)

ROOT = 1
SEARCHED_AT_ONCE = 10_000
"""A request has so many inodes at most."""
NO_SUCH_PATH = frozenset({Code.NO_ENTRY, Code.NOT_A_DIRECTORY, Code.NAME_TOO_LONG})


class RequestSender(Protocol):
    """Sends requests to the leader."""

    async def ask(self, request: Request[R]) -> R: ...


async def inode_at(leader_client: RequestSender, path: str) -> int:
    """The inode at a path; links are not followed. An error of NO_SUCH_PATH when there is none."""
    inode = ROOT
    for name in os.fsencode(path).split(b"/"):
        if name in (b"", b"."):
            continue
        try:
            inode = (await leader_client.ask(Lookup(inode, name))).attributes.inode
        except TideError as error:
            raise TideError(
                error.code, path if error.code in NO_SUCH_PATH else error.detail
            ) from None
    return inode


async def paths_of(leader_client: RequestSender, inodes: Iterable[int]) -> dict[int, list[str]]:
    """The paths of these inodes, sorted. Inodes without a name are omitted."""
    directories = Directories(leader_client, ROOT)
    found = await directories.names_of(inodes)
    return {inode: sorted(map(shown, paths)) for inode, paths in found.items()}


async def directory_path(leader_client: RequestSender, directory: int) -> str:
    """The path of a directory; empty when it cannot be reached from the root."""
    found = await Directories(leader_client, ROOT).path(directory)
    return "" if found is None else shown(found or b"/")


def shown(path: bytes) -> str:
    """A path for output and JSON."""
    return path.decode(errors="backslashreplace")


class Directories:
    """The paths of directories below ``top``, which is the empty path. Each is looked up once."""

    def __init__(self, leader_client: RequestSender, top: int) -> None:
        self._leader_client = leader_client
        self._paths: dict[int, bytes | None] = {top: b""}

    async def path(self, directory: int) -> bytes | None:
        """The path of a directory; None when it is not below the top, or does not exist."""
        if directory not in self._paths:
            self._paths[directory] = await self._search(directory)
        return self._paths[directory]

    async def names_of(self, inodes: Iterable[int]) -> dict[int, list[bytes]]:
        """All paths of these inodes. This goes through all names in the file system."""
        found: dict[int, list[bytes]] = {}
        wanted = sorted(set(inodes))
        for start in range(0, len(wanted), SEARCHED_AT_ONCE):
            for one in await self._find(wanted[start : start + SEARCHED_AT_ONCE]):
                above = await self.path(one.directory)
                if above is not None:
                    found.setdefault(one.inode, []).append(above + b"/" + one.name)
        return found

    async def _find(self, wanted: list[int]) -> list[FoundName]:
        found: list[FoundName] = []
        directory, name, end = 0, b"", False
        while not end:
            request = FindNames(wanted, directory, name, NAMES_LOOKED_AT_MAX)
            piece = await self._leader_client.ask(request)
            found += piece.found
            directory, name, end = piece.directory, piece.name, piece.end
        return found

    async def _search(self, directory: int) -> bytes | None:
        """Go up to a directory whose path is known."""
        names: list[bytes] = []
        at = directory
        while at not in self._paths:
            try:
                parent = (await self._leader_client.ask(Lookup(at, b".."))).attributes.inode
            except TideError as error:
                if error.code in (Code.STALE_HANDLE, Code.NO_ENTRY):
                    return None
                raise
            name = await self._name_in(parent, at)
            if name is None:
                return None
            names.append(name)
            at = parent
        above = self._paths[at]
        return None if above is None else b"/".join([above, *reversed(names)])

    async def _name_in(self, parent: int, directory: int) -> bytes | None:
        """The name of a directory in ``parent``; None when it was renamed or removed meanwhile."""
        at, name, end = parent, b"", False
        while at == parent and not end:
            request = FindNames([directory], at, name, NAMES_LOOKED_AT_MAX)
            piece = await self._leader_client.ask(request)
            if piece.found:
                return piece.found[0].name
            at, name, end = piece.directory, piece.name, piece.end
        return None
