"""Files that an ordinary mount and the offline laptop both change, and the causes of conflicts."""

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import NamedTuple

from ......client.coda.disconnected.conflicts import Kind
from ......fs import local_paths
from ......fs.messages.mount import ConflictEntry
from ....testbed.time_source import now_s
from ...checkers import excused
from ...checkers.delivery import faults_near
from ...checkers.exposure import STALE_MAX_S
from ...checkers.offline_edits import HAS_CAUSE, Document, Edit, EditAction
from ...model import Setting, ViolationError, WorkloadStep
from ..catalogue import MIXED
from . import control
from .actor import MixedActor, OpenDirectory, any_size, content_of, label_of
from .layout import DOCUMENTS, FILES

PLACE = FILES / DOCUMENTS
ACTIVE = 6
"""The number of documents that are edited at a time."""
EDITS_MAX = 10
"""A document is then left alone, so that a fault makes only a short history undecidable."""
ACTIONS = {
    EditAction.OVERWRITE: 10,
    EditAction.REPLACE: 5,
    EditAction.REMOVE: 2,
    EditAction.RENAME: 1,
}
RACES = errno.ENOENT, errno.EEXIST, errno.ESTALE
"""The errors of a call whose name the other mount has just changed."""
_NAME = re.compile(r"doc-\d+")


def document_in(path: str) -> str:
    """The document to which a name, a temporary name or a conflict copy belongs; empty if none."""
    found = _NAME.search(os.path.basename(path))
    return found[0] if found else ""


class Documents:
    """The documents of a round. ``owners``: the ordinary mounts."""

    def __init__(self, owners: list[MixedActor]) -> None:
        self.all: list[Document] = []
        self._stale: list[tuple[Document, WorkloadStep, float]] = []
        self._numbers = count(1)
        self._versions = count(1)
        self._owners = [owners[at % len(owners)] for at in range(max(ACTIVE, len(owners)))]
        self._active = [self._new(owner) for owner in self._owners]

    def _new(self, owner: MixedActor) -> Document:
        stale_s = STALE_MAX_S if owner.worker.mount.mode == "nfs" else 0
        document = Document(f"doc-{next(self._numbers)}", stale_s, [], owner.worker.ledger, PLACE)
        self.all.append(document)
        return document

    def create(self) -> None:
        """Write the first version of each document."""
        for owner, document in zip(self._owners, self._active, strict=True):
            self._edit(owner, document)

    def cache(self, laptop: MixedActor) -> None:
        """Read the documents, so that the laptop can edit them offline."""
        for document in [*self._active]:
            self._read(laptop, document)

    def edit(self, actor: MixedActor) -> None:
        """Edit one document. The laptop must be offline."""
        slots = [at for at, owner in enumerate(self._owners) if actor.is_laptop or owner is actor]
        slot = actor.rng.choice(slots)
        document = self._active[slot]
        was_interrupted = any(
            not (edit.delivery.is_complete or edit.delivery.is_void)
            and edit.delivery.step.ended_s is not None
            for edit in document.edits
        )
        if not actor.is_laptop and (was_interrupted or len(document.edits) >= EDITS_MAX):
            document = self._active[slot] = self._new(actor)
        self._edit(actor, document)

    def check_errors(self) -> None:
        """Check the calls that have failed with ESTALE, once all edits have arrived."""
        for document, step, since_s in self._stale:
            document.check_stale(step, since_s)

    @contextmanager
    def _noting_estale(self, actor: MixedActor, document: Document) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            if error.errno == errno.ESTALE:
                worker = actor.worker
                step = actor.worker.recent[-1]
                since_s = actor.cached_s if actor.is_laptop else step.began_s
                if worker.mount.mode == "coda":  # a fault can have taken the mount offline
                    near = faults_near(worker.log.faults(), step.began_s, now_s())
                    since_s = min([since_s, *(fault.began_s for fault in near)])
                self._stale.append((document, step, since_s))
            raise

    def _read(self, actor: MixedActor, document: Document) -> bytes | None:
        content = None
        with (
            suppress(FileNotFoundError),
            self._noting_estale(actor, document),
            actor.calls(f"read {document.name}", PLACE, None, RACES) as directory,
        ):
            content = directory.read(document.name)
        actor.worker.recent[-1].result = label_of(content)
        return content

    def _edit(self, actor: MixedActor, document: Document) -> None:
        read_s = now_s()
        old = self._read(actor, document)
        seen = None if old is None else document.writer_of(old)
        if old is not None and seen is None:
            if not actor.is_laptop:  # the file may be damaged: leave it for the check
                self._active[self._active.index(document)] = self._new(actor)
            return  # the read has overlapped a write
        action = actor.rng.choices([*ACTIONS], [*ACTIONS.values()])[0] if old else EditAction.CREATE
        number = next(self._versions)
        content = None
        if action not in (EditAction.REMOVE, EditAction.RENAME):
            content = content_of(f"version {number}", any_size(actor.rng))
        what = f"{action.value} {document.name}"
        what += f", which holds {_version(old)}" + "," * bool(content) if old else ""
        what += f" with {_version(content)}" if content else ""
        delivery = actor.plan(what, len(content or b""))
        cached_s = actor.cached_s if actor.is_laptop else None
        document.edits.append(Edit(action, delivery, read_s, seen, content, cached_s))
        with (
            self._noting_estale(actor, document),
            actor.change(delivery, PLACE, None, RACES, read_s) as directory,
        ):
            _apply(directory, action, document.name, f"{document.name}.{number}", content or b"")


def _version(content: bytes) -> str:
    return content.partition(b"\n")[0].decode()


def _apply(
    directory: OpenDirectory, action: EditAction, name: str, unique: str, content: bytes
) -> None:
    match action:
        case EditAction.CREATE:
            directory.write(name, content, 0o666)
        case EditAction.OVERWRITE:
            directory.write(name, content)
        case EditAction.REPLACE:
            directory.write(unique, content, 0o666)
            directory.rename(unique, name)
        case EditAction.REMOVE:
            directory.unlink(name)
        case EditAction.RENAME:
            directory.rename(name, unique)


class Listed(NamedTuple):
    """A conflict in the workload's directory. ``path`` is relative to that directory."""

    actor: MixedActor
    path: str
    entry: ConflictEntry
    step: WorkloadStep

    @property
    def kept(self) -> list[bytes]:
        """The refused data in the mount's cache directory, if there is any."""
        file = Path(self.entry.file)
        return [file.read_bytes()] if self.entry.file and local_paths.is_file(file) else []


def listed_by(actor: MixedActor, setting: Setting) -> list[Listed]:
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
    actor = conflict.actor
    entry = conflict.entry
    document = documents.get(document_in(conflict.path))
    if entry.kind == Kind.REFUSED:
        has_cause = conflict.path in refused
    else:
        has_cause = document is not None and document.has_concurrent_edits()
    name = document.name if document else Path(conflict.path).name.partition(".")[0]
    own = [
        delivery for delivery in actor.deliveries if name in re.split(r"[ /,]", delivery.step.what)
    ]
    if has_cause:
        return
    if doubtful := [delivery for delivery in own if delivery.is_doubtful]:
        actor.worker.ledger.use(excused.LOST_CHANGE, doubtful[-1].step.scope(conflict.path))
        return
    conflict.step.result = f"{entry.kind}: {entry.detail}"
    detail = f"{actor.name} lists a conflict for {conflict.path}, which nothing else had changed"
    steps = document.last_steps() if document else [delivery.step for delivery in own[-10:]]
    raise ViolationError(HAS_CAUSE, detail, [*steps, conflict.step], [conflict.path])
