"""Reboots, power cuts, logouts and suspend, with the fstab entries and units of the manual."""

import re
import shlex

import pytest
import tidefs
from tidefs.tests.deploy.recovery_steps import kill
from tidefs.tests.guest.disks import TREE
from tidefs.tests.guest.fstab import CLUSTER, DATA, SOURCE
from tidefs.tests.guest.machine import as_ann, python

pytestmark = pytest.mark.timeout(1_200)

MANUAL = (TREE / "docs/recipes/mount-at-boot.md").read_text()
REMOTE_FSTAB, LOCAL_FSTAB = re.findall(r"```text\n(.*?)```", MANUAL, re.DOTALL)
SERVICE, LOCAL_ORDER = re.findall(r"```ini\n(.*?)```", MANUAL, re.DOTALL)
SUBTREES = {"/home/ann/f": "/projects/web"}
"""The entries of the manual that have the option `path`."""
SLOW_UPLINK = "tc qdisc add dev eth0 root tbf rate 1500kbit burst 32k latency 100ms"


def set_up(guest, fstab, service):
    guest.root(f"""tidefs install-helpers
        seq 160000 >/var/data
        mkdir /srv/shared; install -d -o ann /home/ann/f /home/ann/hand /home/ann/own
        echo {shlex.quote(fstab)} >>/etc/fstab
        echo {shlex.quote(service)} >/etc/systemd/system/shared.service
        systemctl enable shared""")


def copies(points, name, options=""):
    """Write a large and a small file in a new directory of each mount, at the same time."""
    copy = "(mkdir -p $d; echo small | dd of=$d/small $o; dd if=/var/data of=$d/large bs=1M $o)"
    directories = " ".join(f"{point}/{directory(point, name)}" for point in points)
    return as_ann(
        f"o='status=none {options}'; for d in {directories}; do {copy} & all+=($!); done;"
        " for one in ${all[@]}; do wait $one; done"
    )


def overwrites(points):
    """Writes that a mount buffers however slow the guest is. Those to a new file are buffered only
    until its creation is sent."""
    return copies(points, "closed", "conv=notrunc")


def directory(point, name):
    return f"{name}-{point.rpartition('/')[2]}"


def check_on_host(servers, points, name):
    with tidefs.connect(servers.directory) as fs:
        for point in points:
            path = f"{SUBTREES.get(point, '')}/{directory(point, name)}"
            assert fs.read_bytes(f"{path}/small") == b"small\n"
            assert fs.read_bytes(f"{path}/large") == DATA, point


def all_mounted(points):
    return f"for one in {' '.join(points)}; do ls $one; findmnt -t fuse.tidefs $one; done"


def assert_no_timeouts(guest):
    journal = guest.root("journalctl -b -1 -o cat")
    assert not re.findall(r".*(?:timed out|signal SIGKILL|ordering cycle).*", journal)


def test_remote_servers(guest, servers):
    points = "/srv/files", "/srv/auto", "/srv/shared", "/home/ann/f", "/home/ann/hand"

    def mount():
        guest.root("systemctl start srv-files.mount srv-auto.automount shared")
        guest.ann(f"mount /home/ann/f; tidefs mount {SOURCE} hand; {all_mounted(points)}")

    with tidefs.connect(servers.directory) as fs:
        for path in SUBTREES.values():
            fs.makedirs(path)
            fs.chmod(path, 0o777)
    set_up(guest, REMOTE_FSTAB, SERVICE)
    mount()
    guest.root(copies(points, "closed", "conv=fsync,swab"))
    said = guest.reboot(f"{SLOW_UPLINK}; {overwrites(points)}; tc -s qdisc show dev eth0")
    check_on_host(servers, points, "closed")
    assert_no_timeouts(guest)
    mount()
    guest.root(copies(points, "synced", "conv=fsync"))
    guest.cut_power()
    check_on_host(servers, points, "synced")
    sent_bytes = int(re.search(r"Sent (\d+)", said)[1])
    assert sent_bytes < len(points) * len(DATA) / 2, "the reboot must meet buffered writes"


@pytest.mark.timeout(2_400)  # the emulated processor also runs two clusters
def test_local_servers(guest):
    """Ann owns the servers of the unit, and her last mount has servers in her login session."""
    points = "/srv/local", "/srv/auto", "/srv/shared", "/home/ann/hand", "/home/ann/own"

    def mount():
        guest.root("systemctl start srv-local.mount srv-auto.automount shared")
        guest.ann(f"tidefs mount {CLUSTER} hand; tidefs mount tide own; {all_mounted(points)}")

    def check(name):
        paths = (f"{point}/{directory(point, name)}" for point in points)
        guest.ann("; ".join(f"cmp /var/data {one}/large; grep small {one}/small" for one in paths))

    guest.root("install -d -o ann /var/lib/tidefs")
    guest.ann(f"tidefs up {CLUSTER} --chunkservers 1; tidefs down {CLUSTER}")
    guest.root(f"tidefs install-helpers --systemd {CLUSTER}")
    guest.root("systemctl enable tidefs-var-lib-tidefs-cluster")
    set_up(guest, LOCAL_FSTAB, SERVICE.replace(SOURCE, CLUSTER) + LOCAL_ORDER)
    mount()
    guest.reboot(copies(points, "closed"))
    assert_no_timeouts(guest)
    mount()
    check("closed")
    guest.root(copies(points, "synced", "conv=fsync"))
    guest.cut_power()
    guest.boot()
    mount()
    check("synced")


@pytest.mark.parametrize("guest", ["6.1"], indirect=True)
def test_unreachable_servers(guest, servers, wait_until):
    """The shutdown ends at the timeouts. The next boot waits for the servers, and replays."""
    points = "/srv/files", "/srv/shared", "/home/ann/hand"
    set_up(guest, REMOTE_FSTAB.replace("10min", "150s"), SERVICE.replace("5min", "1min"))
    guest.root("systemctl start srv-files.mount shared")
    guest.ann(f"tidefs mount {SOURCE} hand")
    guest.root(copies(points, "late", "conv=fsync"))
    kill(servers, "chunk-1")
    paths = [f"{point}/{directory(point, 'late')}/large" for point in points]
    guest.ann("; ".join(f"echo new | dd of={one} conv=notrunc" for one in paths))
    servers.down("--force")
    guest.reboot()
    wait_until(lambda: "trying again" in guest.root("journalctl -b -u srv-files.mount"))
    servers.up()
    guest.root("systemctl start srv-files.mount shared")
    guest.ann(f"tidefs mount {SOURCE} hand")
    for path in paths:
        wait_until(lambda one=path: guest.ann(f"head -c 3 {one}").strip() == "new")
    assert "lost change" not in guest.root(f"tidefs status {SOURCE} || true")


WRITER = """
import itertools, os
for number in itertools.takewhile(lambda _: not os.path.exists("stop"), itertools.count()):
    with open("hand/log", "a") as log:
        print(number, file=log)
print(number + 1)
"""


def test_suspend_and_logout(guest, servers, wait_until):
    def read():  # it waits until the guest's session has expired
        with tidefs.connect(servers.directory) as fs:
            return list(map(int, fs.read_bytes("log").split()))

    guest.root("""tidefs install-helpers --sleep; systemctl enable tidefs-sleep.service
        seq 160000 >/var/data""")
    guest.ann(f"mkdir hand; tidefs mount {SOURCE} hand; {python(WRITER)} &>count </dev/null &")
    guest.ann("until [ -s hand/log ]; do sleep 1; done")
    for _ in range(2):
        guest.suspend(read)
        wait_until(lambda: not guest.root("find /sys/fs/cgroup -name tidefs-paused || true"))
    count = int(guest.ann("touch stop; until [ -s count ]; do sleep 1; done; cat count"))
    guest.root(copies(["hand"], "closed", "conv=fsync,swab"))
    guest.root(f"{SLOW_UPLINK}; {overwrites(['hand'])}; systemctl stop user-1000.slice")
    guest.cut_power()
    assert read() == list(range(count))
    check_on_host(servers, ["hand"], "closed")
