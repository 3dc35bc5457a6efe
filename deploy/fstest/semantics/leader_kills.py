"""Fault injection: kills the leader with SIGKILL, and restarts it."""

import os
import signal
import threading
from contextlib import suppress

from ....fs.errors import TideError
from ....fs.ports.clock import Clock
from ...admin.leader.group_view import GroupObserver
from ...admin.leader.rpc_client import RpcClient, run_with_client
from ...admin.leader.target import connection_settings_of, observer_of
from ...exits import Exit, Failure
from ...local_cluster.cluster import Cluster, open_cluster
from ...local_cluster.cluster_directory import Echo, locked
from ...local_cluster.processes import pid_of_server, wait_for_end

KILL_EVERY_MS = 4_000
"""The minimum time between two kills, so that some steps run against a healthy group."""
END_MAX_MS = 10_000


class NoKills:
    """Implements ``Faults`` without injecting any."""

    def kill_leader(self) -> None:
        """Must not be called: kills must be requested on the command line."""
        raise AssertionError("no metaserver may be killed")

    def maybe_inject(self) -> bool:
        """Inject no fault."""
        return False


class LeaderKills:
    """Kills the leader. A background thread restarts it, so the next step may run during an
    election."""

    def __init__(self, cluster: Cluster, clock: Clock, echo: Echo) -> None:
        self._cluster = cluster
        self._clock = clock
        self._echo = echo
        self._last_ns = clock.monotonic_ns()
        self._start: threading.Thread | None = None
        self._failure: Failure | TideError | None = None
        self.count = 0

    def maybe_inject(self) -> bool:
        """Kill the leader if KILL_EVERY_MS has passed since the last kill. Returns whether it was
        killed."""
        if self._clock.monotonic_ns() - self._last_ns < KILL_EVERY_MS * 1_000_000:
            return False
        self.kill_leader()
        return True

    def kill_leader(self) -> None:
        """Kill the leader. Failure if there is none, or if the previously killed one did not
        restart."""
        self.wait()
        name, pid = self._leader()
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
        wait_for_end([pid], END_MAX_MS)
        self.count += 1
        self._start = threading.Thread(target=self._restart, args=[name])
        self._start.start()
        self._last_ns = self._clock.monotonic_ns()

    def wait(self) -> None:
        """Wait until the killed metaserver runs again; Failure when it does not."""
        if self._start is not None:
            self._start.join()
            self._start = None
        if self._failure is not None:
            raise self._failure

    def _leader(self) -> tuple[str, int]:
        """The name and the process id of the leader."""

        async def query(client: RpcClient) -> int:
            observer: GroupObserver = observer_of(self._cluster, client)
            leader = (await observer.wait_leader()).leader
            assert leader is not None
            return leader.server

        server = run_with_client(connection_settings_of(self._cluster), query)
        for member in self._cluster.file.members:
            if member.server == server:
                pid = pid_of_server(member.role, self._cluster.member_directory(member))
                if pid is not None:
                    return member.name, pid
        raise Failure(
            Exit.FAILURE,
            f"the leader does not run in {self._cluster.directory}: see `tidefs cluster status`",
        )

    def _restart(self, name: str) -> None:
        directory = self._cluster.directory
        try:
            with locked(directory, self._echo):
                open_cluster(directory).start(lambda text: None, only=[name])
        except (Failure, TideError) as error:
            self._failure = error
