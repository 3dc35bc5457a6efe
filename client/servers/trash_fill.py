"""Fills a directory that a ``Restore`` has created with its entries from the trash."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from ...fs.errors import TideError
from ...fs.messages.meta import RemoveDirectory
from ...fs.messages.trash import RestoredEntries, RestoreEntries


async def fill_directory(
    parent: int,
    name: bytes,
    source: int,
    restore: Callable[[RestoreEntries], Awaitable[RestoredEntries]],
    remove: Callable[[RemoveDirectory], Awaitable[object]],
) -> None:
    """Restore the entries of the directory ``source`` recursively, then remove the emptied
    directories from the trash, where ``source`` is ``name`` in ``parent``."""
    directories = [(parent, name, source)]
    for _, _, directory in directories:  # the list grows
        cookie = 0
        is_complete = False
        while not is_complete:
            reply = await restore(RestoreEntries(directory, cookie))
            directories += [(directory, *below) for below in reply.subdirectories]
            cookie = reply.cookie
            is_complete = reply.end
    for above, own_name, _ in reversed(directories):
        with suppress(TideError):  # it has earlier versions, or is purged
            await remove(RemoveDirectory(above, own_name))
