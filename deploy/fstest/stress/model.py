"""The records that the processes of a stress test exchange. Does no I/O.

All times are seconds of the monotonic clock, which the processes of one machine share.
"""

from collections.abc import Iterable
from enum import Enum
from pathlib import PurePath

from msgspec import Struct

from .checkers.costs import Costs, Harm
from .checkers.excuses import ExcuseUsage, Scope

DIRECTORY_PREFIX = "tidefs-stress-"
MOUNTS = "mounts"
CLUSTER = "cluster"
"""The subjects of the checks that belong to no workload."""


class StressPlan(Struct, frozen=True):
    """What the user has asked for.

    ``source``: empty for a temporary cluster, and with ``paths``. ``mode``: the mode of the mounts;
    empty with ``paths``. ``guarantees``: the mode whose guarantees the checkers apply. ``origin``:
    the working directory of the user.
    ``logs``: the directory that receives the logs of servers and clients; empty: none. ``calls``:
    the only program of the workload ``reference``; empty for random programs. ``check``,
    ``fault_command``, ``repair_command``, ``prepare``: the shell commands of these options; empty:
    none. ``crash_states``: the test records one run instead of injecting faults.
    """

    source: str
    paths: list[str]
    mode: str
    guarantees: str
    mounts: int
    workloads: list[str]
    faults: list[str]
    commands: list[str]
    duration_s: float
    seed: int
    origin: str = ""
    logs: str = ""
    calls: tuple[str, ...] = ()
    check: str = ""
    fault_command: str = ""
    repair_command: str = ""
    disk_cache: bool = False
    crash_states: bool = False
    prepare: str = ""

    @property
    def is_temporary(self) -> bool:
        """Whether the test creates a cluster of its own."""
        return not self.source and not self.paths


class StressMount(Struct, frozen=True):
    """One view of the file system. ``mode``: empty if the test did not mount it."""

    name: str
    point: str
    mode: str


class Setting(Struct, frozen=True):
    """What a workload process knows about one round.

    ``laptop``: a further mount, in mode ``coda``, which the workload ``mixed`` takes offline.
    ``directory``: the directory of the round, relative to each mount point; workloads create it.
    ``source``: SOURCE for ``tidefs`` commands; empty with ``--path``. ``scratch``: a directory on
    the local disk. ``fault_log``: the path of the round's ``FaultLog``.
    """

    plan: StressPlan
    number: int
    mounts: list[StressMount]
    laptop: StressMount | None
    directory: str
    source: str
    scratch: str
    fault_log: str


TAKEOVER = "takeover"
"""The kind of fault that applications must not notice, so it excuses nothing."""
COMMAND = "command"
"""The kind of fault of ``--fault-command``. Its effects end when the repair command returns."""


class Fault(Struct, frozen=True):
    """One injected fault. ``kind``: a value of ``--fault``. ``ended_s``: None while it lasts.

    ``restarts``: the mounts whose client is killed and mounted again. ``isolates``: the mounts that
    lose contact with the servers for so long that their sessions can expire. ``loses_power``: the
    servers lose what they have not synced. ``fills_disk``: calls can fail with ENOSPC.
    ``costs``: what the isolation has cost; None if that is not known, as on servers that record
    nothing. ``is_pending``: the costs are still to be read.
    """

    kind: str
    description: str
    began_s: float
    ended_s: float | None = None
    restarts: tuple[str, ...] = ()
    isolates: tuple[str, ...] = ()
    loses_power: bool = False
    fills_disk: bool = False
    costs: Costs | None = None
    is_pending: bool = False

    def harms(self, mount: str, least: Harm, file: str | PurePath) -> bool:
        """Whether the fault isolates the mount, and can have done at least this harm to a file, or
        to anything in a directory."""
        return mount in self.isolates and (self.costs is None or self.costs.harm_to(file) >= least)

    def fails_calls(self, mount: str, file: str | PurePath, began_s: float) -> bool:
        """Whether the isolation can fail a call on a file or in a directory, which began then."""
        is_in_flight = self.ended_s is None or began_s <= self.ended_s
        ends_session = mount in self.isolates and self.costs is not None and self.costs.ends_session
        return self.harms(mount, Harm.CONFLICT, file) or (ends_session and is_in_flight)

    def lost_locks(self, mount: str, directory: str | PurePath = ".") -> list[str]:
        """The files in a directory whose locks the mount is known to have lost."""
        return self.costs.locks_in(directory) if self.costs and mount in self.isolates else []


class WorkloadStep(Struct):
    """One operation of a workload, for people to read. ``ended_s``: None if it never returned.
    ``error``: the errno of an operation that failed."""

    mount: str
    what: str
    began_s: float
    ended_s: float | None = None
    result: str = ""
    error: int = 0

    def scope(self, file: str | PurePath) -> Scope:
        """The scope of an excuse for the result of this step."""
        return Scope(str(file), self.mount, self.began_s, self.ended_s or self.began_s)


class Verdict(Enum):
    """The outcome of a check, from best to worst. The values appear in text and JSON output."""

    PASSED = "passed"
    UNKNOWN = "unknown"
    VIOLATED = "violated"


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """Return the worst verdict; UNKNOWN if there is none."""
    return max(verdicts, key=list(Verdict).index, default=Verdict.UNKNOWN)


class Check(Struct, frozen=True):
    """The outcome of checking one guarantee.

    ``subject``: a workload, MOUNTS or CLUSTER. ``guarantee``: what must hold, as a short sentence
    without a full stop; the same in every round. ``count``: how many results were checked.
    ``detail``: what contradicts the guarantee, or why the check could not finish. ``steps``: the
    few operations that show a violation, in order. ``if_unchecked``: the ``detail`` if ``count``
    is 0 after all rounds. ``paths``: the affected files, relative to the mount point. ``events``:
    the lines of the flight recorder about those files. ``excuses``: the excuses that the subject
    has needed; one of its checks carries them all.
    """

    subject: str
    guarantee: str
    verdict: Verdict
    count: int = 0
    detail: str = ""
    steps: tuple[WorkloadStep, ...] = ()
    if_unchecked: str = "no result was available to check"
    paths: tuple[str, ...] = ()
    events: tuple[str, ...] = ()
    excuses: tuple[ExcuseUsage, ...] = ()


class ViolationError(Exception):
    """A result contradicts a guarantee. See ``Check`` for the arguments. ``files``: the affected
    files, relative to the directory of the workload."""

    def __init__(
        self,
        guarantee: str,
        detail: str,
        steps: Iterable[WorkloadStep] = (),
        files: Iterable[str | PurePath] = (),
    ) -> None:
        super().__init__(detail)
        self.guarantee = guarantee
        self.detail = detail
        self.steps = tuple(steps)
        self.files = tuple(map(str, files))


class CannotContinueError(Exception):
    """The test cannot go on, for a reason that is no fault of the file system."""
