"""A cluster and mounts shared by the tests of a module, because starting them takes seconds."""

from itertools import count
from pathlib import Path

from tidefs.tests.live_cluster import LiveCluster


class Standing:
    """A cluster that all tests of a module use, each in directories of its own."""

    def __init__(self, cluster: LiveCluster) -> None:
        self.cluster = cluster
        self._mounts: dict[tuple[str, ...], list[Path]] = {}
        self._names = count()

    def pair(self, *options: str) -> tuple[Path, Path]:
        """Return a new directory as seen by two mounts with these options. The mounts are
        reused."""
        if options not in self._mounts:
            names = [f"{where}{len(self._mounts)}" for where in ("here", "there")]
            self._mounts[options] = [self.cluster.mount(name, *options) for name in names]
        name = f"folder{next(self._names)}"
        here, there = (mount / name for mount in self._mounts[options])
        here.mkdir()
        return here, there


def link(home: LiveCluster, member: LiveCluster, name: str, *options: str) -> None:
    """Create a volume in ``member``, with these options, and a referral to it in ``home``."""
    member.call("volume", "create", member.directory, name, *options)
    home.call("volume", "link", home.directory, name, "--to", member.directory)
