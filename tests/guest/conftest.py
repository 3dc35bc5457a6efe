"""The guest tier: `make test-guest` builds the disks, and runs these tests."""

import ctypes
import re

import pytest
import tidefs
from tidefs.tests.guest.disks import HOST, KERNELS, call
from tidefs.tests.guest.machine import Guest, python
from tidefs.tests.live_cluster import LiveCluster

CLONE_NEWNET = 0x4000_0000


@pytest.fixture(scope="session")
def _network():
    """Leave the machine's network, for a link to the guest with the addresses of the manual."""
    assert ctypes.CDLL(None).unshare(CLONE_NEWNET) == 0
    commands = f"link set lo up\ntuntap add tap0 mode tap\naddr add {HOST}/24 dev tap0\n"
    call("ip", "-batch", "-", input=f"{commands}link set tap0 up\n")


@pytest.fixture(params=KERNELS)
def guest(request, _network, tmp_path):
    guest = Guest(request.param, tmp_path)
    try:
        guest.boot()
        yield guest
    finally:
        guest.cut_power()


@pytest.fixture
def servers(guest, stage):
    """A secured cluster on the host, to which root and ann have access."""
    cluster = LiveCluster(stage / "cluster")
    cluster.up("--chunkservers", 1, "--address", HOST)
    cluster.down()
    file = cluster.directory / "cluster.toml"
    file.write_text(re.sub(r"port = \d+", "port = 7000", file.read_text(), count=1))
    cluster.up()
    for run in guest.root, guest.ann:
        said = cluster.call("access", "add", cluster.directory, run.__name__, "--trusted").stdout
        invitation = re.search(r"\w+@[\d.:]+", said)[0]
        run(python(f"import tidefs; tidefs.connect({invitation!r}).close()"))
    with tidefs.connect(cluster.directory) as fs:
        fs.chmod("/", 0o777)
    return cluster
