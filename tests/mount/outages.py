"""A cluster, and a second machine whose mounts have outages."""

import os
import re
import signal
import tempfile
import threading
from contextlib import closing, contextmanager
from pathlib import Path

import msgspec
from tidefs.deploy.local_cluster import cluster_file
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.tests.deploy.machines import Machine
from tidefs.tests.live_cluster import Stage, clients
from tidefs.tests.namespaces import Net
from tidefs.tests.waiting import wait_until

MODES = "strict", "nfs", "uncached", "afs"
OUTAGES = "dropped", "stopped"
LEASE_S = 4


def set_session_lease(directory, duration):
    """Configure a stopped cluster."""
    file = open_cluster(directory).file
    settings = {**file.metaserver, "session_lease": duration}
    cluster_file.write(directory, msgspec.structs.replace(file, metaserver=settings))


class Office:
    """``points``: the laptop's mount in each mode. ``other``: a mount on the servers' machine."""

    def __init__(self, top, net, metaservers):
        self.top, self._net = top, net
        self.server, laptop = (Machine(net, name, top) for name in ("server", "laptop"))
        self.cluster = directory = top / "cluster"
        shape = "--metaservers", metaservers, "--chunkservers", 1
        self.server.tidefs("up", directory, *shape, "--address", net.address("server"))
        self.server.tidefs("down", directory)
        set_session_lease(directory, f"{LEASE_S}s")
        self.server.tidefs("up", directory)
        said = self.server.tidefs("access", "add", directory, "laptop", "--trusted").stdout
        source = re.search(r"tidefs mount (\S+) MOUNTPOINT", said)[1]
        self.points, self.other = {mode: laptop.directory / mode for mode in MODES}, top / "other"
        for mode, point in self.points.items():
            point.mkdir()
            laptop.tidefs("mount", source, point, "--mode", mode)
            source = source.rpartition("@")[2]
        self.other.mkdir()
        self.server.tidefs("mount", directory, self.other)
        self._clients = [*clients(laptop.directory)]

    def _ask(self, *command):
        said = self.server.tidefs(*command, self.cluster, "--json", check=False).stdout
        return msgspec.json.decode(said or "{}")

    def silent(self):
        """The number of the laptop's silent sessions."""
        found = self._ask("clients", "list").get("clients", [])
        return sum(one["silent"] and one["host"] == "laptop" for one in found)

    def fail_over(self):
        """Kill the leader, and restart it when another member leads."""

        def leaders():
            return {
                one["pid"] for one in self._ask("status")["servers"] if one["state"] == "leader"
            }

        old = wait_until(leaders).pop()
        os.kill(old, signal.SIGKILL)
        wait_until(lambda: leaders() - {old})
        self.server.tidefs("up", self.cluster)

    @contextmanager
    def outage(self, kind, leases):
        """An outage that outlasts the block, so many session leases, and the laptop's sessions."""
        timer = threading.Timer(leases * LEASE_S, lambda: None)
        self._set_reachable(kind, False)
        try:
            timer.start()
            yield
            timer.join()
            self.wait_until_silent()
        finally:
            self._set_reachable(kind, True)

    def wait_until_silent(self):
        wait_until(lambda: self.silent() >= len(MODES))

    def _set_reachable(self, kind, is_reachable):
        if kind == "dropped":
            self._net.set_plugged("laptop", is_reachable)
        else:
            for pid in self._clients:
                os.kill(pid, signal.SIGCONT if is_reachable else signal.SIGSTOP)


@contextmanager
def open_office(metaservers):
    """Ordinary users cannot enter the directories of pytest. The run removes this one."""
    top = Path(tempfile.mkdtemp())
    top.chmod(0o755)
    with Net(["server", "laptop"]) as net, closing(Stage(top)):
        yield Office(top, net, metaservers)
