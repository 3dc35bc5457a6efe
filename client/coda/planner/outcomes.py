"""The result of planning: requests for the servers, and what to record once they are applied."""

from typing import Any, NamedTuple

import msgspec

from ....fs.attributes import Attributes
from ....fs.messages.meta import Change
from ....fs.messages.modlog import Ancestor
from ..disconnected.conflicts import Conflict, RemoteEntry
from ..disconnected.records import Base


class Step(NamedTuple):
    """One request, with remote inode numbers, for the logged change ``change``.

    ``inode``, ``ancestors``: see ``BatchedChange``. ``source``: the local file whose data a Publish
    sends. ``appended_from``: only the data from this offset on is sent, behind the remote data.
    """

    change: int
    time_ns: int
    request: Change[Any]
    inode: int = 0
    source: int = 0
    appended_from: int | None = None
    ancestors: tuple[Ancestor, ...] = ()


class Listed(msgspec.Struct, array_like=True, frozen=True):
    """A new conflict. ``ancestor``: the base whose contents it refers to. ``retained``: the local
    file whose data moves to the quarantine."""

    conflict: Conflict
    ancestor: Attributes | None = None
    retained: int = 0


class Effects(msgspec.Struct, array_like=True):
    """Updates of the journal, by local inode numbers. They are stored before the steps are sent."""

    changes: list[int] = []
    """The changes that leave the log."""
    numbers: list[tuple[int, int]] = []
    """New remote numbers; 0: the local inode no longer stands for a remote one."""
    names: list[tuple[int, bytes, bytes]] = []
    """See ``OfflineLog.renamed``."""
    bases: list[tuple[Base, bool]] = []
    """New bases, each with whether it has the remote permissions."""
    conflicts: list[Listed] = []
    moved_copies: list[tuple[RemoteEntry, RemoteEntry | None, str]] = []
    """See ``Conflicts.moved``."""
    diverged: list[int] = []
    """The directories whose remote entries differ from the local ones."""
    forked: list[tuple[int, bytes]] = []
    """The entries of a file set that now has a conflict name."""
    refused_entries: list[tuple[int, int, bytes]] = []
    """See ``Tree.set_refused_entry``."""


class Outcome(NamedTuple):
    """What becomes of one logged change. ``unit``: the position of its unit in the plan."""

    unit: int
    steps: list[Step]
    effects: Effects
