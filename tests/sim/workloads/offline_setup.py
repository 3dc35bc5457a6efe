"""The volumes, quotas and access limits of a run in mode ``coda``."""

import random
from collections.abc import Mapping

import trio
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.volumes import CreateVolume, Settings

from ..harness.checkers.model import Path
from ..harness.cluster import Cluster
from ..harness.compose import open_session
from ..harness.limited_access import limit
from ..harness.options import Options
from ..harness.user import CALLER
from .authors import SUBDIRECTORY
from .callers import Metaservers
from .housekeeper import Housekeeper

QUOTAS_UNTIL_S = 70.0
"""The last quota is set at about the end of the faults, so that reintegration encounters it."""
REPUBLISH_S = 10.0
"""Within this time a connected mount publishes the data that it retained while the volume was
full."""


class OfflineSetup:
    """Sets up what the options specify, with details that are drawn from the seed."""

    def __init__(self, cluster: Cluster, options: Options, bases: Mapping[str, Path]) -> None:
        """``bases``: the directory in which the application of each host works."""
        self._cluster = cluster
        self._options = options
        self._bases = bases
        self._limits: dict[str, str] = {}
        if options.limited_access:
            chance = random.Random(f"{cluster.seed} access")
            kinds = ["volume", "directory"]
            if options.authors:  # other applications change owners
                kinds = ["user"] if options.several_volumes else [*kinds, "user"]
            hosts = chance.sample(sorted(bases), chance.randint(1, len(bases)))
            self._limits = {host: chance.choice(kinds) for host in hosts}
        self.has_volumes = (
            options.several_volumes or options.quotas or "volume" in self._limits.values()
        )

    async def make_volumes(self, metaservers: Metaservers) -> None:
        """Create one volume at each base directory."""
        for base in sorted(set(self._bases.values())):
            root = await self._make_volume(metaservers, ROOT, base[0])
            if self._options.several_volumes:
                await self._make_volume(metaservers, root, SUBDIRECTORY)
        if self._options.quotas:
            keeper = QuotaKeeper(self._cluster, open_session(self._cluster), self._options.replicas)
            self._cluster.callers.append(keeper)

    async def _make_volume(self, metaservers: Metaservers, parent: int, name: bytes) -> int:
        settings = Settings(copies=self._options.replicas)
        new = CreateVolume(name.decode(), parent, name, 0o755, CALLER.uid, CALLER.gid, settings)
        return (await metaservers.call(new)).root

    async def limit_access(self, metaservers: Metaservers) -> None:
        """Limit the access of the chosen hosts. The base directories must exist."""
        for host, limits in self._limits.items():
            await limit(self._cluster, metaservers, host, self._bases[host], limits)


class QuotaKeeper(Housekeeper):
    """Makes the volumes full for many seconds at a time, and removes the quotas in the end."""

    async def _work(self, metaservers: Metaservers) -> None:
        while True:
            volumes = [one for one in await self._volumes(metaservers) if one.root != ROOT]
            for volume in volumes:
                await self._set_quota(metaservers, volume, _UNLIMITED)
            if trio.current_time() > QUOTAS_UNTIL_S:
                await trio.sleep(REPUBLISH_S)
                return
            await trio.sleep(self._random.uniform(0, 15))
            for volume in await self._volumes(metaservers):
                if volume.root != ROOT:
                    space = self._random.choice((1, 5_000, 30_000, 100_000))
                    inodes = self._random.choice((0, 0, volume.inodes + 1))
                    full = Settings(bytes_max=volume.stored_bytes + space, inodes_max=inodes)
                    await self._set_quota(metaservers, volume, full)
            await trio.sleep(self._random.uniform(5, 40))


_UNLIMITED = Settings(bytes_max=0, inodes_max=0)
