"""Looks for deleted files in the trash, and restores some."""

import errno
import os
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from pathlib import Path

from .....admin.restores.trash import search
from .....terminal.exits import Failure
from ...checkers import excused
from ...checkers.excuses import Excuse
from ...checkers.exposure import AFTERMATH_S, overlaps
from ...model import Check, Fault, Verdict, ViolationError, WorkloadStep
from ..catalogue import MIXED
from .actor import MixedActor, label_of
from .layout import FILES
from .own_files import Deletion, OwnFiles

RETAINS = "a deleted or replaced file is in the trash"
RESTORES = "a file in the trash can be restored"
RECENT = 5
FREE_MIN = 0.06
"""Below 5 % of free space, the trash is purged early (docs/spec/trash.md)."""


class Trash:
    """The trash of FILES."""

    def __init__(self, files: OwnFiles) -> None:
        self._files = files
        self._found: set[Deletion] = set()

    def visit(self, actor: MixedActor, *, restores: bool) -> bool:
        """Read a file that the mount has recently deleted, as its owner and as another user. Return
        whether it was there; ``check`` decides whether it had to be."""
        recent = [
            deletion
            for deletion in self._files.deletions[actor][-RECENT:]
            if deletion.restore is None
        ]
        recent = [deletion for deletion in recent if deletion.delivery.is_complete]
        if not recent:
            return False
        deletion = actor.rng.choice(recent)
        file = deletion.file
        errors = _purge_errors(actor)
        for path in self._search(actor, FILES / file.path, errors).get(file.path, []):
            top = path.parents[file.path.count("/")]
            inside = str(path.relative_to(top))
            where = " in the trash"
            with actor.calls(f"read {inside}{where}", top, file.user, errors) as directory:
                content = directory.read(inside)
            if content == deletion.content:
                self._found.add(deletion)
                self._files.expect_denial(actor, file, top, inside, where, errors)
                if restores:
                    self._files.restore(actor, deletion, path, (*errors, errno.EXDEV))
                return True
        return False

    def _search(
        self, actor: MixedActor, below: Path, errors: Sequence[int]
    ) -> dict[str, list[Path]]:
        """The deleted versions of each path, which is relative to FILES."""
        top = actor.worker.directory
        with actor.calls(f"search the trash for {below}", FILES, None, errors):
            try:
                items = search(top / below, lambda count: None).items
            except Failure as failure:  # the mount is offline, or its client was killed
                raise OSError(errno.ENONET, str(failure)) from None
        found: dict[str, list[Path]] = {}
        for item in items:
            if not item.entry.is_directory:
                found.setdefault(str(item.original.relative_to(top / FILES)), []).append(item.path)
        return found

    def check(self, reader: MixedActor, *, may_be_full: bool) -> list[Check]:
        """Check that the trash has all that it must have. ``may_be_full``: the disks may be so full
        that the trash is purged without a fault."""
        deletions = [
            deletion for of_actor in self._files.deletions.values() for deletion in of_actor
        ]
        faults = reader.worker.log.faults()
        expected = sorted(
            filter(_is_expected, deletions), key=lambda deletion: deletion.delivery.arrived_s
        )
        required = [deletion for deletion in expected if not _excuse_for(deletion, faults)]
        errors = _purge_errors(reader)
        listed: dict[str, list[Path]] = {}
        with suppress(OSError):
            listed = self._search(reader, FILES, errors)
        for deletion in expected:
            contents = []
            what = f"look for {deletion.file.path} in the trash"
            with suppress(OSError), reader.calls(what, FILES, None, errors):
                contents += [path.read_bytes() for path in listed.get(deletion.file.path, [])]
            if deletion.content not in contents:
                if excuse := _excuse_for(deletion, faults):
                    scope = deletion.delivery.step.scope(FILES / deletion.file.path)
                    reader.worker.ledger.use(excuse, scope)
                    continue
                if may_be_full and deletion is required[0]:
                    detail = "the oldest deletion is missing: a lack of space may have purged it"
                    return [Check(MIXED, RETAINS, Verdict.UNKNOWN, 0, detail)]
                raise _missing(deletion, contents, reader.worker.recent[-1])
        restores = [
            deletion for deletion in deletions if deletion.restore and deletion.restore.is_complete
        ]
        return [
            Check(MIXED, RETAINS, Verdict.PASSED, len({*required, *self._found})),
            Check(MIXED, RESTORES, Verdict.PASSED, len(restores)),
        ]


def is_nearly_full(directory: str) -> bool:
    """Whether servers that store their data in this local directory purge the trash."""
    space = os.statvfs(directory)
    return space.f_bavail < FREE_MIN * space.f_blocks


def _purges(fault: Fault) -> bool:
    """One full disk purges the trash, although it causes no ENOSPC."""
    return fault.fills_disk or fault.kind == "disk-full"


def _purge_errors(actor: MixedActor) -> tuple[int, ...]:
    """The errors of a call on an entry that has left the trash."""
    was_full = any(map(_purges, actor.worker.log.faults()))
    return errno.ENOENT, errno.ESTALE, *[errno.EIO] * was_full


def _is_expected(deletion: Deletion) -> bool:
    return (
        deletion.delivery.is_complete
        and (deletion.restore is None or deletion.restore.is_void)
        and deletion.file.history.is_stored_before(deletion.delivery)
    )


def _excuse_for(deletion: Deletion, faults: Sequence[Fault]) -> Excuse | None:
    delivery = deletion.delivery
    if any(
        _purges(fault) and overlaps(fault, delivery.leaves_s - AFTERMATH_S, inf) for fault in faults
    ):
        return excused.PURGED
    states = deletion.file.history.states
    earlier = (
        state.delivery for state in states if state.delivery.step.began_s <= delivery.step.began_s
    )
    return excused.LOST_CHANGE if any(previous.is_doubtful for previous in earlier) else None


def _missing(deletion: Deletion, contents: list[bytes], look: WorkloadStep) -> ViolationError:
    look.result = ", ".join(map(label_of, contents)) or "not there"
    step = deletion.delivery.step
    detail = (
        f"{deletion.file.path} held {label_of(deletion.content)} when {step.mount} deleted or"
        " replaced it, and the trash lacks that version"
    )
    return ViolationError(
        RETAINS,
        detail,
        [*deletion.file.history.steps(step.began_s), look],
        [FILES / deletion.file.path],
    )
