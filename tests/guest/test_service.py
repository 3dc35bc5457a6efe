"""Clusters that ``--service`` has handed to systemd."""

import pytest
from tidefs.fs.process.retirement import RETIRED_MARK
from tidefs.tests.guest.disks import GUEST

pytestmark = [pytest.mark.timeout(1_800), pytest.mark.parametrize("guest", ["6.1"], indirect=True)]

OWN, JOINED = "/home/ann/cluster", "/var/lib/joined"
OWN_UNIT, JOINED_UNIT = "tidefs-home-ann-cluster.service", "tidefs-var-lib-joined.service"
UP = f"tidefs up {OWN} --chunkservers 1 --address {GUEST} --service"


def pids(guest, directory, unit):
    """The process ids of the servers, which must belong to the unit."""
    found = guest.root(f"cat {directory}/*/pid").split()
    for pid in found:
        assert unit in guest.root(f"cat /proc/{pid}/cgroup")
    return found


def test_the_servers_return_after_a_kill_and_a_reboot(guest, wait_until):
    """Ann creates the cluster through sudo, and root joins it."""
    assert "--service needs root, and sudo has refused" in guest.ann(f"! {UP}")
    guest.root(f"test ! -e {OWN}; echo 'ann ALL=NOPASSWD: ALL' >/etc/sudoers.d/ann")
    assert "started meta-1, chunk-1" in guest.ann(UP)
    chunkserver, metaserver = before = pids(guest, OWN, OWN_UNIT)
    assert guest.root(f"ps -o user= -p {chunkserver},{metaserver}").split() == ["ann", "ann"]
    guest.root("rm /etc/sudoers.d/ann")
    assert "everything was running already" in guest.ann(UP)
    assert pids(guest, OWN, OWN_UNIT) == before

    guest.ann(f"seq 160000 >data; tidefs cp --cluster {OWN} data tidefs:///data")
    said = guest.ann(f"tidefs invite {OWN} beta --chunkserver")
    source = next(word for word in said.split() if "@" in word)
    guest.root(f"tidefs join {source} {JOINED} --service")
    read = f"tidefs cat --cluster {OWN} /data | cmp - data"

    guest.root(f"kill -9 {metaserver}")
    wait_until(lambda: metaserver not in guest.root(f"cat {OWN}/meta-1/pid").split())
    guest.root(f"until [ -e {OWN}/meta-1/ready ]; do sleep 1; done")
    guest.ann(read)

    guest.reboot()
    assert (len(pids(guest, OWN, OWN_UNIT)), len(pids(guest, JOINED, JOINED_UNIT))) == (2, 1)
    guest.ann(read)

    guest.root(f"systemctl stop {JOINED_UNIT}; tidefs up {JOINED}; tidefs up {JOINED} --service")
    [moved] = pids(guest, JOINED, JOINED_UNIT)

    guest.root(f"touch {JOINED}/chunk-1/data/{RETIRED_MARK}; kill {moved}")
    state = f"systemctl show --value -p ActiveState -p Result {JOINED_UNIT}"
    wait_until(lambda: sorted(guest.root(state).split()) == ["inactive", "success"])
