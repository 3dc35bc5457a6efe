"""Checks that every listed conflict has a cause."""

import re
from pathlib import Path
from typing import NamedTuple

from ......client.coda.disconnected.conflicts import Kind
from ......fs.messages.mount import ConflictEntry
from ...checkers import excused
from ...checkers.offline_edits import HAS_CAUSE, Document
from ...model import Setting, Step, ViolationError
from ..catalogue import MIXED
from . import control
from .actor import Actor
from .documents import document_in


class Listed(NamedTuple):
    """A conflict in the workload's directory. ``path`` is relative to that directory."""

    actor: Actor
    path: str
    entry: ConflictEntry
    step: Step

    @property
    def kept(self) -> list[bytes]:
        """The refused data in the mount's cache directory, if there is any."""
        file = Path(self.entry.file)
        return [file.read_bytes()] if self.entry.file and file.is_file() else []


def listed_by(actor: Actor, setting: Setting) -> list[Listed]:
    """The conflicts of one mount."""
    prefix = f"/{setting.directory}/{MIXED}/"
    with actor.worker.operation("list the conflicts") as step:
        entries = control.conflicts_of(actor.worker.mount)
    return [
        Listed(actor, entry.path.removeprefix(prefix), entry, step)
        for entry in entries
        if entry.path.startswith(prefix)
    ]


def check_cause(conflict: Listed, documents: dict[str, Document], refused: set[str]) -> None:
    """Raise ViolationError if neither another mount's change, a quota nor a fault explains the
    conflict. ``refused``: the files whose writers have received EDQUOT."""
    actor, entry = conflict.actor, conflict.entry
    document = documents.get(document_in(conflict.path))
    if entry.kind == Kind.REFUSED:
        has_cause = conflict.path in refused
    else:
        has_cause = document is not None and document.has_concurrent_edits()
    name = document.name if document else Path(conflict.path).name.partition(".")[0]
    own = [one for one in actor.deliveries if name in re.split(r"[ /,]", one.step.what)]
    if has_cause:
        return
    if doubtful := [one for one in own if one.is_doubtful]:
        actor.worker.ledger.use(excused.LOST_CHANGE, doubtful[-1].step.scope(conflict.path))
        return
    conflict.step.result = f"{entry.kind}: {entry.detail}"
    detail = f"{actor.name} lists a conflict for {conflict.path}, which nothing else had changed"
    steps = document.last_steps() if document else [one.step for one in own[-10:]]
    raise ViolationError(HAS_CAUSE, detail, [*steps, conflict.step], [conflict.path])
