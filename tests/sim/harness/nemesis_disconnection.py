"""Faults that only mounts that can work offline must survive: see ``nemesis.py``.

- ``cut_off``: one client reaches no server, for seconds or for minutes. Its changes in that time
  are reintegrated afterwards.
- ``die_writing``: a client's process is killed in the middle of one of its next writes to its own
  disk: to the offline log, or to a cached file.
- ``lose_power``: the same, but its machine loses power. Any part of the unsynced data may be lost.
"""

import trio

from .nemesis_locks import LockFaults

CUT_OFF_MAX_S = (6.0, 20.0, 20.0, 200.0)
DYING_MAX_S = 20.0
WRITES_MAX = (3, 30, 300)

DISCONNECTION_FAULTS = ("cut_off", "die_writing", "lose_power")


class DisconnectionFaults(LockFaults):
    """The disconnection faults of the nemesis."""

    def __init__(self, *arguments: object) -> None:
        super().__init__(*arguments)  # type: ignore[arg-type]
        self._off: set[str] = set()

    def _cut_off(self) -> None:
        """Partition one more client, so that at times all clients are offline."""
        possible = [one.host for one in self._cluster.clients if one.host not in self._off]
        if not possible:
            return
        host = self._random.choice(possible)
        self._off.add(host)
        self._note(f"cut off {host}")
        others = [server.host for server in self._cluster.servers()]
        links = [link for other in others for link in ((host, other), (other, host))]
        hold = self._random.random() < 0.3
        for link in links:
            self._cluster.network.block(*link, hold=hold)

        def join() -> None:
            self._note(f"{host} is back after {trio.current_time() - began_s:.1f} s")
            self._off.discard(host)
            for link in links:
                self._cluster.network.open(*link)

        began_s = trio.current_time()
        self._for_a_while(self._random.choice(CUT_OFF_MAX_S), join)

    def _die_writing(self) -> None:
        self._die_in_write(machine=False)

    def _lose_power(self) -> None:
        self._die_in_write(machine=True)

    def _die_in_write(self, *, machine: bool) -> None:
        possible = [one for one in self._cluster.clients if one.up]
        if possible:
            client = self._random.choice(possible)
            writes = self._random.randint(1, self._random.choice(WRITES_MAX))
            how = "lose power" if machine else "die"
            self._note(f"{client.host} will {how} in write {writes}")
            client.die_writing(writes, machine=machine)
            self._for_a_while(DYING_MAX_S, client.live_on)
