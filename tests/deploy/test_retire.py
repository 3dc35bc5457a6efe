"""`tidefs join` and `tidefs retire` on machines that are network namespaces."""

import re
import shutil

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.hosts import DATA, hosts_in, invitation_in
from tidefs.tests.deploy.synced_files import SyncedFiles
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.mount, pytest.mark.timeout(400)]


@pytest.fixture
def hosts(stage):
    with hosts_in(stage) as made:
        yield made


def build(founder, *others, options=()):
    invitation = founder.found(*options)
    for host in others:
        host.run(f"join {invitation} DIR")
    founder.use("DIR", lambda path: path.write_bytes(DATA))


def metaservers(host):
    """The hosts of the voters, and those of the spares."""
    servers = host.servers()
    return tuple(
        sorted(one["host"] for one in servers if one["state"] in states)
        for states in (("leader", "follower"), ("spare",))
    )


def wait_healthy(host, machines):
    wanted = f"healthy, and survives the loss of any 1 of its {machines} machines"
    wait_until(lambda: wanted in host.run("status DIR", check=False).stdout)


def test_the_founder_is_retired_under_load(hosts):
    alpha, beta, gamma, delta, laptop = hosts
    build(alpha, beta, gamma)
    assert beta.status()["replicas"] == 3
    token = re.search(r"mount (\S+) ", alpha.run("access add DIR laptop").stdout)[1]
    assert laptop.reads(token)
    refused = beta.run("retire DIR alpha --yes", check=False)
    assert (refused.returncode, "join another machine" in refused.stderr) == (Exit.BUSY, True)
    delta.join(beta, "--metaserver", "--chunkserver")
    unasked = beta.run("retire DIR alpha", check=False)
    assert (unasked.returncode, "--yes" in unasked.stderr) == (Exit.USAGE, True)
    assert metaservers(beta) == (["alpha", "beta", "gamma"], ["delta"])
    shutil.copytree(alpha.cluster_directory / "access", stolen := alpha.directory / "stolen/access")
    shutil.copy(alpha.cluster_directory / "cluster.toml", stolen.parent)
    alpha.run("access list", stolen.parent)

    (point := gamma.directory / "files").mkdir()
    gamma.run("mount DIR", point)
    files = SyncedFiles()
    files.start(point)
    try:
        files.advance()
        assert "alpha is retired" in beta.run("retire DIR alpha --yes").stdout
        files.advance()
    finally:
        files.stop()
    assert (files.errors, files.wrong, files.lost(point)) == ([], [], [])
    wait_healthy(beta, 3)
    assert metaservers(beta) == (["beta", "delta", "gamma"], [])
    assert alpha.run("up DIR", check=False).returncode == Exit.FOREIGN
    assert alpha.run("access list", stolen.parent, check=False).returncode != 0
    assert laptop.reads(token.partition("@")[2])


def test_a_dead_machine_is_retired_after_a_new_installation(hosts):
    alpha, beta, gamma, _, _ = hosts
    build(alpha, beta, gamma)
    beta.run("down DIR --force")
    old = beta.cluster_directory.rename(beta.directory / "old")
    assert (
        "is a spare" in beta.run(f"join {invitation_in(gamma.run('invite DIR').stdout)} DIR").stdout
    )
    assert "beta is retired" in gamma.run("retire DIR beta --yes").stdout
    wait_healthy(gamma, 3)
    again = gamma.run("retire DIR beta --yes", check=False)
    assert "give one of alpha, beta-2, gamma" in again.stderr
    try:
        assert beta.run("up", old, check=False).returncode != 0
        assert beta.run("volume list", old, check=False).returncode != 0
        assert gamma.all_work(6)
    finally:
        beta.run("down --force", old)
    assert beta.reads()


def test_the_only_voter_retires_itself(hosts):
    alpha, beta, *_ = hosts
    build(alpha, beta, options=("--replicas", 1))
    assert (metaservers(alpha), alpha.status()["replicas"]) == ((["alpha"], ["beta"]), 1)
    assert "alpha has handed over" in alpha.run("retire DIR alpha --yes").stdout
    wait_until(lambda: beta.all_work(2) and not beta.status()["alerts"])
    assert beta.reads()


def test_a_retirement_outlives_its_command(hosts, stage):
    alpha, beta, gamma, *_ = hosts
    build(alpha, beta, gamma, options=("--metaservers", 1, "--replicas", 2))
    assert metaservers(alpha) == (["alpha"], ["beta", "gamma"])
    with (output := stage / "output").open("w") as file:
        command = alpha.start("retire", alpha.cluster_directory, "gamma", "--yes", output=file)
    wait_until(lambda: "gamma: " in output.read_text())
    command.kill()
    command.wait()
    wait_until(lambda: "gamma" not in alpha.run("access list DIR").stdout)
    wait_until(lambda: not alpha.status()["alerts"])
    assert {one["host"] for one in alpha.servers()} == {"alpha", "beta"}
    assert beta.reads()
