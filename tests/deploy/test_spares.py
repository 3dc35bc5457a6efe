"""Changes of addresses, recoveries and restores of a cluster that has a spare."""

import re
import shutil

import pytest
from tidefs.tests.deploy.hosts import DATA, invitation_in, loopback_hosts
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.mount, pytest.mark.timeout(300)]


@pytest.fixture
def pair(stage):
    """The machines of the only voter, and of a spare."""
    alpha, beta, *_ = loopback_hosts(stage)
    beta.use_invitation(invitation_in(alpha.run("up DIR --address", alpha.address).stdout))
    alpha.use("DIR", lambda path: path.write_bytes(DATA))
    wait_until(lambda: "are the same" in alpha.run("cluster status DIR --verify").stdout)
    return alpha, beta


def wait_spare(host):
    wanted = ["leader", "spare", "up", "up"]
    wait_until(lambda: sorted(one["state"] for one in host.servers()) == wanted)


def rejoin(host, done):
    host.run("cluster rejoin DIR", re.search(r"rejoin DIR (\S+)", done.stdout)[1])
    assert "is a spare" in host.run("cluster prepare DIR").stdout


def test_a_spare_and_a_voter_change_their_addresses(pair):
    alpha, beta = pair
    beta.run("cluster readdress DIR 127.0.0.102")
    wait_spare(alpha)
    for host in pair:
        host.run("cluster readdress DIR 127.0.0.1=127.0.0.101")
    wait_spare(beta)
    said = alpha.run("status DIR", check=False).stdout
    assert set(re.findall(r"127\.0\.0\.\d+", said)) == {"127.0.0.101", "127.0.0.102"}
    assert beta.reads()


def test_a_spare_recovers_the_cluster(pair):
    alpha, beta = pair
    alpha.run("down DIR --force")
    shutil.rmtree(alpha.cluster_directory / "meta-1/data")
    rejoin(alpha, beta.run("cluster recover DIR --yes"))
    wait_spare(beta)
    assert alpha.reads()


def test_a_backup_is_restored_beside_a_spare(pair, stage):
    alpha, beta = pair
    alpha.run("backup create DIR", file := stage / "backup")
    for host in pair:
        host.run("down DIR --force")
    shutil.rmtree(alpha.cluster_directory / "meta-1/data")
    rejoin(beta, alpha.run(f"backup restore {file} DIR --yes"))
    wait_spare(alpha)
    assert beta.reads()
