"""The life of a cluster on three machines, with the commands of the manual, while a fourth machine
writes and syncs files. The machines are network namespaces with disks of their own."""

import itertools
import json
import logging
from contextlib import ExitStack

import pytest
from tidefs.tests.capabilities import require
from tidefs.tests.deploy.hosts import spare_address
from tidefs.tests.deploy.machines import Machine
from tidefs.tests.deploy.server_room import Server, found
from tidefs.tests.deploy.synced_files import SyncedFiles
from tidefs.tests.live_cluster import Stage, clear
from tidefs.tests.namespaces import Net
from tidefs.tests.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

NAMES = ("alpha", "beta", "gamma")

log = logging.getLogger(__name__)


class Site:
    """Three servers, and a laptop with the workload."""

    def __init__(self, servers, laptop):
        self.servers = servers
        self.laptop = laptop
        self.files = laptop.directory / "files"
        self.work = SyncedFiles()
        self.has_failed_disk = False

    def set_up(self):
        alpha, *others = self.servers
        sizes = ("--metaservers", 1, "--chunkservers", 1)
        alpha.command("up", "DIR", *sizes, "--address", alpha.address)
        alpha.supervise()
        self.add(alpha, [self.join(server, alpha) for server in others])
        wait_until(lambda: self.status(alpha)["replicas"] == 3)
        token = found(
            r"tidefs mount (\S+) ", others[0].command("access", "add", "DIR", "laptop", "--trusted")
        )
        self.files.mkdir()
        self.laptop.tidefs("mount", token, self.files)
        self.work.start(self.files)

    def join(self, server, inviter):
        said = inviter.command("invite", "DIR", server.name, "--metaserver", "--chunkserver")
        said = server.command("join", found(r"tidefs join (\S+) ", said), "DIR")
        server.supervise()
        return said

    def add(self, server, outputs):
        addresses = [("--address", spare_address(said)) for said in outputs]
        server.command("cluster", "add", "DIR", *itertools.chain(*addresses))

    def status(self, server):
        return json.loads(
            server.tidefs("status", server.cluster_directory, "--json", check=False).stdout
        )

    def alerts(self, server):
        return {alert["name"] for alert in self.status(server)["alerts"]}

    def wait_healthy(self, server):
        """Wait until the workload advances and `status` on a server shows six healthy servers.

        A read error of a failing disk stays reported for ten minutes.
        """
        self.work.advance()
        told = None

        def is_healthy():
            nonlocal told
            status = self.status(server)
            if told != (told := {alert["name"] for alert in status["alerts"]}):
                log.info("%s: %s", server.name, status["problems"])
            is_well = status["healthy"] or (self.has_failed_disk and told == {"BAD_BLOCK"})
            return is_well and len(status["servers"]) == 6

        wait_until(is_healthy)

    def forget_lost_chunkservers(self, server, count):
        def down():
            listed = json.loads(
                server.tidefs("chunkserver", "list", server.cluster_directory, "--json").stdout
            )
            ids = [one["id"] for one in listed["chunkservers"] if one["state"] == "down"]
            return ids if len(ids) == count else None

        server.command("chunkserver", "remove", "DIR", *wait_until(down))

    def verify(self, server):
        """Every synced file is intact on a new mount, and fsck agrees."""
        self.read_all(server)
        server.command("fsck", "DIR", "--read")

    def read_all(self, server):
        point = server.directory / "check"
        point.mkdir(exist_ok=True)
        server.command("mount", "DIR", point)
        try:
            assert self.work.lost(point) == []
        finally:
            server.command("umount", point)
        assert self.work.wrong == []

    def cut_power(self):
        for server in self.servers:
            server.unplug()
        for server in self.servers:
            server.power_off()


@pytest.fixture
def site(tmp_path_factory, _clean_machine):
    require("loop")
    with Net([*NAMES, "laptop"]) as net, ExitStack() as stack:
        # With a long path, the sockets of all machines would be in one directory below /run.
        stage, servers = tmp_path_factory.mktemp("site"), []
        stack.callback(Stage(stage).close)
        for name in NAMES:
            servers.append(Server(net, name, stage))
            stack.callback(servers[-1].power_off)
            stack.callback(clear, servers[-1].directory / "check")
        made = Site(servers, Machine(net, "laptop", stage))
        stack.callback(clear, made.laptop.directory)
        stack.callback(made.work.cancel)
        yield made


def kill_each_machine(site):
    for server, other in zip(site.servers, [*site.servers[1:], site.servers[0]], strict=True):
        server.power_off()
        site.work.advance()
        wait_until(lambda other=other: "MACHINE_DOWN" in site.alerts(other))
        server.boot()
        site.wait_healthy(server)


def cut_the_power_of_all(site):
    for order in itertools.permutations(site.servers):
        site.cut_power()
        first, second, third = order
        first.boot()
        wait_until(first.servers_run)
        second.boot()
        site.work.advance()
        third.boot()
        site.wait_healthy(third)


def replace_the_disks_of_a_machine(site):
    alpha, beta, _ = site.servers
    alpha.lose_disks()
    site.work.advance()
    site.join(alpha, beta)
    alpha.command("cluster", "replace", "DIR", "meta-1")
    site.forget_lost_chunkservers(alpha, 1)
    site.wait_healthy(alpha)


def lose_two_metaservers(site):
    """Lose the metaservers in sequence, so that the survivor has every acknowledged record."""
    alpha, beta, gamma = site.servers
    refused = gamma.tidefs("cluster", "recover", gamma.cluster_directory, "--yes", check=False)
    assert refused.returncode
    for server in (alpha, beta):
        site.work.advance()
        server.lose_metaserver()
    regroup(site, gamma, gamma.command("cluster", "recover", "DIR", "--yes"))


def lose_all_metaservers(site):
    alpha, beta, _ = site.servers
    backup, in_backup = site.laptop.directory / "tide.bak", list(site.work.synced)
    alpha.command("backup", "create", "DIR", backup)
    site.work.advance()
    site.work.stop()
    assert site.work.lost(site.files) == []
    for server in site.servers:
        server.lose_metaserver()
    site.work.synced[:] = in_backup
    said = beta.command("backup", "restore", backup, "DIR", "--yes")
    site.work.start(site.files)
    regroup(site, beta, said)


def regroup(site, survivor, said):
    others = [server for server in site.servers if server is not survivor]
    for server in others:
        server.command("cluster", "rejoin", "DIR", found(r"cluster rejoin DIR (\S+)", said))
    site.work.advance()
    assert "RECOVERY_HOLD" in site.alerts(survivor)
    site.read_all(survivor)
    checked = survivor.tidefs("fsck", survivor.cluster_directory, "--read", "--json", check=False)
    for finding in json.loads(checked.stdout)["findings"]:  # writes in progress at the loss
        assert "newer than the recovered metadata" in finding["reason"]
    survivor.command("backup", "accept", "DIR", "--yes")
    site.add(survivor, [server.command("cluster", "prepare", "DIR") for server in others])
    site.wait_healthy(others[0])


def fail_a_disk(site):
    alpha, beta, _ = site.servers
    path = beta.disks[1].point / "tidefs"
    path.mkdir()
    alpha.command("disk", "add", "DIR", "beta:chunk-1", path)

    def replicas_on_it():
        disks = json.loads(alpha.tidefs("disk", "list", alpha.cluster_directory, "--json").stdout)
        return sum(disk["chunks"] for disk in disks["disks"] if disk["path"] == str(path))

    wait_until(lambda: replicas_on_it() >= 5)
    beta.disks[1].fail()
    site.has_failed_disk = True
    wait_until(lambda: "DISK_FAILED" in site.alerts(alpha))
    assert "CHUNKSERVER_DOWN" not in site.alerts(alpha)
    site.work.advance()
    alpha.command("disk", "remove", "DIR", "beta:chunk-1", path, "--yes")
    site.wait_healthy(alpha)


def replace_the_authority(site):
    def authorities():
        return {
            (one.cluster_directory / "access/authority.pem").read_text() for one in site.servers
        }

    old = authorities()
    site.servers[2].command("access", "replace-authority", "DIR", "--yes")
    assert authorities().isdisjoint(old)
    site.work.advance()
    site.cut_power()
    for server in site.servers:
        server.boot()
    site.wait_healthy(site.servers[0])


def test_nothing_that_was_synced_is_lost(site):
    site.set_up()
    site.wait_healthy(site.servers[2])
    disasters = (
        kill_each_machine,
        cut_the_power_of_all,
        replace_the_disks_of_a_machine,
        lose_two_metaservers,
        lose_all_metaservers,
        fail_a_disk,
        replace_the_authority,
    )
    for disaster, server in zip(disasters, itertools.cycle(site.servers)):
        site.work.errors.clear()
        disaster(site)
        site.verify(server)
        log.info("%s: %d files, %s", disaster.__name__, len(site.work.synced), site.work.errors)
        if disaster not in (lose_two_metaservers, lose_all_metaservers):
            assert site.work.errors == []
