"""Short sessions that open, send one request and close, like those of `tidefs volume list`."""

import random
from functools import partial

import trio
from tidefs.fs.messages.volumes import ListVolumes

from ..harness.cluster import Cluster, Process
from .callers import Metaservers, Mount


class Passerby(Process):
    """A process that opens such a session at random intervals."""

    def __init__(self, cluster: Cluster, number: int, mount: Mount, pause_max_s: float) -> None:
        super().__init__(cluster, f"v{number}")
        self._mount = mount
        self._pause_max_s = pause_max_s
        self._random = random.Random(f"{cluster.seed} {self.host}")

    async def run(self) -> None:
        """Run for ever. A process that is killed starts again."""
        while True:
            await trio.sleep(self._random.uniform(0, self._pause_max_s))
            ports, scope = self.begin(self.no_disk())
            await self.live(scope, partial(self._mount, ports, self._look, self.host))

    async def _look(self, metaservers: Metaservers) -> None:
        found = await metaservers.call(ListVolumes())
        self.cluster.trace.note("op", f"{self.host} sees {len(found.volumes)} volumes")
