"""Runs random programs, or that of ``--call``, on the mounts and in a local directory.

There is no model and no excuse. A program with a difference is run again if a fault may have lost
its changes. All other faults must go unnoticed, including an outage without a conflict.
"""

import os
import shlex
import threading
from contextlib import suppress
from itertools import cycle, groupby
from pathlib import Path, PurePath

from ......fs import acl
from ......fs.errors import TideError
from .....machine import probes
from .....machine.user_ids import acting_as
from .....terminal.exits import Failure
from ....testbed.time_source import now_s
from ...checkers.costs import Harm
from ...checkers.exposure import RECOVERY_S, SESSION_EXPIRY_S
from ...model import (
    CannotContinueError,
    Check,
    Fault,
    Setting,
    StressMount,
    Verdict,
    ViolationError,
)
from ...worker import POLL_S, InterruptedByFaultError, Worker
from ..base import Workload, shows_writes_at_once
from ..catalogue import REFERENCE
from ..file_calls import remove_tree, sync_directory
from ..mixed.control import OFFLINE_MODE
from ..mixed.layout import on_leader, remove_volumes
from .comparison import Comparer, ComparisonSite, MountView, ResultDifference, shrink, spans
from .generation import OTHER_USER, random_events, random_program
from .syntax import Program, events_of, names_in, without_unopened
from .traveller import Traveller

ONE_MOUNT = "one mount gives the results of a local disk"
TWO_MOUNTS = "two mounts give the results of one local disk"
OFFLINE = "offline periods change no result and cause no conflict"
OUTAGES = "an outage beyond the session lease changes no result"
PROGRAMS = "programs"
VOLUME = "volume"
BATCH = 25
"""The number of programs that share events."""
INTERLEAVED = 8
INTERLEAVED_SHARE = 0.2
"""In a test with faults, so many programs take turns in this share of the steps."""
SHRINK_MAX_S = 120


class Reference(Workload):
    """One worker tests the sites in turn."""

    STEPS_PER_S = 1_000

    @classmethod
    def mounts(cls, setting: Setting) -> list[StressMount]:
        """The worker also uses the second mount."""
        return setting.mounts[:1]

    def prepare(self) -> None:
        """Start the processes, and in mode ``coda`` the traveller."""
        setting = self.setting
        plan = self.setting.plan
        (worker,) = self.workers
        top = PurePath(setting.directory, REFERENCE)
        views = [
            MountView(mount.name, Path(mount.point, top, PROGRAMS)) for mount in setting.mounts[:2]
        ]
        self._local = Path(setting.scratch, f"{REFERENCE}-{setting.number}")
        site = ComparisonSite(
            views[:1], is_foreign=bool(plan.paths), allocates=plan.guarantees not in ("afs", "coda")
        )
        self._sites = {ONE_MOUNT: site}
        if len(views) > 1 and shows_writes_at_once(plan):
            is_unleased = plan.guarantees == "uncached"
            self._sites[TWO_MOUNTS] = site._replace(views=views, is_unleased=is_unleased)
        if events_of(plan.calls):
            self._sites.clear()
        with worker.operation("create the directories", counted=False):
            for directory in self._local, views[0].directory:
                _make_plain_directory(directory)
            user = self._other_user([self._local, *(view.directory for view in views)])
        if plan.mode == OFFLINE_MODE:
            self._start_traveller(top / VOLUME)
        self._comparer = Comparer(self._local, user)
        self._turns = cycle(self._sites)
        self._counts = dict.fromkeys(self._sites, 0)
        self._in_outages = 0

    def _other_user(self, directories: list[Path]) -> int | None:
        if obstacle := probes.other_users():
            reason = obstacle.cause
        else:
            try:
                with acting_as(OTHER_USER):
                    for directory in directories:
                        (directory / "probe").mkdir()
                        (directory / "probe").rmdir()
            except PermissionError as error:
                reason = f"user {OTHER_USER} cannot create {error.filename}"
            else:
                return OTHER_USER
        self.omitted[f"second user of the workload {REFERENCE}"] = reason
        return None

    def _start_traveller(self, directory: PurePath) -> None:
        setting = self.setting
        traveller = Traveller(setting.source, Path(setting.scratch), directory, setting.number)
        try:
            traveller.start(_volume_name(setting))
        except (TideError, Failure) as error:
            if setting.plan.is_temporary:
                raise ViolationError(OFFLINE, f"the traveller cannot start: {error}") from None
            if not self._sites:
                raise CannotContinueError(f"events need a volume: {error}") from None
            self.omitted[f"offline periods of the workload {REFERENCE}"] = f"refused: {error}"
        else:
            self._sites[OFFLINE] = ComparisonSite([MountView(*traveller.on_mount)], traveller)

    def step(self, worker: Worker) -> None:
        """Test the next site. Beside other workloads, pause for as long as that took."""
        began_s = now_s()
        self._test(next(self._turns))
        worker.pause(now_s() - began_s if len(self.setting.plan.workloads) > 1 else 0)

    def _test(self, guarantee: str) -> None:
        site = self._sites[guarantee]
        rng = self.workers[0].rng
        events = () if site.traveller is None else random_events(rng)
        count = BATCH if OFFLINE in self._sites else 1
        if count == 1 and self.setting.plan.faults and rng.random() < INTERLEAVED_SHARE:
            site = site._replace(takes_turns=True)
            count = INTERLEAVED
        given = self.setting.plan.calls
        programs = [given] if given else [random_program(rng, events) for _ in range(count)]
        if found := self._compare(site, programs):
            first = min(found, key=lambda difference: len(difference.steps))
            shrunk = first if given else self._shrunk(self._sites[guarantee], first)
            raise self._violation(guarantee, shrunk)
        self._counts[guarantee] += len(programs)

    def _compare(self, site: ComparisonSite, programs: list[Program]) -> list[ResultDifference]:
        """Compare programs with equal events; one in each operation, unless they share events or
        take turns."""
        batches = (
            [programs]
            if site.traveller or site.takes_turns
            else [[program] for program in programs]
        )
        return [found for batch in batches for found in self._undisturbed(site, batch)]

    def _undisturbed(self, site: ComparisonSite, programs: list[Program]) -> list[ResultDifference]:
        (worker,) = self.workers
        while True:
            while self._is_disturbed(site, now_s()):
                threading.Event().wait(POLL_S)
            worker.wait_until_mounted()
            what = f"run {'; '.join(programs[0])}"
            with suppress(InterruptedByFaultError), worker.operation(what) as step:
                try:
                    found = self._comparer.compare(site, programs)
                except OSError:
                    if not self._is_explained(site, step.began_s, ["."]):
                        raise
                else:
                    names = [difference.name for difference in found]
                    if not (found and self._is_explained(site, step.began_s, names)):
                        self._count_outages(site, step.began_s)
                        return found
                raise InterruptedByFaultError(step, restarted=False)

    def _is_disturbed(self, site: ComparisonSite, since_s: float) -> bool:
        log = self.workers[0].log
        return any(fault.fills_disk for fault in log.since(since_s - RECOVERY_S)) or any(
            fault.loses_power or view.mount in fault.restarts
            for fault in log.since(since_s)
            for view in site.views
        )

    def _outages(self, site: ComparisonSite, since_s: float) -> list[Fault]:
        faults = self.workers[0].log.since(since_s)
        return [
            fault for fault in faults if any(view.mount in fault.isolates for view in site.views)
        ]

    def _is_explained(self, site: ComparisonSite, began_s: float, names: list[str]) -> bool:
        """Whether faults explain a difference in each of these directories of the site. Only a
        second mount can notice a delay. The programs share their processes, so a lost lock can fail
        any of them."""
        if self._is_disturbed(site, began_s):
            return True
        since_s = began_s - RECOVERY_S
        while any(outage.is_pending for outage in self._outages(site, since_s)):
            threading.Event().wait(POLL_S)
        top = site.views[0].directory.name

        def explains(outage: Fault, mount: str, directory: PurePath) -> bool:
            is_late = len(site.views) > 1 and outage.harms(mount, Harm.DELAY, directory)
            is_fenced = bool(outage.lost_locks(mount, top))
            return is_late or is_fenced or outage.fails_calls(mount, directory, began_s)

        return all(
            any(
                explains(outage, view.mount, PurePath(top, name))
                for outage in self._outages(site, since_s)
                for view in site.views
            )
            for name in names
        )

    def _count_outages(self, site: ComparisonSite, since_s: float) -> None:
        for outage in self._outages(site, since_s):
            expired_s = outage.began_s + SESSION_EXPIRY_S
            if expired_s < (outage.ended_s or now_s()):
                self._in_outages += sum(spans(call, expired_s) for call in self._comparer.calls)

    def _shrunk(self, site: ComparisonSite, difference: ResultDifference) -> ResultDifference:
        deadline_s = now_s() + SHRINK_MAX_S

        def trial(programs: list[Program]) -> list[ResultDifference]:
            batches = groupby(sorted(programs, key=events_of), events_of)
            due = ([*batch] for _, batch in batches if now_s() < deadline_s)
            return [found for batch in due for found in self._compare(site, batch)]

        return shrink(difference, trial)

    def _violation(self, guarantee: str, difference: ResultDifference) -> ViolationError:
        plan = self.setting.plan
        site = self._sites[guarantee]
        words = [word for path in plan.paths[: len(site.views)] for word in ("--path", path)]
        words = words or ["--mode", plan.mode, "--mounts", str(len(site.views))]
        if plan.disk_cache:
            words.append("--disk-cache")
        if plan.guarantees != plan.mode:
            words += ["--as-if", plan.guarantees]
        script = [shlex.join(["tidefs", "stress", *words, "--duration", "2s"])]
        script += [f"  --call {shlex.quote(line)}" for line in without_unopened(difference.program)]
        detail = f"{difference.describe()}\nThis script repeats the calls:\n" + " \\\n".join(script)
        directory = PurePath(site.views[0].directory.name, difference.name)
        files = [directory / name for name in names_in(difference.program)]
        return ViolationError(guarantee, detail, difference.steps, files)

    def check(self) -> list[Check]:
        """Test each site that has had no turn. Remove what interrupted programs have left."""
        for guarantee in [untested for untested, count in self._counts.items() if not count]:
            self._test(guarantee)
        self._comparer.close()
        self._local.rmdir()
        (worker,) = self.workers
        with worker.operation("remove the directories", counted=False):
            remove_tree(worker.directory / PROGRAMS)
            for site in self._sites.values():
                if site.traveller is not None:
                    site.traveller.stop()
                    self.clean(self.setting)
        counts = self._counts | ({OUTAGES: self._in_outages} if self._in_outages else {})
        return [
            Check(REFERENCE, guarantee, Verdict.PASSED, count)
            for guarantee, count in counts.items()
        ]

    @classmethod
    def clean(cls, setting: Setting) -> None:
        """Remove the traveller's volume."""
        if setting.plan.mode == OFFLINE_MODE:
            on_leader(setting, lambda session: remove_volumes(session, {_volume_name(setting)}))


def _volume_name(setting: Setting) -> str:
    return f"{setting.directory}-{REFERENCE}"


def _make_plain_directory(directory: Path) -> None:
    """Create a directory for all users that passes on neither its group nor an ACL."""
    directory.mkdir()
    with suppress(OSError):
        os.removexattr(directory, acl.DEFAULT)
    directory.chmod(0o777)
    sync_directory(directory)
