"""When a change was made, and when it reached the servers. Pure."""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf

from .....fs.limits import INLINE_MAX_BYTES
from ..model import Fault, Step
from .exposure import AFTERMATH_S, overlaps

UNSYNCED_S = 10
"""How long chunkservers can hold published data without syncing it, with a margin."""


@dataclass(eq=False)
class Delivery:
    """One change, which its mount has followed with fsync(2).

    ``leaves_s``: the change cannot reach the servers earlier. ``arrived_s``: the servers had
    processed it by then. ``is_complete``: all calls succeeded. ``is_void``: the first call failed,
    and changed nothing. ``is_direct``: the mount was connected throughout. ``is_doubtful``: a fault
    may have undone or damaged the change. ``syncs_data``: the file was synced, and not only its
    directory.
    """

    step: Step
    leaves_s: float
    size: int = 0
    arrived_s: float = inf
    is_complete: bool = False
    is_void: bool = False
    is_direct: bool = False
    is_doubtful: bool = False
    syncs_data: bool = True

    def overlaps(self, began_s: float, ended_s: float) -> bool:
        """Whether the change may have reached the servers within the period."""
        return self.leaves_s <= ended_s and began_s <= self.arrived_s

    def assess(self, faults: Iterable[Fault]) -> None:
        """Set ``is_doubtful``. No fault undoes a synced change (docs/reference/guarantees.md)."""
        self.is_doubtful = not (self.is_complete or self.is_void) or (
            not self.syncs_data and any(map(self._is_exposed_to, faults))
        )

    def _is_exposed_to(self, fault: Fault) -> bool:
        if self.is_void:
            return False
        ended_s = inf if fault.ended_s is None else fault.ended_s
        if fault.fills_disk and self.overlaps(fault.began_s, ended_s + UNSYNCED_S):
            return True
        if fault.loses_power and self.size > INLINE_MAX_BYTES:
            return self.overlaps(fault.began_s - UNSYNCED_S, ended_s)
        is_isolated = self.is_direct and self.step.mount in fault.isolates
        return is_isolated and self.overlaps(fault.began_s, ended_s)


def faults_near(faults: Iterable[Fault], began_s: float, ended_s: float) -> list[Fault]:
    """The faults that may have had effects within the period."""
    return [fault for fault in faults if overlaps(fault, began_s - AFTERMATH_S, ended_s)]
