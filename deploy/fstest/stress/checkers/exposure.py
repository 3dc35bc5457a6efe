"""Which faults can lose a change that its caller believes to have made. Does no I/O.

The rules are those of "File data" and "Write-back" in ``docs/spec/guarantees.md``.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from math import inf

from .....fs.limits import NFS_TTL_MAX_MS
from ..model import Fault, StressMount, WorkloadStep
from . import excused
from .costs import Harm
from .excuses import Excuse, ExcuseLedger

WHOLE_FILE_MODES = ("afs", "coda")
SESSION_EXPIRY_S = 13.0
RECOVERY_S = 5.0
"""How long after the repair of a fault a session can still expire, because its client has not
reconnected, or the leader still takes a disk for full."""
AFTERMATH_S = 15.0
"""How long a fault can have any effect after its repair: a session lease, and a margin."""
STALE_MAX_S = NFS_TTL_MAX_MS / 1000 + 5
"""How long mode ``nfs`` can show old names and attributes, with a margin."""


@dataclass
class ExposedChange:
    """The progress of a change to stable storage. A time is infinite until the state is reached.

    ``committed_s``: the change survives the failure of its client. ``synced_s``: it survives a
    power loss of the servers. ``failed``: a call on the mount failed before the change was
    committed, and that error may have reported the loss of the change. ``file``: what it changes.
    """

    mount: StressMount
    began_s: float
    committed_s: float = inf
    synced_s: float = inf
    failed: bool = False
    file: str = "."


def overlaps(fault: Fault, began_s: float, ended_s: float) -> bool:
    """Whether the fault lasted at some time in the period."""
    return fault.began_s <= ended_s and (fault.ended_s is None or began_s <= fault.ended_s)


@dataclass(frozen=True)
class Exposure:
    """The faults of a round. ``was_connected``: whether a mount, by name, is known to have worked
    online throughout a period. ``ledger`` receives the excuses that checkers need. ``least``: an
    outage counts for a file only if it has done this harm to the file."""

    faults: Sequence[Fault] = ()
    was_connected: Callable[[str, float, float], bool] = lambda mount, began_s, ended_s: True
    ledger: ExcuseLedger = field(default_factory=ExcuseLedger)
    least: Harm = Harm.DELAY

    def kills(self, mount: StressMount, began_s: float, ended_s: float) -> list[Fault]:
        """The faults that killed the client in the period."""
        killing = (fault for fault in self.faults if mount.name in fault.restarts)
        return [fault for fault in killing if overlaps(fault, began_s, ended_s)]

    def isolations(self, change: ExposedChange) -> list[Fault]:
        """The outages that can have lost or delayed the change of a running client."""
        return [
            fault
            for fault in self.faults
            if fault.harms(change.mount.name, self.least, change.file)
            and overlaps(fault, change.began_s - RECOVERY_S, change.committed_s)
        ]

    def client_faults(self, change: ExposedChange) -> list[Fault]:
        """The faults that hit the client before it had committed the change."""
        kills = self.kills(change.mount, change.began_s, change.committed_s)
        return kills + self.isolations(change)

    def storage_faults(self, change: ExposedChange) -> list[Fault]:
        """The power losses and full disks before the change was synced. They endanger only data on
        chunkservers."""
        return [
            fault
            for fault in self.faults
            if (fault.loses_power or fault.fills_disk)
            and overlaps(
                fault, change.began_s - (RECOVERY_S if fault.fills_disk else 0), change.synced_s
            )
        ]

    def may_be_offline(self, change: ExposedChange) -> bool:
        """Whether the change may have gone through an offline log."""
        return not self.was_connected(change.mount.name, change.began_s, change.committed_s)

    def is_certain(self, change: ExposedChange, *, in_chunks: bool = False) -> bool:
        """Whether the change must have taken effect as it would have without faults."""
        return not (
            change.failed
            or self.client_faults(change)
            or self.may_be_offline(change)
            or (in_chunks and self.storage_faults(change))
        )

    def is_retained(self, change: ExposedChange, step: WorkloadStep) -> bool:
        """Whether a ``strict`` mount has accepted the change, and only full disks have hit it."""
        faults = self.client_faults(change) + self.storage_faults(change)
        was_accepted = change.mount.mode == "strict" and not (step.error or change.failed)
        return was_accepted and bool(faults) and all(fault.fills_disk for fault in faults)

    def cause_of_loss(self, change: ExposedChange) -> Excuse:
        """Why an uncertain change can be missing or late."""
        is_offline = self.may_be_offline(change) and not change.failed
        return excused.OFFLINE if is_offline else excused.LOST_CHANGE

    def excuse_loss(self, file: str, change: ExposedChange, step: WorkloadStep) -> None:
        """Record that an uncertain change, which ``step`` has made, is missing or late."""
        self.ledger.use(self.cause_of_loss(change), step.scope(file))
