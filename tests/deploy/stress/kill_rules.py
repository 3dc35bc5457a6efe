"""The crash model for a kill of the client, after which the next mount replays the journal.

``tidefs crash-test`` also covers a power loss of the client's machine, so it permits more states.
"""

from tidefs.client import call_trace as trace
from tidefs.deploy.fstest.stress.crash_states.model.changes import NEVER
from tidefs.deploy.fstest.stress.crash_states.model.edits import DataEdit, Grow, Resize
from tidefs.deploy.fstest.stress.crash_states.model.persistence import changes_in_mode


def changes_after_kill(run, mode):
    """A change is certain when its call has returned, and data when its file is closed."""
    changes = changes_in_mode(run, mode)
    for change in reversed(changes):
        change.certain_at = min(change.certain_at, _acknowledged_at(run, mode, change))
        for needed in map(changes.__getitem__, change.needs):
            needed.certain_at = min(needed.certain_at, change.certain_at)
    return changes


def _acknowledged_at(run, mode, change):
    data = [edit for edit in change.edits if isinstance(edit, DataEdit | Grow)]
    if not data or (isinstance(data[0], Resize) and not mode.session_semantics):
        return change.call
    handle = getattr(run.calls[change.call].record, "handle", None)
    for at, call in enumerate(run.calls[change.call :], change.call):
        if isinstance(call.record, trace.Closed) and call.record.handle == handle:
            return at
    return NEVER
