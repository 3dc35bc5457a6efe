"""A laptop is enrolled in a cluster on another machine, works, and has its access revoked.

Both machines are network namespaces, operated only through `tidefs` commands.
"""

import os
import re
import subprocess

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.machines import Machine, fails
from tidefs.tests.live_cluster import TIDEFS
from tidefs.tests.namespaces import Net

pytestmark = pytest.mark.timeout(400)


@pytest.fixture
def machines(tmp_path, stage):
    with Net(["server", "laptop"]) as net:
        server, laptop = (Machine(net, name, stage) for name in ("server", "laptop"))
        yield server, laptop
        for point in (laptop.directory / "files", server.directory / "files"):
            subprocess.run([*TIDEFS, "umount", point], capture_output=True, check=False)
        server.tidefs("down", server.directory / "cluster", "--force", check=False)


def test_a_laptop_is_enrolled_works_and_is_revoked(machines, wait_until):
    server, laptop = machines
    cluster, here, there = (
        server.directory / "cluster",
        *(one.directory / "files" for one in machines),
    )
    here.mkdir()
    there.mkdir()
    server.tidefs("up", cluster, "--metaservers", 3, "--chunkservers", 2, "--replicas", 2)
    server.tidefs("mount", cluster, here)
    (here / "before").write_text("open")
    refused = server.tidefs("invite", cluster, "laptop", "--chunkserver", check=False)
    assert refused.returncode == Exit.FAILURE
    assert "tidefs access enable" in refused.stderr

    address = server.net.address("server")
    server.tidefs("access", "enable", cluster, "--address", address)
    assert (here / "before").read_text() == "open"
    said = server.tidefs("access", "add", cluster, "laptop", "--trusted").stdout
    source = re.search(r"tidefs mount (\S+) MOUNTPOINT", said)[1]
    token, _, plain = source.partition("@")

    refused = laptop.tidefs("mount", plain, there, check=False, sees_servers=False)
    assert "ask for a token" in refused.stderr
    wrong = ("a" if token[0] != "a" else "b") + token[1:]
    refused = laptop.tidefs("mount", f"{wrong}@{plain}", there, check=False)
    assert refused.returncode == Exit.MISSING_PREREQUISITE
    assert "this token was used already, or revoked" in refused.stderr
    assert "mount with the addresses alone" in refused.stderr

    laptop.tidefs("mount", source, there)
    assert (there / "before").read_text() == "open"
    data = os.urandom(3_000_000)
    (there / "large").write_bytes(data)
    assert (here / "large").read_bytes() == data
    refused = laptop.tidefs("mount", source, there, check=False)
    assert "used already" in refused.stderr
    laptop.tidefs("umount", there)
    laptop.tidefs("mount", plain, there, "-o", "soft,timeout=1s")

    with (there / "log").open("wb", buffering=0) as log:
        log.write(b"synced")
        os.fsync(log.fileno())
        server.tidefs("access", "remove", cluster, "laptop")
        wait_until(lambda: fails(lambda: (log.write(b"."), os.fsync(log.fileno()))))
    wait_until(lambda: fails(lambda: list(there.iterdir())))
    assert fails((there / "large").read_bytes)
    assert (here / "log").read_bytes().startswith(b"synced")
    refused = laptop.tidefs("status", plain, check=False)
    assert "this machine has no access any more" in refused.stdout + refused.stderr
