"""The testbed of a TideFS cluster, temporary or existing, with mounts of its own."""

import random
import shutil
from collections.abc import Callable
from functools import partial

import trio

from ....client.modes import mode_named
from ....fs.errors import TideError
from ....fs.limits import GIB, MIB
from ....fs.process.quantities import format_size
from ...admin.leader.group_view import STATUS_TIMEOUT_MS
from ...admin.leader.target import Target
from ...console import count
from ...exits import Exit, Failure
from ...fsck.run import Options
from ...local_cluster.client_start import starts_max, unwritable_root
from ..stress.fault_log import FaultLog
from ..stress.model import CLUSTER, Check, Mount, Plan, Setting, Verdict
from ..stress.workloads.catalogue import MIXED
from . import recordings
from .choices import ClientChoices, ServerChoices
from .clients import Client
from .health import Health, repeated_if_unknown
from .janitor import Janitor
from .preflight import check_file_system
from .process import Process
from .recordings import Recorded
from .schedule import Schedule
from .servers import Servers
from .together import together

LAPTOP, LAPTOP_MODE = "laptop", "coda"
RECOVERS = "the cluster recovers from the faults"
STAYS_UP = "the cluster is available after the load"
"""Replaces RECOVERS if the plan has no faults."""
NO_FAULT = (
    "no fault was injected: give a longer --duration, and check that the cluster can do without the"
    " servers concerned"
)
NO_CRASH = "no server or client crashes"
NO_INTERNAL_ERROR = "no server or client logs an internal error"
UNMOUNT_MAX_S = 20
RECOVERY_MAX_S = 120
"""After a power loss, the metaservers first apply their log from the last checkpoint."""
REINTEGRATION_MAX_S = 150
CACHES_BYTES = 512 * MIB
CLUSTER_BYTES = 3 * GIB
"""Space for three replicas of a round, above the free space that write-back needs."""


class ClusterBed:
    """Implements ``Testbed``. ``target``: the existing cluster; None for a temporary one."""

    def __init__(self, plan: Plan, janitor: Janitor, target: Target | None) -> None:
        self.scratch = janitor.layout.scratch
        self.source = str(janitor.layout.cluster) if target is None else target.source
        names = [f"mount-{number}" for number in range(1, plan.mounts + 1)]
        modes = dict.fromkeys(names, plan.mode)
        if MIXED in plan.workloads:
            modes[LAPTOP] = LAPTOP_MODE
        self._clients = [Client(*one, self.source, janitor.layout) for one in modes.items()]
        mounts = {client.name: client.mount for client in self._clients}
        self.laptop: Mount | None = mounts.pop(LAPTOP, None)
        self.mounts = [*mounts.values()]
        self.omitted: dict[str, str] = {}
        self._plan = plan
        self._janitor = janitor
        self._servers: Servers | None = None
        self._of_workloads: list[Process] = []
        self._absent_before: set[str] = set()
        self._is_checked = False
        self._directory = ""
        self._injected = 0
        """The directory of the round, and the number of its faults."""

    async def start(self, say: Callable[[str], None]) -> None:
        """Start the servers and the clients. Failure, TideError."""
        mounts = count(len(self.mounts), "mount") + " with a laptop" * (self.laptop is not None)
        self._check_space()
        if self._plan.is_temporary:
            say(f"starting a temporary cluster and {mounts} in {self.scratch}")
            await self._start_temporary()
        else:
            say(f"starting {mounts} of {self.source}")
            await self._join_existing()
        await together((client.start for client in self._clients), starts_max())
        if not self._plan.is_temporary:
            try:
                await check_file_system(self._plan, self.mounts[:1], self._janitor)
            except OSError as error:
                raise unwritable_root(error.strerror or str(error)) from None
        self._schedule = self._new_schedule()

    def _check_space(self) -> None:
        """The scratch directory holds the mounts' caches, and the data of a temporary cluster."""
        needed_bytes = CLUSTER_BYTES if self._plan.is_temporary else CACHES_BYTES
        if (free_bytes := shutil.disk_usage(self.scratch).free) < needed_bytes:
            raise Failure(
                Exit.MISSING_PREREQUISITE,
                f"{self.scratch.parent} has {format_size(free_bytes)} free, and the test needs"
                f" {format_size(needed_bytes)}: free space, or set TMPDIR to another directory",
            )

    def _new_schedule(self) -> Schedule:
        of_clients = ClientChoices(self._clients)
        variants = of_clients.variants()
        if self._servers is not None:
            variants |= ServerChoices(self._servers, self._health, of_clients).variants()
        return Schedule(
            {kind: variants[kind] for kind in self._plan.faults},
            recover=partial(self._health.wait_until_up, RECOVERY_MAX_S, self._absent_before),
            is_broken=lambda: any(process.crash() for process in self._processes()),
            must_repair=not self._plan.is_temporary,
        )

    async def _start_temporary(self) -> None:
        self._servers = await Servers.temporary(self._janitor, self._plan.faults)
        if self._servers.network is not None:
            await self._servers.network.start(self._processes())
        self._health = Health(Target(self.source))
        for server in self._servers.all:
            (server.directory / recordings.RINGS).mkdir(parents=True)
        await self._servers.start(self._servers.all)
        if missing := await self._health.wait_until_up(RECOVERY_MAX_S):
            raise Failure(Exit.FAILURE, f"the temporary cluster lacks {', '.join(missing)}")

    async def _join_existing(self) -> None:
        target = await trio.to_thread.run_sync(Target, self.source)
        self._health = Health(target)
        await self._health.ask(lambda observer: observer.wait_leader(STATUS_TIMEOUT_MS))
        self._absent_before = await self._health.absent()
        if target.cluster is not None:
            self._servers = Servers(target.cluster, self._janitor)

    def close(self) -> None:
        """Release the descriptors, after the janitor has ended the processes."""
        if self._servers is not None and self._servers.network is not None:
            self._servers.network.stop()
        for process in self._processes():
            process.close()

    def _processes(self) -> list[Process]:
        if self._servers is None:
            return [*self._clients]
        return [*self._servers.all, *self._clients, *filter(None, [self._servers.network])]

    def _with_logs(self) -> list[Process]:
        """The processes, including the clients that workloads have started."""
        known = {process.directory for process in (*self._processes(), *self._of_workloads)}
        directories = self._janitor.layout.processes()
        self._of_workloads += [Process(one.name, one) for one in directories if one not in known]
        return [*self._processes(), *self._of_workloads]

    def note_files(self, setting: Setting | None) -> None:
        """See ``Testbed``."""
        self._directory = "" if setting is None else setting.directory
        self._janitor.duties.round = setting
        self._janitor.update()

    async def inject(self, log: FaultLog, rng: random.Random, until: trio.Event) -> list[Check]:
        """See ``Testbed``."""
        failures = await self._schedule.run(log, rng, until)
        self._injected = len(log.injected())
        checks = [Check(CLUSTER, RECOVERS, Verdict.VIOLATED, 1, detail) for detail in failures]
        return checks + self._crashes()

    async def settle(self) -> list[Check]:
        """See ``Testbed``."""
        if crashes := self._crashes():
            return crashes
        if missing := await self._health.wait_until_up(RECOVERY_MAX_S, self._absent_before):
            detail = f"after {RECOVERY_MAX_S} s, the cluster still lacks {', '.join(missing)}"
        else:
            detail = await self._reintegrate()
        verdict = Verdict.VIOLATED if detail else Verdict.PASSED
        if self._plan.faults:
            check = Check(CLUSTER, RECOVERS, verdict, self._injected, detail, if_unchecked=NO_FAULT)
        else:
            check = Check(CLUSTER, STAYS_UP, verdict, 1, detail)
        return [check, *self._crashes()]

    async def _reintegrate(self) -> str:
        """Returns why a mount still has offline changes; empty if none has."""
        waiting = [one for one in self._clients if mode_named(one.mount.mode).disconnects]
        with trio.move_on_after(REINTEGRATION_MAX_S):
            try:
                while waiting:
                    await waiting[0].reintegrate()
                    waiting.pop(0)
            except (Failure, TideError) as error:
                return str(error)
            return ""
        name = waiting[0].name
        return f"{name} has not reintegrated and fully connected in {REINTEGRATION_MAX_S} s"

    async def check(self) -> list[Check]:
        """See ``Testbed``. An existing cluster can be large and busy, so it gets one check, of its
        metadata and replica counts."""
        checks = []
        if self._plan.is_temporary:
            checks.append(await repeated_if_unknown(self._read_and_repair))
            checks.append(await repeated_if_unknown(self._health.compare_states))
        elif not self._is_checked:
            if (check := await self._health.fsck_of_shared(self._directory)) is None:
                self.omitted["check with fsck"] = "this machine's access is limited"
            else:
                checks.append(check)
        self._is_checked = True
        return checks + self._crashes()

    async def trim(self) -> None:
        """See ``Testbed``."""
        for process in self._with_logs():
            if self._janitor.layout.contains(str(process.directory)):
                await process.trim()

    async def unmount(self) -> None:
        """See ``Testbed``. The janitor ends the clients that take longer."""
        with trio.move_on_after(UNMOUNT_MAX_S):
            await together(client.stop for client in self._clients)

    def check_processes(self) -> list[Check]:
        """See ``Testbed``."""
        processes, checks = self._with_logs(), []
        for guarantee, find in (NO_CRASH, Process.crash), (NO_INTERNAL_ERROR, Process.traceback):
            detail = "\n".join(filter(None, map(find, processes)))
            verdict = Verdict.VIOLATED if detail else Verdict.PASSED
            checks.append(Check(CLUSTER, guarantee, verdict, len(processes), detail))
        return checks

    def recorded(self) -> list[Recorded]:
        """See ``Testbed``."""
        return recordings.read(self._janitor.layout.processes())

    async def _read_and_repair(self) -> Check:
        assert self._servers is not None
        damaged = [] if self._servers.damaged is None else [self._servers.damaged.member.server]
        check = await self._health.fsck(Options(read=True, repair=True), damaged)
        if damaged and check.verdict is Verdict.PASSED:
            check = await self._health.fsck(Options(read=True, repair=True))
        if check.verdict is Verdict.PASSED:
            self._servers.damaged = None
        return check

    def _crashes(self) -> list[Check]:
        return [check for check in self.check_processes() if check.verdict is Verdict.VIOLATED]
