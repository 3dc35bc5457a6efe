"""Checks the reads and writes of one register against the guarantees of a mode. Does no I/O.

The modes differ in the period in which an operation may take effect. With these periods, the
history must be linearizable (``close_to_open.py``):

| mode | read of data | write of data | read of a name or attribute |
|---|---|---|---|
| strict, uncached | the call | the call | the call |
| nfs | since the open | until the close | since its time to live |
| afs, coda | the open | the next fsync or close, for the last write before it | the call |

A write that a fault may have lost can take effect at any later time, or never.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from math import inf

from ..model import Fault, StressMount, ViolationError, WorkloadStep
from . import excused
from .close_to_open import CloseToOpenHistory
from .counterexample import counterexample
from .excuses import Excuse, Scope
from .exposure import (
    AFTERMATH_S,
    RECOVERY_S,
    SESSION_EXPIRY_S,
    WHOLE_FILE_MODES,
    ExposedChange,
    Exposure,
)
from .linearizability import SearchVerdict, check
from .register import UNIQUE_VALUES

LATEST = "a read returns the latest write"
CLOSE_TO_OPEN = "an open sees every write that was closed before it"
SESSION_SEMANTICS = "an open sees the version of the latest close or fsync"
UNCHANGING = "an open file shows no writes of other mounts"
UNTORN = "a read returns no mixture of two writes"
LATEST_NAME = "names and attributes are up to date"
RECENT_NAME = "names and attributes are at most 3 to 60 s old"
STEPS_MAX = 12


@dataclass
class OpenFile:
    """``closed``: None until a close has succeeded. ``latest``: the last read or write."""

    opened: WorkloadStep
    writable: bool
    closed: WorkloadStep | None = None
    latest: ReadCall | WriteCall | None = None


@dataclass
class WriteCall:
    """``file``: None for a name or an attribute. ``synced``: an fsync(2) that has followed."""

    value: int
    step: WorkloadStep
    change: ExposedChange
    file: OpenFile | None = None
    synced: WorkloadStep | None = None


@dataclass
class ReadCall:
    """``values``: the values in the data, in order; several in a mixture. ``previous``: the
    preceding call on the open file."""

    values: tuple[int, ...]
    step: WorkloadStep
    mount: StressMount
    file: OpenFile | None = None
    previous: ReadCall | WriteCall | None = None


@dataclass
class Register:
    """The history of a register, in which no value is written twice. ``is_data``: it is the content
    of a file, not a name or an attribute. ``in_chunks``: the file is too large to be inline.
    ``stale_reads``: the reads that failed with ESTALE on another file system, such as NFS."""

    name: str
    is_data: bool = False
    in_chunks: bool = False
    writes: list[WriteCall] = field(default_factory=list)
    reads: list[ReadCall] = field(default_factory=list)
    stale_reads: list[ReadCall] = field(default_factory=list)


def guarantee_of(register: Register, mode: str) -> str:
    """What ``mode`` guarantees about the age of the register's value."""
    if not register.is_data:
        return RECENT_NAME if mode == "nfs" else LATEST_NAME
    if mode in WHOLE_FILE_MODES:
        return SESSION_SEMANTICS
    return CLOSE_TO_OPEN if mode == "nfs" else LATEST


def _end(step: WorkloadStep | None) -> float:
    return inf if step is None or step.ended_s is None else step.ended_s


def _shown(steps: Iterable[WorkloadStep]) -> list[WorkloadStep]:
    distinct = {id(step): step for step in steps}
    return sorted(distinct.values(), key=lambda step: step.began_s)[-STEPS_MAX:]


class RegisterChecker:
    """The checks of one register. Each raises ViolationError, or returns how many reads it has
    checked. Calls may still be in progress. ``withdrawn``: the excuses that do not apply, each
    with the name of a mount."""

    def __init__(
        self,
        register: Register,
        mode: str,
        exposure: Exposure,
        withdrawn: Collection[tuple[Excuse, str]] = (),
    ) -> None:
        self._withdrawn = withdrawn
        self._granted: dict[tuple[Excuse, str], list[WorkloadStep]] = {}
        self._register = register
        self._mode = mode
        self._exposure = exposure
        self._has_whole_files = register.is_data and mode in WHOLE_FILE_MODES
        self._writes = {write.value: write for write in register.writes}
        self._certain = {
            write.value
            for write in register.writes
            if exposure.is_certain(write.change, in_chunks=register.in_chunks)
            or exposure.is_retained(write.change, write.step)
            or not self._grants(exposure.cause_of_loss(write.change), write.step)
        }
        ignored = {id(read) for read in self._reads_of_lost_data()}
        self._reads = [read for read in register.reads if id(read) not in ignored]

    # --- excuses ---------------------------------------------------------------------------------

    def count_excuses(self, checks: Callable[[RegisterChecker], object]) -> None:
        """Record the excuses without which ``checks``, which this checker has passed, would fail.
        Bugs are withdrawn first, so that none is blamed for what a guarantee allows."""
        needless = list[tuple[Excuse, str]]()
        for grant in sorted(self._granted, key=lambda grant: not grant[0].bug_test):
            try:
                checks(
                    RegisterChecker(self._register, self._mode, self._exposure, [*needless, grant])
                )
            except ViolationError:
                scopes = [step.scope(self._register.name) for step in self._granted[grant]]
                period = (
                    min(scope.began_s for scope in scopes),
                    max(scope.ended_s for scope in scopes),
                )
                self._exposure.ledger.use(grant[0], Scope(self._register.name, grant[1], *period))
            else:
                needless.append(grant)

    def _grants(self, excuse: Excuse, step: WorkloadStep) -> bool:
        self._granted.setdefault((excuse, step.mount), []).append(step)
        return (excuse, step.mount) not in self._withdrawn

    def _reads_of_lost_data(self) -> Iterator[ReadCall]:
        """A power loss can undo committed data. Until the data has been rewritten, a read can then
        return any value since the last synced one. After the recovery, all reads must agree."""
        if not self._register.in_chunks:
            return
        writes = self._register.writes
        causes = {
            fault: None
            for write in writes
            # A publication replaces the chunks, and syncs the new ones first.
            if write.change.mount.mode not in WHOLE_FILE_MODES
            for fault in self._exposure.storage_faults(write.change)
            if fault.loses_power
        }
        for fault in causes:
            over_s = inf if fault.ended_s is None else fault.ended_s
            certain = [write for write in writes if write.value in self._certain]
            later = (self._period(write)[1] for write in certain if write.step.began_s > over_s)
            synced = (
                write.step.began_s for write in certain if write.change.synced_s < fault.began_s
            )
            rewritten_s = min(later, default=inf)
            durable_s = max(synced, default=-inf)
            survivors = {
                write.value
                for write in writes
                if write.step.began_s < rewritten_s
                and (write.value not in self._certain or self._period(write)[1] >= durable_s)
            }
            reads = [
                read
                for read in self._register.reads
                if self._is_excused(read, fault, rewritten_s, survivors)
            ]
            exposed = {write.value for write in writes if write.step.began_s <= over_s}
            outcomes = {
                read.values
                for read in reads
                if self._validated_s(read) > over_s + RECOVERY_S and exposed.issuperset(read.values)
            }
            if len(outcomes) <= 1:
                yield from (read for read in reads if self._grants(excused.LOST_CHANGE, read.step))

    def _validated_s(self, read: ReadCall) -> float:
        return (read.file.opened if read.file and self._mode == "nfs" else read.step).began_s

    def _is_excused(self, read: ReadCall, fault: Fault, until_s: float, values: set[int]) -> bool:
        in_period = _end(read.step) > fault.began_s and self._validated_s(read) < until_s
        return in_period and values.issuperset(read.values)

    # --- the checks ------------------------------------------------------------------------------

    def check_stale_reads(self) -> None:
        """Check that another mount replaced the name during each read that failed with ESTALE.
        The history must be complete."""
        name = self._register.name
        for read in self._register.stale_reads:
            earlier = [
                write for write in self._register.writes if write.step.began_s < _end(read.step)
            ]
            if not any(self._may_arrive_during(write, read) for write in earlier):
                detail = (
                    f"{read.mount.name} got ESTALE for {name}, which no other mount was replacing"
                )
                steps = _shown([*(write.step for write in earlier[-3:]), read.step])
                raise ViolationError(
                    guarantee_of(self._register, self._mode), detail, steps, [name]
                )
            self._exposure.ledger.use(excused.REMOVED_FILE, read.step.scope(name))

    def _may_arrive_during(self, write: WriteCall, read: ReadCall) -> bool:
        mounts = {write.step.mount, read.step.mount}
        period = (read.step.began_s, _end(read.step))
        arrived_s = _end(write.step)
        if not self._exposure.is_certain(write.change):
            arrived_s += SESSION_EXPIRY_S + AFTERMATH_S
        are_connected = all(self._exposure.was_connected(mount, *period) for mount in mounts)
        return len(mounts) > 1 and (period[0] <= arrived_s or not are_connected)

    def check_atomicity(self) -> int:
        """Check the reads that the mode makes atomic. In ``strict``, a read-only descriptor reads
        each page separately."""
        reads = [
            read
            for read in self._reads
            if read.file
            and (self._has_whole_files or read.file.writable or self._mode == "uncached")
        ]
        for read in reads:
            if len(read.values) != 1:
                sources = [
                    self._writes[value].step for value in read.values if value in self._writes
                ]
                detail = f"{read.mount.name} read {read.step.result} from {self._register.name}"
                raise ViolationError(
                    UNTORN, detail, _shown([*sources, read.step]), [self._register.name]
                )
        return len(reads)

    def check_open_files(self) -> int:
        """Check that a read repeats the preceding read or write on its open file."""
        count = 0
        for read in self._reads:
            before = read.previous
            if before is None or read.file is None:
                continue
            count += 1
            if read.values != (before.values if isinstance(before, ReadCall) else (before.value,)):
                sources = [
                    self._writes[value].step for value in read.values if value in self._writes
                ]
                detail = f"{self._register.name} changed while {read.mount.name} had it open"
                steps = [read.file.opened, before.step, *sources, read.step]
                raise ViolationError(UNCHANGING, detail, _shown(steps), [self._register.name])
        return count

    def check_order(self) -> int | None:
        """Check the age of the values at both ends of the data. None: the search has given up."""
        mixed = any(len(read.values) > 1 for read in self._reads)
        counts = [self._check_order_at(place) for place in ((0, -1) if mixed else (0,))]
        return None if None in counts else counts[0]

    def _check_order_at(self, place: int) -> int | None:
        name = self._register.name
        history = CloseToOpenHistory()
        numbers: dict[str, int] = {}
        evidence: list[list[WorkloadStep]] = []

        def number(mount: StressMount) -> int:
            return numbers.setdefault(mount.name, len(numbers) + 1)

        for write in self._register.writes:
            if self._is_unpublished(write):
                continue
            (called, published) = self._period(write)
            mount = number(write.change.mount)
            recorded = history.write(mount, name, write.value, called, len(evidence))
            publication = self._publication(write) if published != _end(write.step) else None
            evidence.append([write.step, *([publication] if publication else [])])
            if write.value in self._certain:
                recorded.published = published
                recorded.returned = published if self._has_whole_files else _end(write.step)
            else:
                recorded.mount = 0
        count = 0
        last_s = max((_end(read.step) for read in self._reads), default=0)
        for read in self._reads:
            value = read.values[place]
            self._check_source(read, value)
            since, called, returned = self._read_period(read, history)
            is_connected = self._exposure.was_connected(read.mount.name, since, returned)
            if (self._has_whole_files and read.previous) or (
                not is_connected and self._grants(excused.OFFLINE, read.step)
            ):
                continue
            returned = max(returned, self._optional_until(self._writes[value], last_s))
            history.read(number(read.mount), name, value, since, called, returned, len(evidence))
            opened = read.file.opened if read.file and since != read.step.began_s else None
            evidence.append([*([opened] if opened else []), read.step])
            count += 1
        operations = history.operations()
        verdict = check(operations, UNIQUE_VALUES)
        if history.missed:
            raise self._stale([evidence[tag] for tag in history.missed[0].tags])
        if verdict is SearchVerdict.VIOLATION:
            raise self._stale(
                [evidence[operation.tag] for operation in counterexample(operations, UNIQUE_VALUES)]
            )
        return count if verdict is SearchVerdict.OK else None

    def _check_source(self, read: ReadCall, value: int) -> None:
        write = self._writes.get(value)
        name = self._register.name
        if write is None or _end(read.step) < write.step.began_s:
            detail = f"{read.mount.name} read {read.step.result} from {name}, which nobody wrote"
            raise ViolationError(
                guarantee_of(self._register, self._mode), detail, [read.step], [self._register.name]
            )
        if self._is_unpublished(write) and write.file is not read.file:
            detail = f"{read.mount.name} read {value} from {name}, which was never published"
            raise ViolationError(
                SESSION_SEMANTICS, detail, _shown([write.step, read.step]), [self._register.name]
            )

    def _stale(self, evidence: list[list[WorkloadStep]]) -> ViolationError:
        steps = _shown(step for several in evidence for step in several)
        reads = [read.step for read in self._reads if any(read.step is step for step in steps)]
        last = max(reads, key=_end, default=steps[-1])
        detail = (
            f"{last.mount} read {last.result} from {self._register.name}, which cannot have been"
            " the current value"
        )
        return ViolationError(
            guarantee_of(self._register, self._mode), detail, steps, [self._register.name]
        )

    # --- the periods in which operations take effect ---------------------------------------------

    def _is_unpublished(self, write: WriteCall) -> bool:
        """Whether the value was overwritten in a local copy, so that no other mount can see it."""
        if write.synced or not (self._has_whole_files and write.file):
            return False
        if write.value not in self._certain:
            return False
        last = write.file.latest
        return last is not None and write.value not in (
            last.values if isinstance(last, ReadCall) else (last.value,)
        )

    def _publication(self, write: WriteCall) -> WorkloadStep | None:
        """The call after which the opens of other mounts must see a write."""
        if write.synced and self._has_whole_files:
            return write.synced
        return write.file.closed if write.file else None

    def _period(self, write: WriteCall) -> tuple[float, float]:
        began_s = write.step.began_s
        file = write.file
        if file is None or not (self._has_whole_files or self._mode == "nfs"):
            return began_s, _end(write.step)
        publication = self._publication(write)
        if self._has_whole_files and publication and write.value in self._certain:
            began_s = publication.began_s
        return began_s, _end(publication)

    def _optional_until(self, write: WriteCall, last_s: float) -> float:
        """Until when opens in ``nfs`` may miss a write, although another mount has read it. Only
        the commit obliges them (modes.md, "Mode nfs"): the chunkservers have the data earlier, but
        an open that finds the file unchanged retains its cache."""
        if self._mode != "nfs" or write.file is None:
            return -inf
        return min(write.change.committed_s, _end(write.file.closed), last_s)

    def _read_period(
        self, read: ReadCall, history: CloseToOpenHistory
    ) -> tuple[float, float, float]:
        """The earliest time that the result may reflect, the call, and the return."""
        step = read.step
        file = read.file
        if file and self._has_whole_files:
            return file.opened.began_s, file.opened.began_s, _end(file.opened)
        since_s = step.began_s
        if self._mode == "nfs":
            since_s = file.opened.began_s if file else self._cached_since(read, history)
        return since_s, step.began_s, _end(step)

    def _cached_since(self, read: ReadCall, history: CloseToOpenHistory) -> float:
        """A time to live begins when the reply arrives, which a fault can delay."""
        since_s = history.cached_since(self._register.name, read.step.began_s)
        same = (other.step for other in self._reads if other.values == read.values)
        own = (step for step in same if step.mount == read.mount.name and _end(step) > since_s)
        return min(since_s, *(step.began_s for step in own))
