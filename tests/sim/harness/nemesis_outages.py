"""Faults that make sessions silent, and disturb their return: see ``nemesis.py``."""

from collections.abc import Callable
from functools import partial

from tidefs.fs.limits import SESSION_LEASE_MS

from .cluster import Process
from .inside import tail_writers
from .nemesis_base import LOOK_AGAIN_S
from .nemesis_disconnection import DisconnectionFaults

OUTAGE, EVICTION = "outage", "evict_silent"
TAIL_FAULTS = ("kill_tail_writer", "silence_tail_writer")
OUTAGE_S = (1.1 * SESSION_LEASE_MS / 1000, 1.5 * SESSION_LEASE_MS / 1000)
BEGINS_WITHIN_S = 2.0
PACKETS_MAX = 12
RELAPSES_IN = 0.3
EVICTS_IN = 0.3
LOOKS = 10
REPLICA_FIRST_IN = 0.3
"""A chunkserver is killed just before the writer of a tail, which thus asks for a new grant."""


class OutageFaults(DisconnectionFaults):
    """The outages of the nemesis."""

    def _outage(self) -> None:
        if (process := self._lose_session()) is not None:
            self._begin_soon(process)

    def _silence_tail_writer(self) -> None:
        self._strike_tail_writer(self._begin_outage)

    def _kill_tail_writer(self) -> None:
        self._strike_tail_writer(self._kill_writer)

    def _strike_tail_writer(self, strike: Callable[[Process], None], looks: int = LOOKS) -> None:
        """Wait a while for a client with an open tail, and strike it soon."""
        hosts = tail_writers(self._cluster)
        if self._is_healed or not looks:
            return
        if not hosts or (process := self._lose_session(hosts)) is None:
            again = partial(self._strike_tail_writer, strike, looks - 1)
            self._cluster.postman.after(LOOK_AGAIN_S, again)
        else:
            if self._random.random() < REPLICA_FIRST_IN:
                server = self._random.choice(self._cluster.chunkservers)
                self._stop_server(server, machine=False)
            self._soon(process.host, partial(strike, process))

    def _kill_writer(self, process: Process) -> None:
        self._is_back(process.host)
        if process.up and not self._is_healed:
            machine = self._random.random() < 0.5
            self._note(f"{'crash' if machine else 'kill'} {process.host}")
            process.stop(machine=machine)

    def _begin_soon(self, process: Process) -> None:
        self._soon(process.host, partial(self._begin_outage, process))

    def _soon(self, host: str, fault: Callable[[], None]) -> None:
        """Inject a fault at one of the client's next packets, or after a while."""
        traps = self._cluster.network.on_sent
        left = self._random.randint(1, PACKETS_MAX)

        def begin() -> None:
            if traps.get(host) is sent:
                del traps[host]
                fault()

        def sent(_frames: list[str]) -> None:
            nonlocal left
            left -= 1
            if not left:
                self._cluster.postman.after(0, begin)

        traps[host] = sent
        self._cluster.postman.after(self._random.uniform(0, BEGINS_WITHIN_S), begin)

    def _begin_outage(self, process: Process) -> None:
        network, host, life = self._cluster.network, process.host, process.lives
        if self._is_healed or not process.up or process.paused:
            self._is_back(host)
            return
        how = self._random.choice(("suspended", "held", "dropped"))
        servers = [] if how == "suspended" else self._cluster.servers()
        links = [link for one in servers for link in ((host, one.host), (one.host, host))]
        self._note(f"outage of {host}: {how}")
        repaired = self._isolating(host)
        for link in links:
            network.block(*link, hold=how == "held")
        if not links:
            process.pause()

        def end() -> None:
            self._note(f"the outage of {host} ends")
            repaired()
            for link in links:
                network.open(*link)
            if not links and process.lives == life:
                process.resume()
            if self._random.random() < RELAPSES_IN:
                self._begin_soon(process)
            else:
                self._is_back(host)

        self._undo_after(self._random.uniform(*OUTAGE_S), end)

    def _evict_silent(self) -> None:
        cluster = self._cluster
        silent = [*cluster.conditions.expiries.silent()]
        if silent and self._random.random() < EVICTS_IN:
            cluster.nursery.start_soon(cluster.admin.evict, self._random.choice(silent))
