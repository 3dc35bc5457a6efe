"""Answers the requests of ``tidefs conflicts`` (`control.py`)."""

from collections.abc import Awaitable, Callable
from typing import Any

from ...fs.errors import Code, TideError
from ...fs.messages.base import Done, Message, Request
from ...fs.messages.mount import ConflictEntries, ConflictEntry, ListConflicts, SettleConflict
from ..client import Disconnection
from .control_lists import MountPaths, first_part


class ConflictControl:
    """The handlers of one mount, in ``answers``."""

    def __init__(self, parts: Callable[[], Disconnection], root: int, folder: str) -> None:
        """``root``: the inode at the mount point. ``folder``: the cache directory."""
        self._parts = parts
        self._root = root
        self._folder = folder
        self.answers: dict[type[Request[Any]], Callable[[Any], Message | Awaitable[Message]]] = {
            ListConflicts: self._list_conflicts,
            SettleConflict: self._settle,
        }

    def _list_conflicts(self, request: ListConflicts) -> ConflictEntries:
        paths = MountPaths(self._parts().local.tree.path(self._root).rstrip("/"))
        later = (
            ConflictEntry(
                number,
                one.kind,
                paths.shown(one.path),
                paths.shown(one.ours) if one.ours.startswith("/") else "",
                one.detail,
                one.time_ns,
                f"{self._folder}/{one.ours}" if one.ours and not one.ours.startswith("/") else "",
                f"{self._folder}/{one.base}" if one.base else "",
            )
            for number, one in self._parts().local.conflicts.all()
            if number > request.after
        )
        return ConflictEntries(*first_part(later, lambda one: one.path + one.ours + one.detail))

    def _settle(self, request: SettleConflict) -> Done:
        local, ancestors = self._parts().local, self._parts().containers.ancestors
        conflict = local.conflicts.get(request.number)
        if conflict is None or not local.conflicts.resolved(request.number):
            raise TideError(Code.NO_ENTRY, f"conflict {request.number}")
        local.journal.commit()
        if ancestors is not None and conflict.base not in local.conflicts.bases():
            ancestors.release(conflict.base)
        return Done()
