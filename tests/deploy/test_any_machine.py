"""The commands for single servers, on machines that are network namespaces."""

import os
import re
import shutil
from contextlib import contextmanager

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.deploy.hosts import DATA, hosts_in, spare_address

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

BOTH = ("--metaserver", "--chunkserver")


@contextmanager
def another_cluster(host, address):
    """Run the metaserver of another cluster at an address of this host."""
    other = host.directory / "other"
    host.run(f"up {other} --chunkservers 1 --address {address.partition(':')[0]}")
    host.run(f"down {other}")
    file = other / "cluster.toml"
    port = address.partition(":")[2]
    file.write_text(re.sub(r"port = \d+", f"port = {port}", file.read_text(), count=1))
    try:
        host.run(f"up {other}")
        yield
    finally:
        host.run(f"down {other}")


def waiting_at(said):
    return "--address " + spare_address(said)


@pytest.fixture
def hosts(stage):
    with hosts_in(stage) as made:
        yield made


@pytest.fixture
def first(hosts):
    alpha = hosts[0]
    alpha.run("up DIR --metaservers 1 --address", alpha.net.address("alpha"))
    return alpha


def grow(alpha, beta, gamma):
    waiting = [waiting_at(host.join(alpha, *BOTH)) for host in (beta, gamma)]
    beta.run(f"cluster add DIR {' '.join(waiting)}")
    gamma.run("volume set DIR root --copies 3")
    gamma.use("DIR", lambda path: path.write_bytes(DATA))


def test_each_machine_describes_and_administers_the_whole_cluster(hosts, first, wait_until):
    alpha, beta, gamma, delta, _ = hosts
    grow(alpha, beta, gamma)
    delta.join(gamma, "--chunkserver")
    wait_until(lambda: delta.all_work(7))
    assert {(one["name"], one["host"]) for one in beta.servers()} == {
        ("meta-1", "beta"),
        ("alpha:meta-1", "alpha"),
        ("gamma:meta-1", "gamma"),
        ("chunk-1", "beta"),
        ("alpha:chunk-1", "alpha"),
        ("gamma:chunk-1", "gamma"),
        ("delta:chunk-1", "delta"),
    }
    assert re.search(r"ADDRESS +HOST +RELEASE\n", delta.run("status DIR", check=False).stdout)
    assert (
        "3 metaservers and 4 chunkservers on alpha, beta, delta, gamma"
        in alpha.run("up DIR").stdout
    )
    assert "gamma:meta-1 leads" in delta.run("cluster transfer DIR gamma").stdout
    assert "use a machine that has a metaserver" in delta.run("access list DIR", check=False).stderr
    assert "is running" in alpha.run("invite DIR beta --metaserver", check=False).stderr

    alpha.run("down DIR")
    commands = (
        "volume list DIR",
        "quota list DIR root",
        "snapshot list DIR",
        "locks DIR",
        "chunkserver list DIR",
    )
    for host in (alpha, delta):
        for command in commands:
            host.run(command)
    assert alpha.run("access add DIR laptop --trusted").stdout.count("10.77.0.") == 6
    assert "alpha:meta-1 does not answer" in delta.run("cluster status DIR", check=False).stdout
    alpha.run("up DIR")
    delta.run("fsck DIR")

    beta.run("chunkserver add DIR")
    said = alpha.run("chunkserver drain DIR beta:chunk-2 delta").stdout
    assert "on beta, `tidefs chunkserver remove DIR chunk-2`" in said
    assert (
        "on beta, `tidefs" in alpha.run("chunkserver remove DIR beta:chunk-2", check=False).stderr
    )
    beta.run("chunkserver remove DIR chunk-2")
    delta.run("chunkserver remove DIR chunk-1")
    assert delta.all_work(6)
    alpha.run("access remove DIR delta")


def test_the_status_of_an_offline_mount_begins_with_its_state(hosts, first, wait_until):
    laptop = hosts[-1]
    token = re.search(r"mount (\S+) ", first.run("access add DIR laptop --trusted").stdout)[1]
    point = laptop.directory / "files"
    point.mkdir()
    laptop.run(f"mount --mode coda {token}", point)
    assert "works offline" not in laptop.run("status", point).stdout
    os.listdir(point)
    laptop.net.set_plugged("laptop", False)
    try:
        wait_until(lambda: "disconnected" in laptop.run("stats", point).stdout)
        (point / "made offline").mkdir()
        done = laptop.run("status", point, check=False)
    finally:
        laptop.net.set_plugged("laptop", True)
    state, _, alert, *rest = done.stdout.splitlines()
    assert done.returncode == Exit.UNREACHABLE
    assert state.startswith(f"{point}: disconnected, and works offline; 1 change waits")
    assert re.search("NO_LEADER.*network of this machine may be the cause.*start a majority", alert)
    (mount,) = (line for line in rest if line.startswith("mount "))
    assert mount.endswith(" old"), "the cause is not repeated"


def test_lost_disks_are_replaced_until_no_original_member_is_left(hosts, first, wait_until):
    alpha, beta, gamma, delta, laptop = hosts
    token = re.search(r"mount (\S+) ", alpha.run("access add DIR laptop --trusted").stdout)[1]
    original = token.partition("@")[2]
    delta.join(alpha, "--chunkserver")
    grow(alpha, beta, gamma)
    assert laptop.reads(token)

    beta.run("down DIR")
    for name in ("meta-1", "chunk-1"):
        shutil.rmtree(beta.cluster_directory / name)
    assert "tidefs cluster replace" in beta.run("up DIR --format chunk-1", check=False).stderr
    beta.run("cluster replace DIR meta-1")
    assert "is a member of the group" in alpha.run("access remove DIR beta", check=False).stderr

    for lost, inviter in ((alpha, beta), (gamma, alpha)):
        wait_until(lambda: delta.all_work(7))
        wait_until(lambda: ", all fully replicated" in delta.run("status DIR", check=False).stdout)
        (old,) = [one["id"] for one in lost.servers() if one["name"] == "chunk-1"]
        lost.lose_disks()
        wait_until(
            lambda asked=inviter: [one["state"] for one in asked.servers()].count("follower") == 1
        )
        assert "tidefs cluster replace" in lost.join(inviter, *BOTH)
        lost.run("cluster replace DIR meta-1")
        lost.run("chunkserver remove DIR", old)

    delta.run("down DIR")
    (delta.cluster_directory / "access" / "members").unlink()  # the chunkserver has a copy
    delta.run("up DIR")
    wait_until(lambda: delta.all_work(7))
    assert laptop.reads(original)
    with another_cluster(alpha, original):
        beta.run("down DIR")
        assert laptop.reads(original)
    assert "alpha:meta-1" in laptop.run(f"cluster status {original}", check=False).stdout


def test_a_group_shrinks_grows_again_and_retires_its_first_machine(hosts, first, wait_until):
    alpha, beta, gamma, delta, _ = hosts
    grow(alpha, beta, gamma)
    said = beta.run("cluster remove DIR alpha gamma:meta-1 --yes").stdout
    assert "`tidefs cluster remove DIR meta-1` on alpha" in said
    alpha.run("cluster remove DIR meta-1")
    waiting = [waiting_at(host.run("cluster prepare DIR").stdout) for host in (alpha, gamma)]
    assert "has 3 members" in gamma.run(f"cluster add DIR {' '.join(waiting)}").stdout

    delta.join(beta, *BOTH)
    said = delta.run("status DIR", check=False).stdout
    assert re.search(r"^metaserver +meta-1 .* spare ", said, re.M), said
    assert "METASERVER_WAITING" not in said
    assert "SERVER_UNREACHABLE: meta-1" not in said
    said = delta.run("cluster replace DIR alpha").stdout
    assert "meta-1 is a member now" in said
    assert "`tidefs cluster remove DIR meta-1` on alpha" in said
    for command in ("status DIR", "cluster status DIR"):
        said = alpha.run(command, check=False).stdout
        assert f"or replaced: `tidefs cluster remove {alpha.cluster_directory} meta-1`" in said
    alpha.run("chunkserver drain DIR chunk-1")
    alpha.run("chunkserver remove DIR chunk-1")
    alpha.run("cluster remove DIR meta-1")
    wait_until(lambda: alpha.all_work(6))
    beta.run("access replace-authority DIR --yes")
    assert alpha.run("volume list DIR", check=False).returncode != 0
    wait_until(lambda: beta.all_work(6))
    assert delta.reads()


def test_addresses_change(hosts, first, wait_until):
    alpha, beta, gamma, _, laptop = hosts
    alpha.run("down DIR")
    alpha.renumber("10.77.0.101")
    refused = alpha.run("up DIR", check=False)
    assert refused.returncode == 7
    assert f"tidefs cluster readdress {alpha.cluster_directory}" in refused.stderr
    before = (alpha.cluster_directory / "cluster.toml").read_text()
    for wrong in ("10.77.0.99", "10.77.0.101:7000", "a=b b=a", "a=b a=c"):
        assert alpha.run(f"cluster readdress DIR {wrong}", check=False).returncode == 2
    assert (alpha.cluster_directory / "cluster.toml").read_text() == before
    alpha.run("cluster readdress DIR 10.77.0.101")
    grow(alpha, beta, gamma)

    beta.renumber("10.77.0.102")
    beta.run("cluster readdress DIR 10.77.0.102")
    wait_until(lambda: gamma.all_work(6))

    moves = {alpha: "10.77.0.101", beta: "10.77.0.102", gamma: "10.77.0.3"}
    for number, host in enumerate(moves, 1):
        host.run("down DIR")
        host.renumber(f"10.88.0.{number}")
    laptop.renumber("10.88.0.9")
    changes = [f"{old}=10.88.0.{number}" for number, old in enumerate(moves.values(), 1)]
    codes = [host.run("cluster readdress DIR", *changes, check=False).returncode for host in moves]
    assert codes == [8, 0, 0]
    for host in moves:
        host.run("down DIR")
    for host in moves:
        host.run("up DIR", check=False)
    wait_until(lambda: alpha.all_work(6))
    assert "10.77." not in alpha.run("status DIR", check=False).stdout
    assert laptop.reads(
        re.search(r"mount (\S+) ", beta.run("access add DIR laptop --trusted").stdout)[1]
    )


def test_running_servers_that_lost_their_address_are_reported(hosts, first, wait_until):
    alpha, beta, gamma, _, _ = hosts
    grow(alpha, beta, gamma)
    alpha.run("cluster set DIR --copies 3")
    wait_until(lambda: alpha.all_work(6))
    gamma.renumber("10.77.0.103")

    def findings():
        lines = alpha.run("status DIR", check=False).stdout.splitlines()
        return [line for line in lines if "warning ADDRESS_UNREACHABLE" in line]

    wait_until(lambda: len(findings()) == 2)
    assert all("UNREACHABLE: gamma:" in line for line in findings())
    assert "ADDRESS_MISSING" in gamma.run("status DIR", check=False).stdout
    assert gamma.run("up DIR", check=False).returncode == 7
    refusal = alpha.run("maintenance start DIR alpha", check=False).stderr
    assert "not a majority" in refusal
    assert "gamma:chunk-1 cannot be reached at its recorded address" in refusal
    gamma.run("cluster readdress DIR 10.77.0.103")
    wait_until(lambda: alpha.run("status DIR", check=False).returncode == 0)
    assert "alpha:chunk-1" in beta.run("maintenance start DIR alpha").stdout
    said = beta.run("status DIR", check=False).stdout
    assert said.count("is in maintenance") == 2
    assert "notice MAINTENANCE: alpha:meta-1 is in" in said


def test_servers_are_added_and_replaced_after_the_authority_was_replaced(hosts, first, wait_until):
    alpha, beta, gamma, delta, _ = hosts
    delta.join(alpha, "--chunkserver")
    grow(alpha, beta, gamma)
    wait_until(lambda: delta.all_work(7))
    assert "missed" not in beta.run("access replace-authority DIR --yes").stdout

    for host in (alpha, gamma):  # the creator of the cluster, and an invited machine
        host.run("chunkserver add DIR")

    beta.run("down DIR")
    shutil.rmtree(beta.cluster_directory / "meta-1")
    beta.run("up DIR", check=False)
    beta.run("cluster replace DIR meta-1")

    beta.run("cluster remove DIR alpha gamma:meta-1 --yes")
    waiting = []
    for host in (alpha, gamma):
        host.run("cluster remove DIR meta-1")
        waiting.append(waiting_at(host.run("cluster prepare DIR").stdout))
    beta.run(f"cluster add DIR {' '.join(waiting)}")
    wait_until(lambda: delta.all_work(9))

    (old,) = [one["id"] for one in beta.servers() if one["name"] == "chunk-1"]
    beta.lose_disks()
    wait_until(lambda: [one["state"] for one in gamma.servers()].count("follower") == 1)
    beta.join(gamma, *BOTH)
    beta.run("cluster replace DIR meta-1")
    beta.run("chunkserver remove DIR", old)
    wait_until(lambda: delta.all_work(9))

    # A replacement renews only recorded keys, so each new server must have a record.
    assert "missed" not in alpha.run("access replace-authority DIR --yes").stdout
    for host in (delta, beta):
        host.run("down DIR")
        host.run("up DIR")
    wait_until(lambda: delta.all_work(9))
    assert delta.reads()
