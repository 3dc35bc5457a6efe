"""A cluster of this release that an absent metaserver holds at an old cluster version."""

from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.released.source import unpack


def held_back(release, directory):
    """Start a cluster at the cluster version of ``release``, with two of three metaservers."""
    old, new = LiveCluster(directory, unpack(release)), LiveCluster(directory)
    old.up("--metaservers", 3, "--chunkservers", 1, "--replicas", 1)
    old.down()
    (directory / "meta-3" / "data").rename(directory.with_name(f"{directory.name}-absent"))
    assert new.call("up", directory, check=False).returncode == Exit.PARTIAL
    return new
