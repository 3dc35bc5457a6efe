"""The ports that new servers get."""

import os
import socket
import subprocess
import sys

import pytest
from tidefs.deploy.local_cluster import member_slots, tcp_ports
from tidefs.deploy.local_cluster.cluster import make_directory, open_cluster, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED, Shape, compose_joined
from tidefs.deploy.local_cluster.tcp_ports import FIRST_PORT, FIRST_PORT_VARIABLE, free_ports
from tidefs.deploy.terminal.exits import Failure

HOST = "127.77.0.1"
"""No other test listens there."""


@pytest.fixture(autouse=True)
def _default_ports(monkeypatch):
    monkeypatch.delenv(FIRST_PORT_VARIABLE)
    yield
    while tcp_ports._claims:
        os.close(tcp_ports._claims.popitem()[1])


def offsets(file):
    return {member.name: member.port - FIRST_PORT for member in file.members}


def test_ports_at_an_address_are_consecutive_and_skip_those_in_use(tmp_path):
    with socket.create_server((HOST, FIRST_PORT + 1)):
        cluster, _ = open_or_create(make_directory(tmp_path), Shape(1, 2, 1, tcp=True), HOST)
    assert offsets(cluster.file) == {"meta-1": 0, "chunk-1": 2, "chunk-2": 3}
    cluster.file.metaserver["metrics"] = str(FIRST_PORT + 4)
    member_slots.add_chunkservers(cluster, 2, [])
    added = offsets(open_cluster(tmp_path).file)
    assert (added["chunk-3"], added["chunk-4"]) == (1, 5), "stopped servers keep their ports"


def test_the_metaserver_of_a_joining_machine_has_the_first_port():
    file = compose_joined("c", [("chunkserver", 1), ("metaserver", 2)], HOST, ["tcp:alpha:1"])
    assert offsets(file) == {"meta-1": 0, "chunk-1": 1}


def test_a_directory_without_ports_gets_them_with_its_address_and_then_keeps_them(tmp_path):
    cluster, _ = open_or_create(make_directory(tmp_path), EMBEDDED)
    cluster.set_address(HOST)
    with socket.create_server((HOST, FIRST_PORT)):
        cluster.set_address(HOST)
    assert offsets(open_cluster(tmp_path).file) == {"meta-1": 0, "chunk-1": 1}


def test_the_environment_moves_the_first_port(monkeypatch):
    monkeypatch.setenv(FIRST_PORT_VARIABLE, str(FIRST_PORT + 50))
    assert free_ports(2, HOST) == [FIRST_PORT + 50, FIRST_PORT + 51]
    for text in ("many", "65536", "65535"):
        monkeypatch.setenv(FIRST_PORT_VARIABLE, text)
        with pytest.raises(Failure, match=FIRST_PORT_VARIABLE):
            free_ports(2, HOST)


def test_random_ports_are_outside_the_ephemeral_range(tmp_path, monkeypatch):
    """The port of a server must be free whenever the server is started."""
    monkeypatch.setattr(tcp_ports, "LOCAL_PORTS", tmp_path / "range")
    for given_out_from, end in (11_000, 11_000), (32_768, FIRST_PORT), (1_024, FIRST_PORT):
        tcp_ports.LOCAL_PORTS.write_text(f"{given_out_from}\t65535\n")
        ports = free_ports(200)
        assert (len({*ports}), max(ports) < end) == (200, True)
        assert ports != sorted(ports)


def test_concurrent_commands_choose_different_ports():
    """Neither has started its servers yet."""
    host = "127.77.0.2"
    own = free_ports(2, host)
    program = f"from {tcp_ports.__name__} import free_ports; print(*free_ports(2, {host!r}))"
    others = subprocess.check_output([sys.executable, "-P", "-c", program]).split()
    assert len({*own, *map(int, others)}) == 4
    assert free_ports(2, host) == own
