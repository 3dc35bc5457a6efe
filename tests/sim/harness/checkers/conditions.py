"""The faults that the cluster has suffered, and the errors that they excuse."""

from collections.abc import Container
from dataclasses import astuple, dataclass, field
from math import inf
from typing import NamedTuple

import trio
from tidefs.client.journal.reader import INCOMPLETE
from tidefs.client.journal.recovery import DAMAGED
from tidefs.client.salvage.changes import Outcome
from tidefs.deploy.fstest.stress.checkers.excused import (
    EXPIRED,
    LATE_ERROR,
    LOST_CHANGE,
    NOT_CACHED,
)
from tidefs.deploy.fstest.stress.checkers.excuses import Excuse, ExcuseLedger, Scope
from tidefs.deploy.fstest.stress.checkers.exposure import Exposure
from tidefs.deploy.fstest.stress.model import Fault
from tidefs.fs.errors import Code, TideError

from ..calls import call_of
from .excused import FAILED_CACHE, LACK_OF_SPACE
from .expiries import Expiries, Loss, Session, Standing, Subject
from .timeline import Timeline

_NO_SPACE = (Code.NO_SPACE, Code.OVER_QUOTA)
_FREEING = ("unlink", "rmdir")
"""The changes that need no space."""


class ViolationError(AssertionError):
    """The file system violated a guarantee."""


@dataclass
class Period:
    """One fault. ``subject``: the host or the volume."""

    subject: str
    began_s: float
    ended_s: float = inf


class Periods(list[Period]):
    """The faults of one kind."""

    def begin(self, subject: str) -> Period:
        self.append(Period(subject, trio.current_time()))
        return self[-1]

    def end(self, subject: str, after_s: float = 0) -> None:
        """``after_s``: for how long the fault can still have effects."""
        for period in self:
            if period.subject == subject:
                period.ended_s = min(period.ended_s, trio.current_time() + after_s)

    def meet(self, began_s: float, ended_s: float, subjects: Container[str] | None = None) -> bool:
        """Whether a fault lasted at some time in a period. ``subjects`` None: any."""
        return any(
            one.began_s <= ended_s and began_s <= one.ended_s
            for one in self
            if subjects is None or one.subject in subjects
        )


class Death(NamedTuple):
    """The end of a mount by a fault."""

    host: str
    at_s: float
    is_power_loss: bool
    is_in_write: bool = False


@dataclass
class Conditions:
    """The faults and settings of the run so far."""

    excuses: ExcuseLedger = field(default_factory=ExcuseLedger)
    has_sessions: bool = False
    """Session semantics: only a writer of a file publishes the file on close."""
    works_without_servers: bool = False
    """Mounts can work offline, and may then lack data that only the servers have."""

    timeline: Timeline = field(default_factory=Timeline)
    expiries: Expiries = field(default_factory=Expiries)
    full_disks: Periods = field(default_factory=Periods)
    quotas: Periods = field(default_factory=Periods)
    power_losses: Periods = field(default_factory=Periods)
    """Of chunkservers, until they serve again."""
    isolations: Periods = field(default_factory=Periods)
    """Of clients, for longer than a session lease, until they have renewed a session and sent
    their buffered changes."""
    deaths: list[Death] = field(default_factory=list)
    failed_files: Periods = field(default_factory=Periods)
    """Failed write-backs in file caches. The subject is the host and the inode."""
    damaged: dict[tuple[str, int], float] = field(default_factory=dict)
    """When a replica was damaged, by its host and the handle of the chunk."""

    def excuse(self, error: TideError, *, data: bool) -> bool:
        """Whether a call may fail with this error, without effect. ``data``: the call accesses file
        data, any of which may then be missing."""
        call = call_of(error)
        if data and (self.reports_loss(error) or self.failed_cache(error)):
            return True
        match error.code:
            case Code.NO_SPACE:
                return self._use(LACK_OF_SPACE, error, self.full_disks.meet(call.unreported_s, inf))
            case Code.OVER_QUOTA:
                volumes = None if call.file == "/" else call.file.split("/")
                return self._use(
                    LACK_OF_SPACE, error, self.quotas.meet(call.unreported_s, inf, volumes)
                )
            case Code.SESSION_EXPIRED | Code.STALE_HANDLE if data:
                return self.lost_session(error)
            case Code.DEVICE_ERROR | Code.BAD_CHECKSUM if data:
                return self._use(LATE_ERROR, error, self.power_losses.meet(call.unreported_s, inf))
        return False

    def failed_cache(self, error: TideError) -> bool:
        """Whether a descriptor gets EIO after a failed write-back of its file on its mount."""
        call = call_of(error)
        is_failed = self.failed_files.meet(0, inf, [f"{call.host} {call.inode}"])
        return self._use(FAILED_CACHE, error, is_failed and error.code is Code.DEVICE_ERROR)

    def lost_session(self, error: TideError) -> bool:
        """Whether the session expired during the call or while its file was open, and that has
        cost this very call or file something."""
        call = call_of(error)
        now_s, locks = trio.current_time(), self.expiries.locks_over[call.host, call.inode]
        earlier = self._expired(call.host, min(call.unreported_s, call.opened_s))
        during = self._expired(call.host, call.began_s)
        is_unlocked = any(one.has_lost(locks, now_s) for one in earlier)
        is_orphan = error.code is Code.STALE_HANDLE and any(one.ended_s < inf for one in earlier)
        is_in_doubt = any(one.ended_s < inf for one in during)
        is_overtaken = call.overwrites and any(
            self.expiries.was_contested(one, [call.inode], now_s) for one in during
        )
        return self._use(EXPIRED, error, is_unlocked or is_orphan or is_in_doubt or is_overtaken)

    def reports_loss(self, error: TideError) -> bool:
        """Whether the mount has given a change of the call's file or name to salvage, or one under
        the same lock. An unmount reports any. ``check_losses`` demands a cause for each loss."""
        call = call_of(error)
        locks = self.expiries.locks_over[call.host, call.inode]

        def concerns(loss: Loss) -> bool:
            is_same = call.inode in loss.subjects | loss.directories or call.file in loss.paths
            return is_same or bool(locks & loss.locks) or (call.file, call.inode) == ("/", 0)

        found = any(
            error.code in (one.change.cause.code, Code.DEVICE_ERROR, Code.FENCED) and concerns(one)
            for one in self.expiries.losses[call.host]
            if one.at_s >= call.unreported_s and one.change.outcome is not Outcome.WAITING
        )
        return self._use(LOST_CHANGE, error, found and error.code not in _NO_SPACE)

    def check_losses(self) -> None:
        """Raise a violation if a mount has reported a change without a cause in that change's own
        file, name or process (rule 1 of "Buffered changes" in ``docs/design/outages.md``)."""
        for host, reports in self.expiries.losses.items():
            losses = [one for one in reports if not _waits_for_replicas(one)]
            explained = [one for one in losses if self._has_cause(host, one)]
            unexplained = [one for one in losses if one not in explained]
            for cause in explained:  # the list grows
                for one in [one for one in unexplained if self._follows(host, one, cause)]:
                    unexplained.remove(one)
                    explained.append(one)
            for one in unexplained:
                raise ViolationError(
                    f"{host} has lost {one.change.what} of inode {one.change.inode}"
                    f" {sorted(one.paths)} at {one.at_s:.3f} s without a revocation or a conflict:"
                    f" {one.change.cause!r}"
                )
            for one in losses:
                if one.change.outcome is not Outcome.WAITING:
                    scope = Scope(f"#{one.change.inode}", host, one.at_s, one.at_s)
                    self.excuses.use(LOST_CHANGE, scope)

    def _has_cause(self, host: str, loss: Loss) -> bool:
        """Whether a lock of its process was revoked, another client has changed its file, name or
        directory, or the disks have failed it."""
        at_s, change = loss.at_s, loss.change
        subjects = [*loss.subjects, *map(Standing, loss.directories)]
        is_orphan = change.cause.code is Code.STALE_HANDLE
        if any(
            one.has_lost(loss.locks, at_s)
            or self.expiries.was_contested(one, subjects, at_s)
            or (is_orphan and one.ended_s <= at_s)
            for one in self._expired(host, at_s)
        ):
            return True
        if any(self._explains(one, loss, subjects) for one in self._deaths(host, at_s)):
            return True
        if change.cause.code in _NO_SPACE:
            return change.what not in _FREEING and self.lacked_space(0, at_s)
        is_damage = change.cause.code in (Code.DEVICE_ERROR, Code.BAD_CHECKSUM)
        return is_damage and change.what == "write" and self.power_losses.meet(0, at_s)

    def _deaths(self, host: str, by_s: float) -> list[Death]:
        return [one for one in self.deaths if one.host == host and one.at_s <= by_s]

    def _explains(self, death: Death, loss: Loss, subjects: list[Subject]) -> bool:
        """Whether a change from the journal of a dead mount has a cause for its loss. A kill is
        none: another client must have changed its subjects since, or have used its locks."""
        expiries, cause = self.expiries, loss.change.cause
        if cause.detail in (DAMAGED, INCOMPLETE):
            return death.is_power_loss or (death.is_in_write and cause.detail == DAMAGED)
        is_lock_shared = any(
            host != death.host and not locks.isdisjoint(loss.locks)
            for (host, _), locks in expiries.locks_over.items()
        )
        if cause.code is Code.FENCED and is_lock_shared:
            return True
        since = Session(death.host, death.at_s, expired_s=death.at_s)
        return expiries.was_contested(since, [*subjects, *loss.locks], loss.at_s)

    def _follows(self, host: str, loss: Loss, cause: Loss) -> bool:
        """Whether a loss follows from another in the same outage, or from lack of space."""
        is_of_space = cause.change.cause.code in _NO_SPACE
        is_together = any(
            one.expired_s <= min(loss.at_s, cause.at_s)
            for one in self._expired(host, max(loss.at_s, cause.at_s))
        )
        is_replayed = bool(self._deaths(host, min(loss.at_s, cause.at_s)))
        return loss.follows(cause) and (is_together or is_replayed or is_of_space)

    def _expired(self, host: str, since_s: float) -> list[Session]:
        """The sessions that expired in an isolation of the host that lasted until this time."""
        periods = Periods(one for one in self.isolations if since_s <= one.ended_s)
        sessions = self.expiries.of(host)
        return [one for one in sessions if periods.meet(one.expired_s, one.expired_s, [host])]

    def unclear(self, error: TideError) -> bool:
        """Whether this error leaves the outcome of a call in doubt."""
        return error.code is Code.SESSION_EXPIRED and self.lost_session(error)

    def is_elsewhere(self, error: TideError) -> bool:
        """Whether a call has failed without effect because its mount was offline."""
        call = call_of(error)
        is_offline = not self.timeline.was_connected(call.host, call.began_s, inf)
        return self._use(NOT_CACHED, error, error.code is Code.NOT_CACHED and is_offline)

    def lacked_space(self, began_s: float, ended_s: float) -> bool:
        """Whether a disk or a volume was full at some time in a period."""
        return self.full_disks.meet(began_s, ended_s) or self.quotas.meet(began_s, ended_s)

    def exposure(self) -> Exposure:
        """The faults of storage, for the checkers of ``tidefs stress``."""
        full = [*self.full_disks, *self.quotas]
        faults = [Fault("full", *astuple(one), fills_disk=True) for one in full]
        faults += [Fault("power", *astuple(one), loses_power=True) for one in self.power_losses]
        return Exposure(faults, ledger=self.excuses)

    def _use(self, excuse: Excuse, error: TideError, applies: bool) -> bool:
        if applies:
            call = call_of(error)
            self.excuses.use(excuse, Scope(call.file, call.host, call.began_s, trio.current_time()))
        return applies


def _waits_for_replicas(report: Loss) -> bool:
    """Whether salvage has only the copy of parked data. If that data is lost, a second report
    follows, which needs a cause."""
    change = report.change
    return change.outcome is Outcome.WAITING and change.cause.code is Code.NO_REPLICA
