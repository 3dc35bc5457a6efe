"""Commands and the Python API work with TLS on a link with a long round trip."""

import re
import sys
from contextlib import closing

import pytest
from tidefs.fs.limits import ROUND_TRIP_MAX_MS
from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.mount.long_link import ADDRESSES, Link
from tidefs.tests.tiers import exhaustive

pytestmark = [
    pytest.mark.full,
    pytest.mark.mount,
    pytest.mark.timeout(600),
    pytest.mark.requires("root", "tun"),
]

WRITE = """if True:
    import sys, tidefs
    with tidefs.connect(sys.argv[1]) as fs, fs.open("/file", "wb") as file:
        file.write(b"x" * 20_000)
"""


@pytest.mark.parametrize("round_trip_ms", [1_500, exhaustive(ROUND_TRIP_MAX_MS)])
def test_a_distant_machine_enrols_and_works(round_trip_ms):
    with (
        closing(Machine("office")) as office,
        closing(Machine("laptop")) as laptop,
        closing(Link(office, laptop, round_trip_ms)),
    ):
        address = ADDRESSES["near"]
        office.tidefs("up", "fs", "--metaservers", 1, "--chunkservers", 1, "--address", address)
        added = office.tidefs("access", "add", "fs", "laptop", "--trusted").stdout
        invitation = re.search(rf"\S+@({address}\S*)", added)
        source = invitation[1]

        assert laptop.user(sys.executable, "-c", WRITE, invitation[0]).stderr == ""
        assert "leader" in laptop.tidefs("status", source).stdout
        assert "root" in laptop.tidefs("volume", "list", source).stdout

        laptop.user("mkdir", "m")
        laptop.tidefs("mount", source, "m")
        assert laptop.user("cat", "m/file").stdout == "x" * 20_000
        laptop.tidefs("umount", "m")
