"""Checks a file to which several mounts have appended records. Does no I/O."""

import re
import zlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from math import inf

from ..model import ViolationError, WorkloadStep
from . import excused
from .costs import Harm
from .exposure import ExposedChange, Exposure

INTACT = "appended records are intact, and appear once"
COMPLETE = "no appended record is lost"
ORDERED = "appended records are in the order of their writes"
_RECORD = re.compile(rb"(<(\d+) [\d.]* )([0-9a-f]{8})>\n")


def record(number: int, padding: int) -> bytes:
    """A line of text with a checksum. The padding repeats the number, so that it differs from
    that of other records."""
    body = b"<%d %s " % (number, (b"%d." % number * padding)[:padding])
    return body + b"%08x>\n" % zlib.crc32(body)


@dataclass
class Append:
    """One write of a record. ``closed``: None until the close of its descriptor has succeeded."""

    number: int
    size: int
    step: WorkloadStep
    change: ExposedChange
    closed: WorkloadStep | None = None


@dataclass
class ReadContents:
    """A file as the step ``read`` has returned it."""

    name: str
    data: bytes
    read: WorkloadStep


class AppendChecker:
    """Checks the appends to one file against the guarantees of ``mode``."""

    def __init__(self, appends: Iterable[Append], mode: str, exposure: Exposure) -> None:
        self._appends = {append.number: append for append in appends}
        self._mode = mode
        self._exposure = exposure

    def check(self, file: ReadContents, conflict_copies: Sequence[ReadContents] = ()) -> int:
        """Return the number of records in the file, or raise ViolationError."""
        found = self._check_version(file)
        in_copies = {number for copy in conflict_copies for number in self._check_version(copy)}
        for append in self._appends.values():
            if append.number in found:
                continue
            if append.number in in_copies and self._may_conflict(append.change):
                self._exposure.ledger.use(excused.OFFLINE, append.step.scope(file.name))
            elif self._may_be_lost(append):
                self._exposure.excuse_loss(file.name, append.change, append.step)
            else:
                steps = [append.step, *([append.closed] if append.closed else []), file.read]
                detail = f"record {append.number} is not in {file.name}"
                raise ViolationError(COMPLETE, detail, steps, [file.name])
        return len(found)

    def _may_conflict(self, change: ExposedChange) -> bool:
        return change.mount.mode == "coda" and not self._exposure.is_certain(change)

    def _may_follow(self, change: ExposedChange, later: Append) -> bool:
        """After an outage, an uncommitted append goes to the new end of a file that another client
        has changed ("Appends" in docs/spec/locks.md)."""
        conflicts = replace(self._exposure, least=Harm.CONFLICT).isolations(change)
        return change.failed or (bool(conflicts) and later.step.began_s < change.committed_s)

    def _may_be_lost(self, append: Append) -> bool:
        change = append.change
        if self._exposure.is_retained(change, append.step):
            return False
        if change.failed or self._exposure.storage_faults(change):
            return True
        if change.mount.mode != "coda":
            return bool(self._exposure.client_faults(change))
        # A lost session moves changes to the offline log.
        return bool(self._exposure.kills(change.mount, change.began_s, change.committed_s))

    def _check_version(self, file: ReadContents) -> set[int]:
        found: dict[int, Append] = {}
        gaps = []
        end = 0
        for match in _RECORD.finditer(file.data):
            append = self._appends.get(int(match[2]))
            if append is None or int(match[3], 16) != zlib.crc32(match[1]):
                continue
            if append.number in found:
                detail = f"record {append.number} is in {file.name} twice"
                raise ViolationError(INTACT, detail, [append.step, file.read], [file.name])
            found[append.number] = append
            gaps.append((end, file.data[end : match.start()]))
            end = match.end()
        gaps.append((end, file.data[end:]))
        missing = [append for append in self._appends.values() if append.number not in found]
        self._check_gaps(file, gaps, missing)
        self._check_order(file, found.values())
        return set(found)

    def _check_gaps(
        self, file: ReadContents, gaps: list[tuple[int, bytes]], missing: list[Append]
    ) -> None:
        """A failure of storage can leave a part of a record, but no fault leaves zeros."""
        lost = [append for append in missing if self._may_be_lost(append)]
        spare = sum(append.size for append in lost)
        may_tear = any(self._exposure.storage_faults(append.change) for append in lost)
        for offset, gap in gaps:
            spare -= len(gap)
            if spare < 0 or 0 in gap or (gap and not may_tear):
                detail = (
                    f"{len(gap)} bytes at offset {offset} of {file.name} are no record:"
                    f" {gap[:40]!r}"
                )
                steps = [append.step for append in missing if b"<%d " % append.number in gap]
                raise ViolationError(INTACT, detail, [*steps[:3], file.read], [file.name])

    def _check_order(self, file: ReadContents, appends: Iterable[Append]) -> None:
        """No record may follow the record of a write that began after it had taken effect."""
        last_of: dict[str, Append] = {}
        newest: Append | None = None
        for append in appends:
            own = last_of.get(append.step.mount)
            last_of[append.step.mount] = append
            if own and own.step.began_s > append.step.began_s:
                raise _reordered(file, [append.step], append, own)
            may_conflict = self._may_conflict(append.change)
            effective = append.closed if self._mode in ("nfs", "coda") else append.step
            effective_s = (effective.ended_s if effective else None) or inf
            if effective and newest and effective_s < newest.step.began_s:
                if not (may_conflict or self._may_follow(append.change, newest)):
                    steps = [append.step, *([] if effective is append.step else [effective])]
                    raise _reordered(file, steps, append, newest)
                self._exposure.excuse_loss(file.name, append.change, append.step)
            if not may_conflict and (newest is None or append.step.began_s > newest.step.began_s):
                newest = append


def _reordered(
    file: ReadContents, steps: list[WorkloadStep], first: Append, second: Append
) -> ViolationError:
    detail = f"{file.name} has record {second.number} before the earlier record {first.number}"
    return ViolationError(ORDERED, detail, [*steps, second.step, file.read], [file.name])
