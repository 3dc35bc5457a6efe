"""Finds the removals that may be sent before held changes (`holds.py`). Pure.

A file or directory that was created after the last held change is *transient*: it is neither the
source of the held data, nor the lock under which that was written. Lock files and swap files
would otherwise stay on the servers for as long as the hold lasts.
"""

from collections import OrderedDict
from collections.abc import Set

from ....fs.messages.meta import RemoveDirectory, Unlink
from ..disconnected.control_directories import Role
from ..planner.units import Item, LocalState

REMEMBERED_MAX = 10_000
"""The removal of an inode waits if so many others were created after it."""


class Transients:
    """The recent creations of one mount, including those that have left the log."""

    def __init__(self) -> None:
        self._created: OrderedDict[int, int] = OrderedDict()
        self._held_until = 0
        """No change from this number on was held, or merged into a held one."""

    def examined(self, item: Item) -> None:
        """Record a change before it is sent or held."""
        if item.change.made:
            self._created[item.change.made] = item.number
            if len(self._created) > REMEMBERED_MAX:
                self._created.popitem(last=False)

    def note_held(self, item: Item) -> None:
        """Record a held change."""
        self._held_until = max(self._held_until, item.number + 1, item.change.until)

    def is_removed_by(self, state: LocalState, item: Item, held: Set[int]) -> bool:
        """Whether a change removes a transient inode, or the lock file of a repository."""
        request = item.request
        if not isinstance(request, Unlink | RemoveDirectory):
            return False
        place = state.controls.of_entry((request.parent, request.name))
        if place is not None and place.role is Role.LOCK:
            return True
        for number in state.log.take_rewritten() & held:
            self.note_held(state.item(number))
        return self._created.get(item.subject, 0) >= self._held_until
