"""When changes reached the servers, and what a snapshot must therefore hold of a file that only
one mount changes. Does no I/O."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from .....fs.limits import INLINE_MAX_BYTES
from ..model import Fault, WorkloadStep
from .costs import Harm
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
    directory. ``directory``: where the change is made.
    """

    step: WorkloadStep
    leaves_s: float
    size: int = 0
    arrived_s: float = inf
    is_complete: bool = False
    is_void: bool = False
    is_direct: bool = False
    is_doubtful: bool = False
    syncs_data: bool = True
    directory: str = "."

    def overlaps(self, began_s: float, ended_s: float) -> bool:
        """Whether the change may have reached the servers within the period."""
        return self.leaves_s <= ended_s and began_s <= self.arrived_s

    def assess(self, faults: Iterable[Fault]) -> None:
        """Set ``is_doubtful``. No fault undoes a synced change (docs/spec/guarantees.md)."""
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
        is_isolated = self.is_direct and fault.harms(self.step.mount, Harm.DELAY, self.directory)
        return is_isolated and self.overlaps(fault.began_s, ended_s)


def faults_near(faults: Iterable[Fault], began_s: float, ended_s: float) -> list[Fault]:
    """The faults that may have had effects within the period."""
    return [fault for fault in faults if overlaps(fault, began_s - AFTERMATH_S, ended_s)]


class ChangeResult(NamedTuple):
    """The result of one change. ``content``: None if the file was removed. ``is_atomic``: no reader
    can see a part of the change."""

    delivery: Delivery
    content: bytes | None
    is_atomic: bool


@dataclass(eq=False)
class FileStates:
    """The changes of one path, in order. Initially the file does not exist."""

    states: list[ChangeResult] = field(default_factory=list)

    def effective(self) -> list[ChangeResult]:
        """The changes that may have had an effect."""
        return [state for state in self.states if not state.delivery.is_void]

    def possible(
        self, began_s: float, ended_s: float, *, if_intact: bool = False
    ) -> list[bytes | None] | None:
        """The contents that the servers can have had at some instant of the period; None if the
        file can have had any content. ``if_intact``: assume that no fault has damaged a change, and
        that a failed change has had its whole effect or none."""
        found: list[bytes | None] = [None]
        for state in self.effective():
            delivery = state.delivery
            if delivery.leaves_s > ended_s:
                break
            has_arrived = delivery.arrived_s < began_s
            if (delivery.is_doubtful and not if_intact) or not (has_arrived or state.is_atomic):
                return None
            found = (
                [state.content] if has_arrived and delivery.is_complete else [*found, state.content]
            )
        return found

    def shows_damage(self, content: bytes | None, began_s: float, ended_s: float) -> bool:
        """Whether only a fault can explain that the servers had this content in the period."""
        intact = self.possible(began_s, ended_s, if_intact=True)
        return intact is not None and content not in intact

    def is_doubtful(self, until_s: float = inf) -> bool:
        """Whether a fault may have damaged a change that can have left its mount by then."""
        deliveries = (state.delivery for state in self.states)
        return any(delivery.is_doubtful and delivery.leaves_s <= until_s for delivery in deliveries)

    def is_stored_before(self, removal: Delivery) -> bool:
        """Whether all earlier changes had arrived when the removal or replacement began."""
        earlier = [
            state.delivery
            for state in self.effective()
            if state.delivery.step.began_s < removal.step.began_s
        ]
        return all(delivery.arrived_s <= removal.step.began_s for delivery in earlier)

    def steps(self, until_s: float, count: int = 6) -> list[WorkloadStep]:
        """The last changes that began before a time."""
        steps = [state.delivery.step for state in self.effective()]
        return [step for step in steps if step.began_s <= until_s][-count:]
