"""Servers of a later release, and the mounts that they refuse."""

import re
import subprocess

from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.fs.rpc.handshake import PROTOCOL_VERSION
from tidefs.tests.live_cluster import LiveCluster
from tidefs.tests.released.source import PRODUCT, REPOSITORY

NEXT = "99.0.0"


def next_release(stage):
    """This tree as a release with the next protocol version."""
    top = stage / "next" / "tidefs"
    top.mkdir(parents=True)
    subprocess.run(["cp", "-a", *PRODUCT, top], cwd=REPOSITORY, check=True)
    for path, name, value in (
        (top / "fs/releases.py", "THIS_RELEASE", NEXT),
        (top / "fs/rpc/handshake.py", "PROTOCOL_VERSION", PROTOCOL_VERSION + 1),
    ):
        path.write_text(re.sub(f"(?m)^{name} = .*", f"{name} = {value!r}", path.read_text()))
    return LiveCluster(stage / "cluster", top.parent)


def addresses(cluster):
    return ",".join(open_cluster(cluster.directory).metaserver_addresses())


def paused(cluster):
    return [alert for alert in cluster.status()["alerts"] if alert["name"] == "MOUNT_PAUSED"]
