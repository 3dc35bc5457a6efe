"""A cluster on three machines and a laptop: network namespaces operated by `tidefs` commands."""

import os
import re
import subprocess
import threading

import pytest
from tidefs.tests.deploy.hosts import spare_address
from tidefs.tests.deploy.machines import Machine, fails
from tidefs.tests.deploy.synced_files import SyncedFiles
from tidefs.tests.live_cluster import TIDEFS
from tidefs.tests.namespaces import Net

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

SERVERS = ("alpha", "beta", "gamma")


@pytest.fixture
def machines(stage):
    with Net([*SERVERS, "laptop"]) as net:
        made = {name: Machine(net, name, stage) for name in (*SERVERS, "laptop")}
        yield made
        for machine in made.values():
            subprocess.run(
                [*TIDEFS, "umount", machine.directory / "files"], capture_output=True, check=False
            )
        for machine in made.values():
            machine.tidefs("down", machine.directory / "tide", "--force", check=False)


def found(pattern, text):
    return re.search(pattern, text)[1]


def test_machines_join_and_a_client_works_until_revoked(machines, wait_until):
    alpha, beta, gamma, laptop = machines.values()
    tide = alpha.directory / "tide"
    alpha.tidefs("up", tide, "--metaservers", 1, "--chunkservers", 1)
    alpha.tidefs("access", "enable", tide, "--address", alpha.net.address("alpha"))
    more = []
    for machine in (beta, gamma):
        said = alpha.tidefs("invite", tide, machine.name, "--metaserver", "--chunkserver").stdout
        source = found(r"tidefs join (\S+) DIR", said)
        said = machine.tidefs("join", source, machine.directory / "tide").stdout
        more += ["--address", spare_address(said)]
        again = machine.tidefs("join", source, machine.directory / "again", check=False)
        assert "used already" in again.stderr
    assert "has 3 members" in beta.tidefs("cluster", "add", beta.directory / "tide", *more).stdout
    alpha.tidefs("volume", "set", tide, "root", "--copies", 3)

    # The founding machine is not needed: the others can lead and enrol, and store all data.
    source = found(
        r"tidefs mount (\S+) MOUNT",
        beta.tidefs("access", "add", beta.directory / "tide", "laptop", "--trusted").stdout,
    )
    there = laptop.directory / "files"
    there.mkdir()
    laptop.tidefs("mount", source, there)
    data = os.urandom(3_000_000)
    (there / "large").write_bytes(data)
    subprocess.run(["sync", "-f", there], check=True)
    wait_until(lambda: ", all fully replicated" in status(beta))
    alpha.tidefs("down", tide, "--force")
    (there / "meanwhile").write_text("alpha is down")
    assert (there / "large").read_bytes() == data
    alpha.tidefs("up", tide)
    wait_until(lambda: "healthy" in status(alpha) and "not healthy" not in status(alpha))

    counts, stopped = [], threading.Event()

    def write():
        with (there / "log").open("wb", buffering=0) as log:
            while not fails(lambda: (log.write(b"%08d" % len(counts)), os.fsync(log.fileno()))):
                counts.append(len(counts))
        stopped.set()

    thread = threading.Thread(target=write)
    thread.start()
    wait_until(lambda: len(counts) > 20)
    gamma.tidefs("access", "remove", gamma.directory / "tide", "laptop")
    wait_until(stopped.is_set)
    wait_until(lambda: fails(lambda: list(there.iterdir())))
    wait_until(lambda: fails((there / "large").read_bytes))
    thread.join()

    here = gamma.directory / "files"
    here.mkdir()
    gamma.tidefs("mount", gamma.directory / "tide", here)
    assert (here / "large").read_bytes() == data
    assert (here / "meanwhile").read_text() == "alpha is down"
    synced = b"".join(b"%08d" % count for count in counts)
    assert (here / "log").read_bytes().startswith(synced)

    refused = alpha.tidefs("access", "remove", tide, "beta", check=False)
    assert "is a member of the group: remove it first" in refused.stderr


def status(machine):
    return machine.tidefs("status", machine.directory / "tide", check=False).stdout


def test_the_first_machine_is_retired_and_loses_its_privileges(machines, wait_until):
    alpha, beta, gamma, fourth = machines.values()
    tide = {machine: machine.directory / "tide" for machine in machines.values()}
    alpha.tidefs("up", tide[alpha], "--metaservers", 1, "--address", alpha.net.address("alpha"))
    addresses = []
    for machine in (beta, gamma, fourth):
        roles = ["--metaserver"] + ["--chunkserver"] * (machine is not fourth)
        said = alpha.tidefs("invite", tide[alpha], machine.name, *roles).stdout
        said = machine.tidefs("join", found(r"join (\S+) DIR", said), tide[machine]).stdout
        addresses += ["--address", spare_address(said)]
    alpha.tidefs("cluster", "add", tide[alpha], *addresses[:4])
    here = beta.directory / "files"
    here.mkdir()
    beta.tidefs("mount", tide[beta], here)
    files = SyncedFiles()
    files.start(here)
    try:
        alpha.tidefs("cluster", "replace", tide[alpha], "meta-1", *addresses[4:])
        gamma.tidefs("down", tide[gamma], "--force")
        said = beta.tidefs("access", "replace-authority", tide[beta], "--yes", "--force").stdout
        assert re.findall(r"^(\w+) .* missed", said, re.MULTILINE) == ["gamma"] * 3
        fourth.tidefs("down", tide[fourth], "--force")  # gamma must catch up without a leader
        gamma.tidefs("up", tide[gamma])
        files.advance()
    finally:
        files.stop()
    assert (files.wrong, files.lost(here)) == ([], [])
    wait_until(lambda: "may still trust" not in status(gamma))
    assert (
        "readmit SOURCE owner-" in alpha.tidefs("access", "list", tide[alpha], check=False).stderr
    )
