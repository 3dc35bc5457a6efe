"""Decides whether data gets readers whom a private directory has excluded. Does no I/O.

A file of mode 644 in a directory of mode 700 is private. Reintegration (`coda/planner/privacy.py`)
and the replay rule (`modlog/readers.py`) each gather their facts, and ask here.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from .permissions import Permissions


class Enclosing(NamedTuple):
    """A directory that the author of some data has seen above it."""

    seen: Permissions
    now: Permissions | None
    """None: the data has a name that is not below the directory."""

    @property
    def still_protects(self) -> bool:
        return self.now is not None and not self.now.exceeds(self.seen)


def is_private(directory: Permissions) -> bool:
    """Whether a directory may exclude some users."""
    return directory.has_unknown_acl or not directory.is_public


def loses_protection(left: Iterable[Permissions], remaining: Sequence[Permissions] = ()) -> bool:
    """Whether data gets more readers without the directories ``left``. ``remaining``: those of its
    inode and of the directories above it on which the caller can rely."""
    return any(
        all(_admits_more(protection, directory) for protection in remaining)
        for directory in filter(is_private, left)
    )


def has_escaped(enclosure: Iterable[Enclosing], remaining: Sequence[Permissions] = ()) -> bool:
    """Whether data has readers whom its author saw excluded: a private directory has more readers
    now, or is not above the data any more. ``remaining``: see ``loses_protection``."""
    lifted = (directory.seen for directory in enclosure if not directory.still_protects)
    return loses_protection(lifted, remaining)


def _admits_more(protection: Permissions, directory: Permissions) -> bool:
    """Whether a file or a directory may admit users whom ``directory`` excludes."""
    return protection.has_unknown_acl or directory.has_unknown_acl or protection.exceeds(directory)
