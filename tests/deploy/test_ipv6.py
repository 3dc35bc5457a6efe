"""A cluster whose machines reach each other only over IPv6, on the default ports."""

import os
import re
import shlex
import subprocess
import sys

import pytest
from tidefs.deploy.local_cluster.cluster import open_cluster
from tidefs.deploy.local_cluster.tcp_ports import FIRST_PORT, FIRST_PORT_VARIABLE
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.machines import Machine
from tidefs.tests.namespaces import Net, run

pytestmark = [pytest.mark.slow, pytest.mark.timeout(200)]

NAMES = ("alpha", "beta", "laptop")
SOURCE = f"[fd00::1]:{FIRST_PORT}"


def add_address(machine, address):
    words = "ip", "address", "add", f"{address}/64", "dev", "eth0", "nodad"
    run(*machine.net.inside(machine.name, *words))


@pytest.fixture
def machines(stage, monkeypatch):
    monkeypatch.delenv(FIRST_PORT_VARIABLE)
    with Net([*NAMES]) as net:
        made = [Machine(net, name, stage) for name in NAMES]
        for number, machine in enumerate(made, 1):
            run(*net.inside(machine.name, "ip", "-4", "address", "flush", "dev", "eth0"))
            add_address(machine, f"fd00::{number}")
        yield made


def pasted(command, done):
    """The first argument of a command that the output suggests, as a shell reads it."""
    return shlex.split(re.search(rf"tidefs {command} (.*)", done.stdout)[1])[0]


def ports(directory):
    return [member.port for member in open_cluster(directory).file.members]


@pytest.mark.mount
def test_machines_join_mount_and_change_their_address(machines):
    alpha, beta, laptop = machines
    tide, joined = alpha.directory / "tide", beta.directory / "tide"
    alpha.tidefs("up", tide, "--chunkservers", 1, "--address", "[FD00:0::1]")
    alpha.tidefs("up", tide, "--address", "fd00::1")
    invited = alpha.tidefs("invite", tide, "beta", "--metaserver", "--chunkserver")
    beta.tidefs("join", pasted("join", invited), joined)
    assert ports(tide) == ports(joined) == [FIRST_PORT, FIRST_PORT + 1]
    assert open_cluster(joined).file.address == "fd00::2"
    alpha.tidefs("volume", "set", tide, "root", "--copies", 2)

    point, data = laptop.directory / "files", os.urandom(300_000)
    point.mkdir()
    added = alpha.tidefs("access", "add", tide, "laptop", "--trusted")
    both = f"{SOURCE},[fd00::2]:{FIRST_PORT}"
    assert f"tidefs mount '{both}' " in added.stdout, "a shell takes brackets for a pattern"
    laptop.tidefs("mount", pasted("mount", added), point)
    (point / "data").write_bytes(data)
    laptop.tidefs("umount", point)
    helper = os.path.join(os.path.dirname(sys.executable), "mount.tidefs")
    options = "_netdev,metrics=[::1]:9550"
    environment = os.environ | {"XDG_CONFIG_HOME": str(laptop.home)}
    command = laptop.net.inside("laptop", helper, SOURCE, point, "-o", options)
    subprocess.run(command, env=environment, check=True)
    assert (point / "data").read_bytes() == data
    fetch = (
        "import http.client; link = http.client.HTTPConnection('::1', 9550);"
        " link.request('GET', '/metrics'); assert b'tidefs_' in link.getresponse().read()"
    )
    run(*laptop.net.inside("laptop", sys.executable, "-c", fetch))
    assert "data" in laptop.tidefs("ls", f"tidefs://{SOURCE}/").stdout
    assert "laptop" in laptop.tidefs("clients", "list", point).stdout

    add_address(beta, "fd00::22")
    beta.tidefs("cluster", "readdress", joined, "fd00::2=[fd00::22]")
    assert f"[fd00::22]:{FIRST_PORT + 1}" in alpha.tidefs("status", tide, check=False).stdout
    started = alpha.tidefs("maintenance", "start", tide, "fd00::22", "--force")
    assert "beta:chunk-1" in started.stdout
    laptop.tidefs("umount", point)


def test_a_running_cluster_gets_an_address_and_the_default_ports(machines):
    alpha, _, laptop = machines
    tide = alpha.directory / "tide"
    alpha.tidefs("up", tide, "--chunkservers", 1)
    add_address(alpha, "fe80::1")
    refused = alpha.tidefs("access", "enable", tide, "--address", "fe80::1%eth0", check=False)
    assert (refused.returncode, "link-local" in refused.stderr) == (Exit.USAGE, True)
    alpha.tidefs("access", "enable", tide, "--address", "fd00::1")
    assert ports(tide) == [FIRST_PORT, FIRST_PORT + 1]
    source = pasted("mount", alpha.tidefs("access", "add", tide, "laptop", "--trusted"))
    (laptop.directory / "data").write_bytes(os.urandom(300_000))
    laptop.tidefs("cp", laptop.directory / "data", f"tidefs://{source}/data")
    assert "data" in alpha.tidefs("ls", "--cluster", tide, "/").stdout
    assert "[address]:port" in laptop.tidefs("status", "fd00::1:29700", check=False).stderr
