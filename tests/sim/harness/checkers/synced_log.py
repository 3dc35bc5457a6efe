"""The model of a log whose writers call fsync(2) after their appends.

The file is a fixed header, followed by records. A rotation truncates it to the header. Unlike the
journal of ``appenders.py``, it can be checked as of any period: for a read, a snapshot or a backup.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from enum import Enum, auto
from math import inf

from tidefs.client.salvage.changes import Outcome
from tidefs.deploy.fstest.stress.checkers.appended import (
    Append,
    AppendChecker,
    ReadContents,
    record,
)
from tidefs.deploy.fstest.stress.checkers.exposure import ExposedChange, Exposure
from tidefs.deploy.fstest.stress.model import StressMount, WorkloadStep

from ..user import as_text
from .conditions import ViolationError
from .expiries import Expiries, Loss
from .model import Path
from .steps import Steps


class Style(Enum):
    """How the writers of a log find its end."""

    APPEND = auto()
    """With O_APPEND."""
    LOCKED = auto()
    """Under a lock, with O_APPEND or with pwrite(2) at the size."""
    SOLE = auto()
    """With pwrite(2) at the size. Only one application writes."""


@dataclass
class Rotation:
    """A truncation, which takes effect between these times. ``is_certain``: it has done so."""

    began_s: float
    ended_s: float = inf
    is_certain: bool = False


class SyncedLog:
    """One log, and all that its writers and readers have been told."""

    def __init__(self, path: Path, style: Style, header_bytes: int) -> None:
        self.path = path
        self.style = style
        self.header = b"\n".rjust(header_bytes, b"#") if header_bytes else b""
        """It is a line, so that late records follow those of other mounts."""
        self.inode = 0
        self.written_bytes = header_bytes
        self.writer = ""
        """The host that has appended last. The others stand by."""
        self.active_s = -inf
        self._steps = Steps()
        self._appends: dict[bytes, Append] = {}
        self._rotations: list[Rotation] = []
        self._sizes: list[tuple[WorkloadStep, int]] = []

    def now_s(self) -> float:
        """The time. Each call returns a later one."""
        return self._steps.now("", "").began_s

    # --- writers -------------------------------------------------------------------------------

    def attempt(self, writer: str, host: str, padding: int) -> bytes:
        """A record that is about to be appended. It counts as failed until it is acknowledged."""
        number = len(self._appends)
        data, step = record(number, padding), self._steps.now(writer, f"append {number}")
        change = ExposedChange(StressMount(host, "", ""), step.began_s, failed=True)
        self._appends[data] = Append(number, len(data), step, change)
        self.written_bytes += len(data)
        return data

    def acknowledge(self, records: Iterable[bytes]) -> None:
        """Record that an fsync(2) has covered these records. No fault excuses their loss."""
        for append in map(self._appends.__getitem__, records):
            append.closed = self._steps.now(append.step.mount, "fsync")

    def rotate(self) -> Rotation:
        """A truncation that is about to be requested."""
        self._rotations.append(Rotation(self.now_s()))
        return self._rotations[-1]

    def roll_back(self, to_s: float) -> None:
        """Record that a backup of this time was restored: nothing later is promised any more."""
        self._sizes = [one for one in self._sizes if one[0].ended_s < to_s]
        for append in self._appends.values():
            if not _is_acknowledged(append, to_s):
                append.closed = None

    # --- checks --------------------------------------------------------------------------------

    def synced_size(self, since_s: float | None = None) -> int:
        """The size that the log has had at least, since this time or now."""
        now_s = self.now_s()
        due = (one for one in self._appends.values() if self._is_due(one, since_s or now_s, now_s))
        return len(self.header) + sum(one.size for one in due)

    def check_size(self, size: int, began_s: float, host: str) -> None:
        """Check the result of an fstat(2) that has begun at this time, and returns now."""
        now_s = self.now_s()
        if size < (least := self.synced_size(began_s)):
            raise ViolationError(f"{self._name} has {size} bytes on {host}, but {least} are synced")
        for step, seen in self._sizes:
            if size < seen and step.ended_s < began_s and not self._rotates(step.began_s, now_s):
                raise ViolationError(
                    f"the size of {self._name} goes back: {step.mount} saw {seen} at"
                    f" {step.ended_s:.3f} s, and {host} sees {size}"
                )
        if not self._has_unsynced(host, began_s):  # a crash can take back what a mount buffers
            self._sizes.append((WorkloadStep(host, "fstat", began_s, now_s), size))

    def check(self, name: str, data: bytes, period: tuple[float, float], faults: Exposure) -> None:
        """Check the contents that the log has had at some time in a period."""
        began_s, ended_s = period
        if not data.startswith(self.header):
            raise ViolationError(f"{name} has lost its header: it has {len(data)} bytes")
        rotated_s = max(
            (one.began_s for one in self._rotations if one.is_certain and one.ended_s < began_s),
            default=-inf,
        )
        possible = []
        for append in self._appends.values():
            if self._is_due(append, began_s, ended_s):
                possible.append(replace(append, change=_synced(append.change)))
            elif append.step.began_s < ended_s and not _is_acknowledged(append, rotated_s):
                possible.append(append)
        # The records of different writers are ordered by their acknowledgements, as in mode nfs.
        read = WorkloadStep(name, "read", began_s, ended_s)
        AppendChecker(possible, "nfs", faults).check(
            ReadContents(name, data[len(self.header) :], read)
        )

    def check_reports(self, expiries: Expiries) -> None:
        """No mount may have reported synced data as lost."""
        for host, losses in expiries.losses.items():
            for loss in losses:
                change = loss.change
                is_lost = change.what == "write" and change.outcome is Outcome.LOST
                if is_lost and change.inode == self.inode:
                    self._check_report(host, loss)

    def _check_report(self, host: str, loss: Loss) -> None:
        report = f"{host} reports at {loss.at_s:.3f} s the loss of synced data of {self._name}"
        if not self._has_unsynced(host, loss.at_s):
            raise ViolationError(f"{report}: it has written nothing else")
        for data, append in self._appends.items():
            is_saved = any(data in piece for _, piece in loss.change.pieces)
            if is_saved and _is_acknowledged(append, loss.at_s):
                raise ViolationError(f"{report}: record {append.number}")

    @property
    def _name(self) -> str:
        return as_text(self.path)

    def _is_due(self, append: Append, began_s: float, ended_s: float) -> bool:
        """Whether the log has a record throughout a period."""
        return _is_acknowledged(append, began_s) and not self._rotates(append.step.began_s, ended_s)

    def _rotates(self, began_s: float, ended_s: float) -> bool:
        return any(one.began_s < ended_s and began_s < one.ended_s for one in self._rotations)

    def _has_unsynced(self, host: str, at_s: float) -> bool:
        """Whether a host has written a record that was not acknowledged at this time."""
        return any(
            one.change.mount.name == host and not _is_acknowledged(one, at_s)
            for one in self._appends.values()
        )


def _is_acknowledged(append: Append, by_s: float) -> bool:
    return append.closed is not None and append.closed.began_s < by_s


def _synced(change: ExposedChange) -> ExposedChange:
    return replace(change, failed=False, synced_s=-inf)
