"""The machines of a team, with their own accounts, in one private namespace."""

import re
import sys

from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.mount.laptop import AS_ANOTHER

ME = 1000
"""The user and group id on every laptop."""
CLUSTER_IDS = {"alice": 1000, "bob": 1503, "carol": 20003}
LAB = 3000
WORKSTATION_IDS = {"alice": 1501, "bob": 1502, "guest": 1503, "dave": 1504}
WORKSTATION_LAB = 1600


class Seat:
    """One account on one machine."""

    def __init__(self, machine, host, uid, groups=()):
        self._machine = machine
        self.home = machine.directory / host
        self.point = self.home / "files"
        homes = ("HOME", "XDG_CONFIG_HOME", "XDG_CACHE_HOME", "XDG_STATE_HOME", "XDG_RUNTIME_DIR")
        self._prefix = (
            *(*AS_ANOTHER, host, "env", *(f"{name}={self.home}" for name in homes)),
            *("setpriv", f"--reuid={uid}", f"--regid={uid}"),
            "--groups=" + ",".join(map(str, (uid, *groups))),
        )
        self.address = ""

    def run(self, *words, **options):
        return self._machine.root(*self._prefix, *words, **options)

    def tidefs(self, *words, **options):
        return self._machine.tidefs(*words, by=self.run, **options)

    def python(self, program, *arguments):
        return self.run(sys.executable, "-c", program, *arguments).stdout

    def sh(self, script, **options):
        """Run a script in the mount."""
        return self.run("sh", "-ec", f"cd {self.point}; {script}", **options)

    def owners(self, *paths):
        """The user and group of each path."""
        lines = self.sh(f"stat -c '%u %g' {' '.join(paths)}").stdout.splitlines()
        return [tuple(map(int, line.split())) for line in lines]

    def is_refused(self, script, cause="Permission denied"):
        done = self.sh(script, check=False)
        return done.returncode != 0 and cause in done.stderr


class Team:
    """A cluster whose users are in the group lab. ``office``: a trusted mount, which shows the
    cluster's ids."""

    def __init__(self, cluster):
        self._cluster = cluster
        self.machine = machine = Machine()
        machine.directory.chmod(0o755)
        accounts = {"root": 0, "me": ME, **WORKSTATION_IDS}
        passwd = [f"{name}:x:{uid}:{uid}::/:/bin/sh" for name, uid in accounts.items()]
        group = [f"{name}:x:{gid}:" for name, gid in {**accounts, "lab": WORKSTATION_LAB}.items()]
        for name, lines in (("passwd", passwd), ("group", group)):
            (machine.directory / name).write_text("\n".join([*lines, ""]))
            machine.root("mount", "--bind", machine.directory / name, f"/etc/{name}")
        cluster.up("--chunkservers", 1, "--address", "127.0.0.1")
        for name, uid in CLUSTER_IDS.items():
            self.admin("user add", name, "--id", uid, "--groups", f"lab:{LAB}")
        self.office = cluster.mount()
        self.office.chmod(0o1777)

    def admin(self, words, *arguments):
        return self._cluster.call(*words.split(), self._cluster.directory, *arguments).stdout

    def enrol(self, host, uid, *limits):
        """A new machine. Its ``address`` includes the token."""
        seat = Seat(self.machine, host, uid)
        self.machine.root("install", "-d", "-o", uid, "-g", uid, seat.home, seat.point)
        said = self.admin("access add", host, *limits)
        seat.address = re.search(r"tidefs mount (\S+)", said)[1]
        return seat

    def mounted(self, host, uid, limits, *options):
        """A new machine, mounted by ``uid``."""
        seat = self.enrol(host, uid, *limits.split())
        seat.tidefs("mount", seat.address, seat.point, *options)
        seat.address = seat.address.partition("@")[2]
        return seat

    def account(self, host, name, *groups):
        """Another account of a shared machine."""
        return Seat(self.machine, host, WORKSTATION_IDS[name], groups)
