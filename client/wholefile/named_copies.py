"""Keeps the copy of a hoarded file intact while the journal on the disk may name it.

A mount in mode ``coda`` that restarts offline can show only what its journal names. So:

- If a program replaces or removes the file, the copy is deleted only after a later sync of the
  journal (`durability.py`).
- If a program appends, the copy stays the beginning of the container, which a restart cuts back.
- If a program overwrites a part, the copy first gets a file of its own. A large container is synced
  instead, and survives any crash with its changes, as a file on a local disk does.
"""

from ...fs.codec import Buffer
from ...fs.errors import Code, TideError
from ...fs.limits import MIB
from ..cache_format import CopyId
from . import durability
from .checksums import checksum_of_all
from .container import Container, copy_into
from .container_files import NEW, intact_prefix, was_synced
from .seals import follow
from .store import Containers

COPIED_MAX_BYTES = 4 * MIB
"""A database is overwritten in each transaction, which must not cost a copy of a large file."""


def is_at_risk(cache: Containers, container: Container, start: int) -> bool:
    """Whether a change from this offset on needs ``preserve`` first."""
    assert cache.offline is not None
    if start >= container.size or not cache.offline.copies.exist or was_synced(container):
        return False
    prefix = intact_prefix(container)
    return (
        prefix is not None
        and start < prefix.size
        and cache.offline.copies.is_hoarded(container.inode)
    )


async def preserve(
    cache: Containers, container: Container, start: int, end: int, *, empties: bool
) -> None:
    """Prepare a container that ``is_at_risk`` for a change of this range. The caller holds its
    ``write_lock``. ``empties``: nothing of the copy would remain."""
    prefix = intact_prefix(container)
    assert cache.offline is not None
    assert prefix is not None
    try:
        if empties or prefix.size <= COPIED_MAX_BYTES:
            await _copy(cache, container, prefix)
        else:
            cache.files.set_running_seal(container, (await follow(container, start, end)).seal())
            # The journal first: the changes must be based on the version that it names.
            await cache.offline.sync()
            await durability.keep(cache, container, seals=False)
    except TideError as error:
        if error.code is not Code.NO_SPACE:  # a full disk must not prevent an overwrite
            raise
        _give_up_name(cache, container)
    container.prefix = None


async def _copy(cache: Containers, container: Container, prefix: CopyId) -> None:
    copy = cache.make(prefix.inode, prefix.version)
    try:
        await copy_into(container, copy, prefix.size)
        await copy.sync()
        cache.files.name_whole(copy, prefix.checksum)
    finally:
        cache.space.drop(copy, later=not copy.path.startswith(NEW))
    _give_up_name(cache, container)
    await cache.files.sync_names()


def _give_up_name(cache: Containers, container: Container) -> None:
    if not container.kept:
        cache.files.rename(container, cache.files.new_path())


def name_sent(cache: Containers, inode: int, version: int, content: Buffer) -> None:
    """Make a version that the write-back log has just sent survive a restart. A program may have
    replaced or changed its container meanwhile."""
    assert cache.offline is not None
    newest = cache.newest(inode)
    if newest in cache.index.unsent and newest and not newest.changed and newest.version == version:
        cache.sent(newest)
    elif cache.offline.copies.names(inode, version):
        copy = cache.make(inode, version)
        try:
            copy.put(0, [content])
            checksum = checksum_of_all(content)
            cache.files.name_whole(copy, checksum)
            cache.offline.copies.record(CopyId(inode, version, copy.size, checksum))
        finally:
            cache.space.drop(copy, later=not copy.path.startswith(NEW))
