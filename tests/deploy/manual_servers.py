"""Metaserver processes with manually written configuration files."""

import subprocess
import sys

import pytest
from tidefs.deploy.local_cluster.cluster import free_ports

CLUSTER = "b9f1c2d3e4a50617"


class Server:
    """One metaserver, on a port of its own."""

    def __init__(self, directory, server, port):
        self.directory = directory / f"server-{server}"
        self.directory.mkdir()
        self.id = f"{server:016x}"
        self.server = server
        self.address = f"tcp:127.0.0.1:{port}"
        self.process = None

    def write(self, founders):
        lines = [
            f'cluster = "{CLUSTER}"',
            f"server = {self.server}",
            'host = "here"',
            f'data = "{self.directory}/data"',
            f'listen = ["{self.address}"]',
            f'ready_file = "{self.directory}/ready"',
            "replicas = 1",
        ]
        for one in founders:
            lines += ["", "[[members]]", f"server = {one.server}", 'host = "here"']
            lines += [f'addresses = ["{one.address}"]']
        (self.directory / "config.toml").write_text("\n".join(lines) + "\n")
        return self.directory / "config.toml"

    def start(self):
        config = self.directory / "config.toml"
        (self.directory / "ready").unlink(missing_ok=True)
        with (self.directory / "log").open("ab") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "tidefs.deploy", "metaserver", "--config", config],
                stdout=log,
                stderr=log,
            )

    def is_ready(self):
        assert self.process.poll() is None, (self.directory / "log").read_text()
        return (self.directory / "ready").exists()

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()


@pytest.fixture
def servers(tmp_path):
    """Five unformatted metaservers."""
    ports = free_ports(5)
    made = [Server(tmp_path, 0x1111 * number, port) for number, port in enumerate(ports, 1)]
    yield made
    for one in made:
        one.kill()
