"""What a snapshot must hold of a file that only one mount changes. Pure."""

from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from ..model import Step
from .delivery import Delivery


class State(NamedTuple):
    """The result of one change. ``content``: None if the file was removed. ``is_atomic``: no reader
    can see a part of the change."""

    delivery: Delivery
    content: bytes | None
    is_atomic: bool


@dataclass(eq=False)
class FileStates:
    """The changes of one path, in order. Initially the file does not exist."""

    states: list[State] = field(default_factory=list)

    def effective(self) -> list[State]:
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
        return any(one.is_doubtful and one.leaves_s <= until_s for one in deliveries)

    def is_stored_before(self, removal: Delivery) -> bool:
        """Whether all earlier changes had arrived when the removal or replacement began."""
        earlier = [
            state.delivery
            for state in self.effective()
            if state.delivery.step.began_s < removal.step.began_s
        ]
        return all(one.arrived_s <= removal.step.began_s for one in earlier)

    def steps(self, until_s: float, count: int = 6) -> list[Step]:
        """The last changes that began before a time."""
        steps = [state.delivery.step for state in self.effective()]
        return [step for step in steps if step.began_s <= until_s][-count:]
