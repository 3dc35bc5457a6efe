"""The main loop of `tidefs up --foreground`: checks, signals, and messages to systemd."""

import os
import signal
import threading
from contextlib import suppress

import trio

from ....client.mount.sd_notify import notify
from ....fs.errors import TideError
from ....fs.escapes import on_one_line
from ....fs.ports.clock import RealClock
from ...local_cluster.cluster import Cluster
from ...local_cluster.processes import wait_for_end
from ...local_cluster.supervisor import Supervisor, SupervisorLock
from ...terminal.console import echo
from ...terminal.exits import Failure
from ..leader.group_view import GroupView, no_leader_error
from ..leader.rpc_client import RpcClient, run_with_client
from ..leader.target import connection_settings_of, observer_of

LEADER_CHECK_MS = 2_000
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)


def waiting_for(view: GroupView) -> str:
    """Describe what a group without a leader is waiting for."""
    absent = [
        next((address for address in member.addresses if address.startswith("tcp:")), member.id)
        for member in view.members
        if member.status is None
    ]
    configuration = view.configuration
    if view.may_elect():
        return "waiting for the metaservers to elect a leader"
    if not absent or view.refuses():
        return f"waiting for a leader: {no_leader_error(view).detail}"
    names = ", ".join(dict.fromkeys(address.removeprefix("tcp:") for address in absent))
    if configuration is None:
        return f"waiting for a metaserver; no answer from {names}"
    voters = set(configuration.voters)
    return (
        f"waiting for a majority of the metaservers ({len(voters & view.up())} of {len(voters)}"
        f" answer); no answer from {names}"
    )


def supervise(cluster: Cluster, lock: SupervisorLock) -> None:
    """Run the servers of this machine until a stop signal, then stop them. Also returns when the
    last server has been retired.

    The messages are those of sd_notify(3). READY=1 does not wait for other machines: a service that
    is not ready delays the boot of its own machine.
    """
    signals: list[int] = []
    for number in STOP_SIGNALS:
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # nohup(1)
            signal.signal(number, lambda received, frame: signals.append(received))
    supervisor = Supervisor(cluster, RealClock(), _log)
    leader = _LeaderWatch(supervisor)
    is_ready = False
    shown = ""
    while not signals:
        lock.check_held()
        supervisor.check()
        if not supervisor.cluster.file.members:
            _end_retired(supervisor)
            return
        lines = ["WATCHDOG=1"] if "WATCHDOG_USEC" in os.environ else []
        if supervisor.has_started and not is_ready:
            is_ready = True
            lines.append("READY=1")
            leader.start()
        parts = [supervisor.summary(), "" if supervisor.is_idle else leader.summary]
        status = on_one_line("; ".join(filter(None, parts)))
        if status != shown:
            shown = status
            lines.append(f"STATUS={status}")
            _log(status)
        if lines:
            notify(*lines)
        wait_for_end(supervisor.pids, supervisor.next_check_ms)
    notify("STOPPING=1", "STATUS=stopping the servers")
    _log(f"{signal.Signals(signals[0]).name}: stopping the servers")
    stopped = supervisor.stop()
    _log(f"stopped {', '.join(stopped)}" if stopped else "no server was running")


def _end_retired(supervisor: Supervisor) -> None:
    """An exit before READY=1 would count as a failure, and be followed by a restart
    (systemd.service(5), Type=notify; systemd.exec(5), $SERVICE_RESULT "protocol")."""
    message = supervisor.cluster.retired_message()
    notify("READY=1", f"STATUS={on_one_line(message)}")
    supervisor.stop()
    _log(message)


def _log(text: str) -> None:
    with suppress(OSError):  # the terminal or the journal is gone
        echo(text)


class _LeaderWatch(threading.Thread):
    """Keeps ``summary`` current. It runs in a thread, so that an unreachable machine delays no
    restart."""

    def __init__(self, supervisor: Supervisor) -> None:
        super().__init__(name="leader watch", daemon=True)
        self._supervisor = supervisor
        self.summary = ""

    def run(self) -> None:
        while True:
            try:
                run_with_client(connection_settings_of(self._supervisor.cluster), self._watch)
            except (Failure, TideError, OSError) as error:
                self.summary = f"the metaservers cannot be queried: {error}"
            trio.run(trio.sleep, LEADER_CHECK_MS / 1000)

    async def _watch(self, client: RpcClient) -> None:
        """Poll the leader. Returns if the configuration changes or the leader is lost, so that the
        caller reconnects."""
        cluster = self._supervisor.cluster
        observer = observer_of(cluster, client)
        while self._supervisor.cluster.file == cluster.file:
            view = await observer.observe()
            if view.leader is None or view.leader.status is None:
                self.summary = waiting_for(view)
                return
            self.summary = f"the leader is on {view.leader.status.host}"
            await trio.sleep(LEADER_CHECK_MS / 1000)
