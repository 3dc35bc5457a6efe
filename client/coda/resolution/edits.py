"""Notices that a program edits the local version of a conflict before reintegration has ended.

Such an edit is sent like the offline changes before it, and becomes part of the recorded version.
"""

from typing import Any

from ....fs.messages.meta import Change, Publish
from ..disconnected.conflicts import RemoteEntry
from ..disconnected.inode_numbers import InodeNumbers
from ..disconnected.local import Local
from ..disconnected.logged import entry_given_by
from ..planner.units import LocalState


def note_edit(local: Local, numbers: InodeNumbers, request: Change[Any]) -> None:
    """Mark the conflicts to whose local version a new change adds data or a name."""
    if local.conflicts.is_empty:
        return
    state, given = LocalState(local), entry_given_by(request)
    written = local.tree.names_of(request.inode) if isinstance(request, Publish) else []
    for entry in [given] if given else written:
        files = state.set_of(entry)
        above = map(local.tree.entry, state.upwards(entry[0]))
        for directory, name in filter(None, (entry, files and files.main, *above)):
            remote_name = local.log.remote_name(directory, name)
            local.conflicts.edited(RemoteEntry(numbers.to_remote(directory), remote_name))
