"""Metaserver processes with manually written configuration files."""

import pytest
from tidefs.deploy.local_cluster.tcp_ports import free_ports
from tidefs.tests.live_cluster import LiveServer, issue_identities

CLUSTER = "b9f1c2d3e4a50617"


class Server(LiveServer):
    """One metaserver, on a port of its own."""

    def __init__(self, directory, server, port):
        super().__init__("metaserver", directory / f"server-{server}")
        self.directory.mkdir()
        self.id = f"{server:016x}"
        self.server = server
        self.address = f"tcp:127.0.0.1:{port}"

    def write(self, founders):
        lines = [
            f'cluster = "{CLUSTER}"',
            f"server = {self.server}",
            'host = "here"',
            f'data = "{self.directory}/data"',
            f'listen = ["{self.address}"]',
            f'ready_file = "{self.ready_file}"',
            "replicas = 1",
        ]
        for one in founders:
            lines += ["", "[[members]]", f"server = {one.server}", 'host = "here"']
            lines += [f'addresses = ["{one.address}"]']
        self.config.write_text("\n".join(lines) + "\n")
        issue_identities(self.directory.parent / "secrets", self.config)
        return self.config


@pytest.fixture
def servers(tmp_path, monkeypatch):
    """Five unformatted metaservers."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    ports = free_ports(5)
    made = [Server(tmp_path, 0x1111 * number, port) for number, port in enumerate(ports, 1)]
    yield made
    for one in made:
        one.kill()
