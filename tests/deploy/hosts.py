"""Machines that run servers, and what their commands print for each other."""

import json
import os
import re
import shutil
import subprocess
from contextlib import contextmanager

from msgspec.structs import replace
from tidefs.deploy.local_cluster import cluster_file
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.tests.deploy.machines import Machine
from tidefs.tests.live_cluster import TIDEFS
from tidefs.tests.namespaces import Net, run

NAMES = ("alpha", "beta", "gamma", "delta", "laptop")
DATA = os.urandom(300_000)


def invitation_in(said):
    return re.search(r"tidefs join (\S+@\S+) ", said)[1]


def spare_address(said):
    """The address of the metaserver that `join` or `cluster prepare` has started."""
    return re.search(r"its metaserver at (\S+) ", said)[1]


class Host(Machine):
    """A machine with a cluster directory. The word DIR in a command stands for that directory."""

    @property
    def cluster_directory(self):
        return self.directory / "tide"

    def run(self, line, *more, check=True):
        words = [self.cluster_directory if word == "DIR" else word for word in line.split()]
        return self.tidefs(*words, *more, check=check)

    @property
    def address(self):
        return self.net.address(self.name)

    def join(self, inviter, *roles):
        invitation = invitation_in(inviter.run("invite DIR", self.name, *roles).stdout)
        return self.use_invitation(invitation)

    def use_invitation(self, invitation):
        return self.run(f"join {invitation} DIR").stdout

    def found(self, *options):
        """Create a cluster whose spares soon get votes, and return its invitation."""
        said = self.run("up DIR --address", self.address, *options).stdout
        file = replace(
            open_cluster(self.cluster_directory).file, metaserver={"promote_after": "200ms"}
        )
        cluster_file.write(self.cluster_directory, file)
        self.run("restart DIR")
        return invitation_in(said)

    def lose_disks(self):
        self.run("down DIR --force")
        shutil.rmtree(self.directory)
        self.directory.mkdir()

    def renumber(self, new):
        run(*self.net.inside(self.name, "ip", "address", "flush", "dev", "eth0"))
        run(*self.net.inside(self.name, "ip", "address", "add", f"{new}/24", "dev", "eth0"))

    def status(self):
        return json.loads(self.run("status DIR --json", check=False).stdout)

    def servers(self):
        return self.status()["servers"]

    def all_work(self, number):
        """Whether `status` and `cluster status` agree that this many servers work."""
        states = [one["state"] for one in self.servers()]
        return (
            len(states) == number
            and set(states) <= {"leader", "follower", "up"}
            and self.tidefs("cluster", "status", self.cluster_directory, check=False).returncode
            == 0
        )

    def use(self, source, work):
        point = self.directory / "files"
        point.mkdir(exist_ok=True)
        self.run(f"mount {source}", point)
        try:
            return work(point / "data")
        finally:
            self.run("umount", point)

    def reads(self, source="DIR"):
        return self.use(source, lambda path: path.read_bytes()) == DATA


class LoopbackHost(Host):
    """A machine that differs from the others only in its loopback address, like a clone with the
    same host name. Its commands start much faster than those in a namespace."""

    def __init__(self, name, directory):
        super().__init__(None, name, directory)

    @property
    def address(self):
        return f"127.0.0.{NAMES.index(self.name) + 1}"

    def use_invitation(self, invitation):
        return self.run(f"join {invitation} DIR --address", self.address).stdout

    def _command(self, words, sees_servers=True):
        return [*TIDEFS, *map(str, words)]


def loopback_hosts(stage):
    return [LoopbackHost(name, stage) for name in NAMES]


@contextmanager
def hosts_in(stage):
    with Net(list(NAMES)) as net:
        made = [Host(net, name, stage) for name in NAMES]
        yield made
        for host in made:
            if (host.directory / "files").is_mount():
                subprocess.run([*TIDEFS, "umount", host.directory / "files"], check=False)
            if host.cluster_directory.exists():
                host.run("down DIR --force", check=False)
