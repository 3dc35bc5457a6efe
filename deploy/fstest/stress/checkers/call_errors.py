"""Which errors of calls a fault explains (docs/spec/guarantees.md, "Errors"). Does no I/O."""

import errno
from collections.abc import Sequence
from math import inf
from pathlib import PurePath
from typing import NamedTuple

from ..model import Fault, StressMount
from . import excused
from .excuses import Excuse
from .exposure import AFTERMATH_S, RECOVERY_S, overlaps

NO_ERRORS = "calls fail only as the faults allow"
"""The guarantee that every workload checks."""


class EndedCall(NamedTuple):
    """A call that has just ended. See ``Worker.operation`` for the fields."""

    file: str
    began_s: float
    reports: bool = False
    syncs_since_s: float = inf


class CallErrors:
    """The errors of one application on one mount."""

    def __init__(self, mount: StressMount) -> None:
        self._mount = mount
        self._first_use_s: dict[str, float] = {}
        self._reported: set[tuple[float, str]] = set()
        """The start of a fault, and a file that has reported a loss by that fault."""

    def note_use(self, call: EndedCall) -> None:
        """Record that later faults can affect the call's file and the directories above it."""
        if call.file not in self._first_use_s:
            for path in (call.file, *PurePath(call.file).parents):
                self._first_use_s.setdefault(str(path), call.began_s)

    def explains(self, error: int, call: EndedCall, faults: Sequence[Fault]) -> bool:
        """Whether ``accept`` would find an excuse."""
        return bool(self._during(error, call, faults) or self._unreported(error, call, faults))

    def accept(self, error: int, call: EndedCall, faults: Sequence[Fault]) -> Excuse | None:
        """Return the excuse for an errno. After its repair, a fault excuses one error per file."""
        if excuse := self._during(error, call, faults):
            return excuse
        unreported = self._unreported(error, call, faults)
        self._reported.update((fault.began_s, call.file) for fault in unreported)
        return excused.LATE_ERROR if unreported else None

    def _during(self, error: int, call: EndedCall, faults: Sequence[Fault]) -> Excuse | None:
        if error == errno.ENONET and self._mount.mode == "coda":
            is_near = any(overlaps(fault, call.began_s - AFTERMATH_S, inf) for fault in faults)
            return excused.NOT_CACHED if is_near else None
        for fault in faults:
            if self._causes(fault, error, call) and overlaps(fault, call.began_s - RECOVERY_S, inf):
                return excused.FULL_DISK if error == errno.ENOSPC else excused.EXPIRED
            if _fails_sync(fault, error, call) and overlaps(fault, call.began_s, inf):
                return excused.LATE_ERROR
        return None

    def _unreported(self, error: int, call: EndedCall, faults: Sequence[Fault]) -> list[Fault]:
        used_s = self._first_use_s.get(call.file, call.began_s)
        return [
            fault
            for fault in faults
            if (call.reports and self._causes(fault, error, call))
            or _fails_sync(fault, error, call)
            if overlaps(fault, used_s - RECOVERY_S, inf)
            and (fault.began_s, call.file) not in self._reported
        ]

    def _causes(self, fault: Fault, error: int, call: EndedCall) -> bool:
        if error == errno.ENOSPC:
            return fault.fills_disk
        return error == errno.EIO and self._fails(fault, call)

    def _fails(self, outage: Fault, call: EndedCall) -> bool:
        """All changes of a process fail once it has lost a lock (docs/spec/locks.md)."""
        mount = self._mount.name
        is_fenced = any(file in self._first_use_s for file in outage.lost_locks(mount))
        return is_fenced or outage.fails_calls(mount, call.file, call.began_s)

    def still_explains(self, error: int, call: EndedCall, fault: Fault) -> bool:
        """Whether a fault that ``explains`` an error does so after its costs are known."""
        return error != errno.EIO or fault.loses_power or self._fails(fault, call)


def _fails_sync(fault: Fault, error: int, call: EndedCall) -> bool:
    """A sync reports data that a power loss has destroyed, unless the mount can write it again."""
    is_exposed = call.syncs_since_s < inf and overlaps(fault, call.syncs_since_s, inf)
    return error == errno.EIO and fault.loses_power and is_exposed
