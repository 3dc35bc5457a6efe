"""Deals with damage in a data directory: discards what is dispensable, or names the remedy."""

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count

from ...fs.errors import Code, TideError
from ...fs.ports.disk import Disk

REMEDY = (
    "If the rest of its group is healthy, replace this member: `tidefs cluster replace`. If it is"
    " the only member, move the contents of its data directory away, and run `tidefs backup"
    " restore`"
)
_REPAIR = "Repair the disk, and start the server again. Otherwise its data is lost. "
_SET_ASIDE = "damaged-"
_DAMAGE = (Code.CORRUPT, Code.DEVICE_ERROR, Code.NO_ENTRY, Code.NOT_A_DIRECTORY)

log = logging.getLogger(__name__)


class DamagedError(TideError):
    """A member lacks something that it cannot do without. The detail has the remedy."""


def fatal_damage(what: str) -> DamagedError:
    """The error for damage that keeps a member from starting."""
    return DamagedError(Code.CORRUPT, f"{what}. {REMEDY}")


@contextmanager
def naming_the_remedy() -> Iterator[None]:
    """Add the remedy to an error that shows damage, while a data directory is opened."""
    try:
        yield
    except TideError as error:
        if error.code is Code.ACCESS_DENIED:
            raise error.copy(f"{error.detail}: correct its owner and its permissions") from None
        if isinstance(error, DamagedError) or error.code not in _DAMAGE:
            raise
        first = _REPAIR if error.code is Code.DEVICE_ERROR else ""
        raise error.copy(f"{error.detail}. {first}{REMEDY}") from None


async def discard(disk: Disk, path: str) -> None:
    """Free a name, if it exists. A directory that cannot be read cannot be removed, so it is
    renamed."""
    if not disk.exists(path):
        return
    try:
        await disk.remove_large(path)
    except TideError as error:
        set_aside(disk, path, error)


def set_aside(disk: Disk, path: str, cause: TideError) -> None:
    """Rename something that cannot be read. It stays in its directory, because the move of a
    directory to another parent changes its entry `..`."""
    parent, separator, _ = path.rpartition("/")
    names = (f"{parent}{separator}{_SET_ASIDE}{number}" for number in count(1))
    new_path = next(name for name in names if not disk.exists(name))
    disk.rename(path, new_path)
    log.warning("%s is renamed to %s, and not used any more: %s", path, new_path, cause)


def is_set_aside(name: str) -> bool:
    """Whether ``set_aside`` has given this name."""
    return name.startswith(_SET_ASIDE)
