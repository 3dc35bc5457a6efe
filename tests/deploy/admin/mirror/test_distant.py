"""Secured clusters of an ordinary user, 50 ms apart: the guide, a cut link, and bytes sent."""

import json
import re
import shlex
import sys
from contextlib import closing

import pytest
from tidefs.tests.deploy.admin.mirror.pairs import MIB
from tidefs.tests.deploy.private_machine import Machine
from tidefs.tests.mount.long_link import ADDRESSES, Link
from tidefs.tests.tidy.packages import ROOT
from tidefs.tests.waiting import wait_until

pytestmark = [
    pytest.mark.full,
    pytest.mark.mount,
    pytest.mark.timeout(600),
    pytest.mark.requires("root", "tun"),
]

SMALL = " --metaservers 1 --chunkservers 1"
LOAD = "n=0; while n=$((n+1)); seq $n 9999 >m/home/new && mv m/home/new m/home/$n; do sleep 1; done"


class Sites:
    def __init__(self, office, standby, link):
        self.machines, self.link, self.known = {"office": office, "standby": standby}, link, {}

    def shell(self, host, line):
        line = line.replace("10.0.0.5", ADDRESSES["near"]).replace("10.0.1.5", ADDRESSES["far"])
        line += SMALL * line.startswith("tidefs up")
        for word, value in self.known.items():
            line = line.replace(word, value)
        line = re.sub(r"\btidefs ", f"{shlex.quote(sys.executable)} -m tidefs.deploy ", line)
        said = self.machines[host].user("sh", "-ec", line, timeout=300).stdout
        if found := re.search(r"(\S+)@10[\d.]+:(\d+)", said):
            self.known |= {"TOKEN": found[1], "PORT": found[2]}
        if found := re.search(r"home .* (mirror-\S+)", said):
            self.known["SNAPSHOT"] = found[1]
        return said

    def follow(self, heading, edit=str):
        page = (ROOT / "docs/recipes/mirror.md").read_text()
        section = page.split(f"## {heading}\n")[1].split("\n## ")[0]
        for host, line in re.findall(r"^(\w+)\$ (.*)", section, re.M):
            self.shell(host, edit(line))

    def settings(self, host, directory):
        volumes = json.loads(self.shell(host, f"tidefs volume list {directory} --json"))
        [home] = [one for one in volumes["volumes"] if one["name"] == "home"]
        quotas = json.loads(self.shell(host, f"tidefs quota list {directory} home --json"))
        return (
            home["path"],
            home["mode"],
            home["bytes_max"],
            max(one["inodes_max"] for one in quotas["quotas"]),
        )


def agreeing(line):
    """A line of the guide, with the answer that a person gives to the question of `promote`."""
    return line + " --yes" * ("mirror promote" in line)


@pytest.fixture
def sites():
    with (
        closing(Machine("office")) as office,
        closing(Machine("standby")) as standby,
        closing(Link(office, standby, 50, 50 * MIB, mtu=60_000)) as link,
    ):
        both = Sites(office, standby, link)
        both.shell("office", "tidefs up ./cluster --address 10.0.0.5")
        both.shell("office", "mkdir m; tidefs mount cluster m")
        yield both


def test_the_guide_from_set_up_to_disaster_and_back(sites):
    shell, log = sites.shell, sites.machines["standby"].directory / "log"
    shell("office", "tidefs volume create cluster home --quota 1GiB --mode nfs")
    shell("office", "tidefs quota set cluster home --user 1234 --files 7")
    load = shell("office", f"({LOAD}) >/dev/null 2>&1 & echo $!")
    sites.follow("Set up")
    sites.follow("Check the mirror")
    first = shell("standby", "ls view").split()
    sites.follow(
        "Repeat the rounds", lambda line: line.replace("15m", "1s") + " >log 2>&1 & echo $! >pid"
    )
    wait_until(lambda: log.exists() and log.read_text().count("is complete") >= 5)

    sites.link.set(is_up=False)
    shell("office", f"kill {load.strip()}; tidefs down cluster --force; rm -r cluster")
    wait_until(lambda: "The next round tries again" in log.read_text())
    shell("standby", "kill $(cat pid)")
    sites.follow("After a disaster", agreeing)
    assert sites.settings("standby", "copy") == ("/home", "nfs", 1 << 30, 7)
    count = len({*shell("standby", "ls files/home").split()} - {"new"})
    assert count > len(first) > 0
    shell("standby", f"for n in $(seq {count}); do seq $n 9999 | cmp - files/home/$n; done")
    worked = shell("standby", "cd files/home; rm 1; echo work >work; chmod 640 2; ls -l; cksum *")

    sites.link.set(is_up=True)
    sites.follow("Fail back")
    sites.follow("Switch without a loss")
    assert sites.settings("office", "cluster") == ("/home", "nfs", 1 << 30, 7)
    shell("office", "mkdir again; tidefs mount cluster again")
    assert shell("office", "cd again/home; ls -l; cksum *") == worked
    shell("standby", "tidefs mirror verify 10.0.0.5:PORT copy; tidefs mirror status copy")


def test_a_changed_byte_and_a_renamed_tree_send_little(sites, record_property):
    def sent_after(change):
        sites.shell("office", change)
        before = sites.link.counts()[1]
        said = sites.shell("standby", "tidefs mirror run 10.0.0.5:PORT copy 2>&1")
        record_property(change, sent := sites.link.counts()[1] - before)
        return sent, said

    sites.shell("office", "mkdir m/a; head -c 256M /dev/urandom >m/a/big; seq 999 >m/a/small")
    sites.follow("Set up")
    assert sent_after("printf x | dd of=m/a/big bs=1 seek=100000000 conv=notrunc")[0] < MIB
    sent, said = sent_after("mv m/a m/b")
    assert sent < MIB // 16
    assert " 0 B of file data" in said
    sites.shell("standby", "tidefs mirror verify 10.0.0.5:PORT copy")
