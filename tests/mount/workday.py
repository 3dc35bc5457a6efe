"""The machines and the Git environment of a working day with a laptop."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

import pytest
from tidefs.tests.capabilities import require
from tidefs.tests.live_cluster import TIDEFS, issue_identities
from tidefs.tests.namespaces import Net

PORT = 7000
FIXED = {
    "GIT_AUTHOR_DATE": "2026-01-01T00:00:00Z",
    "GIT_COMMITTER_DATE": "2026-01-01T00:00:00Z",
    "GIT_AUTHOR_NAME": "somebody",
    "GIT_COMMITTER_NAME": "somebody",
    "GIT_AUTHOR_EMAIL": "somebody@example.org",
    "GIT_COMMITTER_EMAIL": "somebody@example.org",
    "GIT_CONFIG_GLOBAL": "/dev/null",
    "GIT_CONFIG_SYSTEM": "/dev/null",
}
"""Fixed values, so that commits of the same content have the same ids."""


class Machines:
    """A machine with all servers, and a laptop."""

    def __init__(self, directory: Path, net: Net) -> None:
        self.directory = directory
        self.net = net
        self.source = f"{net.address('home')}:{PORT}"
        self.processes: list[subprocess.Popen[bytes]] = []

    def start_servers(self) -> None:
        metaserver, chunkserver = (f"tcp:{self.net.address('home')}:{PORT + n}" for n in (0, 1))
        self._serve("metaserver", f'server = 1\nreplicas = 1\nlisten = ["{metaserver}"]')
        self._serve(
            "chunkserver", f'server = 2\nlisten = ["{chunkserver}"]\nmetaservers = ["{metaserver}"]'
        )

    def _serve(self, role: str, config: str) -> None:
        directory = self.directory / role
        (directory / "data").mkdir(parents=True)
        path = directory / "config.toml"
        path.write_text(
            f'cluster = "workday"\nhost = "home"\ndata = "{directory}/data"\n{config}\n'
        )
        issue_identities(self.directory / "secrets", path)
        if role == "metaserver":
            subprocess.run([*TIDEFS, role, "--config", path, "--format"], check=True)
        with (directory / "log").open("wb") as log:
            command = self.net.inside("home", *TIDEFS, role, "--config", path)
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def tidefs(self, machine: str, *arguments: object, check: bool = True) -> str:
        """Run ``tidefs`` on a machine; return its output."""
        done = subprocess.run(
            self.net.inside(machine, *TIDEFS, *map(str, arguments)),
            env={**os.environ, "XDG_STATE_HOME": str(self.directory / "cache")},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert done.returncode == 0 or not check, done.stdout + done.stderr
        return done.stdout

    def mount(self, machine: str, *options: str) -> Path:
        point = self.directory / machine
        point.mkdir(exist_ok=True)
        self.tidefs(machine, "mount", self.source, point, *options)
        return point

    def state(self) -> str:
        """The connection of the laptop's mount."""
        told = json.loads(self.tidefs("laptop", "stats", self.directory / "laptop", "--json"))
        return str(told["connection"]["state"])

    def close(self) -> None:
        """Unmount everything and kill the servers."""
        for machine in ("laptop", "home"):
            self.tidefs(machine, "umount", self.directory / machine, check=False)
        for process in self.processes:
            process.kill()
            process.wait()


@pytest.fixture
def machines(tmp_path):
    require(programs=["git"])
    with Net(["home", "laptop"]) as net:
        found = Machines(tmp_path, net)
        with contextlib.closing(found):
            found.start_servers()
            yield found
