"""mount(8), umount(8) and /etc/fstab with the TideFS mount helpers."""

import json
import os
import re
import sys
import sysconfig
from pathlib import Path

import pytest
from tidefs.deploy.cli.commands.fstab_options import own_options, without_implied
from tidefs.deploy.cli.commands.install_helpers import LINKS
from tidefs.deploy.terminal.exits import Exit, Failure
from tidefs.tests.deploy.private_machine import USER, Machine
from tidefs.tests.live_cluster import TIDEFS

as_root = pytest.mark.requires("root")


class Cluster:
    """A cluster that runs on a private machine, and a mount point."""

    def __init__(self, machine):
        self.machine = machine
        self.directory = machine.directory / "cluster"
        self.point = machine.directory / "mnt"
        machine.root("install", "-d", "-o", USER.pw_uid, self.point)
        machine.tidefs("install-helpers", by=machine.root)
        shape = ["--chunkservers", 1, "--replicas", 1]
        machine.tidefs("up", self.directory, *shape, by=machine.root)
        addresses = self.status()["servers"][0]["addresses"]
        self.address = next(one[4:] for one in addresses if one.startswith("tcp:"))

    def status(self):
        done = self.machine.tidefs("status", self.directory, "--json", by=self.machine.root)
        return json.loads(done.stdout)

    def mount(self, *words, check=True):
        return self.machine.root("mount", "-t", "tidefs", *words, check=check)

    def line(self):
        return self.machine.mounted(self.point)


@pytest.fixture(scope="module")
def machine():
    machine = Machine()
    yield machine
    machine.close()


@pytest.fixture(scope="module")
def made(machine):
    return Cluster(machine)


@pytest.fixture
def cluster(made):
    yield made
    while made.line():
        made.machine.root("umount", "-i", "-l", made.point)


@as_root
@pytest.mark.mount
@pytest.mark.full
def test_a_line_of_fstab(cluster):
    machine, point = cluster.machine, cluster.point
    machine.fstab(
        f"{cluster.directory} {point} tidefs noauto,_netdev,nofail,x-systemd.automount,noatime 0 0"
    )
    assert machine.root("mount", point).stdout == ""
    assert "noatime" in cluster.line()
    machine.root("sh", "-c", f"echo x > {point}/file")
    assert "already" in machine.root("mount", point).stderr, "as mount -a asks"
    assert cluster.line()
    assert [mount["mount_point"] for mount in cluster.status()["mounts"]] == [str(point)]
    machine.root("umount", point)
    assert not cluster.line()
    assert cluster.status()["mounts"] == [], "umount has waited for the process"


@as_root
@pytest.mark.mount
@pytest.mark.full
@pytest.mark.parametrize("kind", ["tidefs", "fuse.tidefs"])
def test_mount_by_addresses(kind, cluster):
    words = ["mount", "-v", "-t", kind, cluster.address, cluster.point, "-o"]
    done = cluster.machine.root(*words, "ro,mode=uncached,driver=kernel,nodiratime,allow_suid")
    assert "mounted" in done.stdout
    options = cluster.line().split()[5].split(",")
    assert {"ro", "nodev", "nodiratime"} <= set(options)
    assert "nosuid" not in options
    cluster.machine.root("umount", "-v", cluster.point)
    assert not cluster.line()


@as_root
@pytest.mark.mount
@pytest.mark.full
def test_the_user_option_of_fstab_lets_a_user_mount(cluster):
    machine, point = cluster.machine, cluster.point
    machine.fstab(f"{cluster.address} {point} tidefs defaults,user,noauto 0 0")
    assert "tidefs access add" in machine.user("mount", point, check=False).stderr
    said = machine.tidefs(
        "access", "add", cluster.directory, "user", "--trusted", by=machine.root
    ).stdout
    config = f"XDG_CONFIG_HOME={machine.directory}/config"
    machine.user(
        "env", config, *TIDEFS, "ls", f"tidefs://{re.search(r'[a-z2-7]{40}@[0-9.:]+', said)[0]}/"
    )
    machine.user("env", config, "mount", point)
    line = cluster.line()
    assert "nosuid,nodev,noexec" in line
    assert f"user_id={USER.pw_uid}" in line
    machine.root("umount", point)
    machine.user("env", config, "mount", point)
    machine.user("umount", point)
    assert not cluster.line()


@as_root
@pytest.mark.mount
@pytest.mark.full
def test_the_stale_mount_of_a_crashed_client_is_replaced(cluster):
    machine, point = cluster.machine, cluster.point
    cluster.mount(cluster.directory, point)
    (mount,) = cluster.status()["mounts"]
    machine.kill(mount["pid"])
    assert machine.root("ls", point, check=False).returncode
    cluster.mount(cluster.directory, point)
    machine.root("ls", point)
    machine.root("umount", point)


@as_root
@pytest.mark.mount
@pytest.mark.full
def test_mounting_during_an_unmount(cluster):
    """A slow umount(8) has started but has had no effect yet when mount(8) checks the mount
    point."""
    machine, point = cluster.machine, cluster.point
    cluster.mount(cluster.directory, point)
    slow = f"(exec -a umount sh -c 'sleep 4; umount $0' {point})"
    machine.root("bash", "-c", f"{slow} & mount -t tidefs {cluster.directory} {point} && wait")
    assert cluster.line()
    machine.root("ls", point)


@as_root
@pytest.mark.mount
@pytest.mark.full
def test_unmounting_a_mount_that_has_a_bind_mount(cluster):
    machine, point = cluster.machine, cluster.point
    other = machine.directory / "other"
    cluster.mount(cluster.directory, point)
    machine.root("mkdir", other)
    machine.root("mount", "--bind", point, other)
    said = machine.tidefs("umount", point, by=machine.root).stderr
    assert f"still mounted on {other}" in said
    assert not cluster.line()
    machine.root("ls", other)
    assert "still" not in machine.tidefs("umount", other, by=machine.root).stderr
    assert cluster.status()["mounts"] == [], "it has waited for the process"


@as_root
@pytest.mark.mount
@pytest.mark.full
def test_kernel_mount_options_are_accepted(cluster):
    words = "nosymfollow,context=system_u:object_r:tmp_t:s0"
    cluster.mount(cluster.directory, cluster.point, "-o", words)
    assert "nosymfollow" in cluster.line()


@as_root
@pytest.mark.mount
@pytest.mark.full
def test_the_options_in_the_mount_table_are_accepted(cluster):
    machine, point = cluster.machine, cluster.point
    mount = "mount", cluster.directory, point
    machine.tidefs(*mount, "--mode=nfs", "-o", "defaults,intr,soft,cache=1GiB", by=machine.root)
    line = cluster.line().split()
    shown = f"{line[5]},{line[-1]}"
    in_effect = "intr,mode=close-to-open,cache=1024MiB,soft,exec,writeback=on,driver=kernel"
    assert machine.root("mount", "-o", f"remount,{shown},{in_effect}", point).stderr == ""
    assert "ignores hard;" in machine.root("mount", "-o", "remount,hard,exec", point).stderr
    machine.root("umount", point)
    cluster.mount(cluster.directory, point, "-o", shown)
    assert cluster.line().split()[-1] == line[-1]


@as_root
@pytest.mark.mount
@pytest.mark.full
@pytest.mark.ci
def test_umount_of_an_absolute_path_runs_the_helper(cluster):
    machine, point = cluster.machine, cluster.machine.directory / "with space"
    machine.root("mkdir", point)
    machine.tidefs("mount", cluster.directory, point, by=machine.root)
    busy = machine.root("sh", "-c", 'cd "$0"; umount "$0"', point, check=False)
    assert "is in use by process" in busy.stderr, "only the helper names it"
    machine.root("umount", point)
    assert "space" not in machine.root("cat", "/run/mount/utab").stdout


@as_root
@pytest.mark.mount
@pytest.mark.full
def test_the_exit_codes_of_mount(cluster):
    machine, point, address = cluster.machine, cluster.point, cluster.address

    def fails(code, said, *words):
        done = cluster.mount(*words, check=False)
        assert said in done.stderr
        assert done.returncode == code, done.stderr
        assert not cluster.line()

    fails(1, "no such option", address, point, "-o", "frobnicate")
    fails(1, "mode=uncached", address, point, "-o", "sync")
    fails(1, "not mounted", address, point, "-o", "remount,ro")
    fails(32, "mkdir", address, machine.directory / "missing")
    fails(32, "create one with `tidefs up", machine.directory / "none", point)
    cluster.mount("-f", address, point)
    assert not cluster.line(), "-f: nothing is mounted"
    fails(1, "no such option", "-f", address, point, "-o", "frobnicate")
    helper = Path(sysconfig.get_path("scripts")) / "mount.tidefs"
    assert machine.root(helper, address, check=False).returncode == 1
    assert machine.root(helper, address, point, "-N", "1", check=False).returncode == 1

    cluster.mount("-s", address, point, "-o", "frobnicate,_netdev")
    done = cluster.mount(cluster.directory, point, check=False)
    assert done.returncode == 32
    assert "tidefs umount" in done.stderr
    busy = f"cd {point}; umount {point}"
    done = machine.root("sh", "-c", busy, check=False)
    assert done.returncode == 32
    assert "in use" in done.stderr
    machine.root("umount", point)
    assert machine.root("umount", point, check=False).returncode == 32


@as_root
@pytest.mark.mount
@pytest.mark.full
def test_a_remount_switches_between_read_only_and_writable(cluster):
    machine, point = cluster.machine, cluster.point

    def shell(command):
        return machine.root("sh", "-c", command, check=False)

    cluster.mount(cluster.address, point, "-o", "noexec,noatime,_netdev")
    before = cluster.line()
    busy = shell(f"exec 3>{point}/remounted; mount -o remount,ro {point}")
    assert (busy.returncode, "open for writing" in busy.stderr) == (32, True)
    machine.root("mount", "-f", "-o", "remount,ro", point)
    assert shell(f"echo one > {point}/remounted").returncode == 0
    assert machine.root("mount", "-o", "remount,ro", point).stderr == ""
    assert "Read-only" in shell(f"echo two > {point}/remounted").stderr
    assert shell(f"cat {point}/remounted").stdout == "one\n"
    assert "mode=afs" in machine.root("mount", "-o", "remount,rw,mode=afs", point).stderr
    assert shell(f"echo two > {point}/remounted").returncode == 0
    assert cluster.line() == before, "the other flags stay"
    machine.tidefs("snapshot", "create", point, "kept", by=machine.root)
    machine.root("umount", point)

    cluster.mount(cluster.address, point, "-o", "snapshot=/@kept,_netdev")
    assert "snapshot" in shell(f"mount -o remount,rw {point}").stderr
    assert "Read-only" in shell(f"touch {point}/new").stderr
    machine.root("umount", point)


def test_helper_links_are_created_and_removed(tidefs_command, tmp_path):
    done = tidefs_command("install-helpers", "--folder", tmp_path)
    assert {path.name for path in tmp_path.iterdir()} == set(LINKS)
    for name in LINKS:
        assert os.access(tmp_path / name, os.X_OK)
        assert str(tmp_path / name) in done.stdout
    tidefs_command("install-helpers", "--folder", tmp_path)
    (tmp_path / "mount.tidefs").unlink()
    (tmp_path / "mount.tidefs").symlink_to("/elsewhere/bin/mount.tidefs")
    tidefs_command("install-helpers", "--folder", tmp_path)
    assert os.access(tmp_path / "mount.tidefs", os.X_OK), "of an older installation"
    tidefs_command("install-helpers", "--folder", tmp_path, "--undo")
    assert not list(tmp_path.iterdir())


def test_foreign_files_are_not_touched(tidefs_command, tmp_path):
    (tmp_path / "umount.tidefs").write_text("mine")
    for words in ([], ["--undo"]):
        done = tidefs_command("install-helpers", "--folder", tmp_path, *words, check=False)
        assert done.returncode == Exit.BUSY
        assert "umount.tidefs" in done.stderr
    assert (tmp_path / "umount.tidefs").read_text() == "mine"
    assert len(list(tmp_path.iterdir())) == 1


def test_generic_mount_options_are_filtered():
    words = "rw,_netdev,x-systemd.requires=a,X-b,noauto,nofail,user=me,comment=c,defaults,noexec"
    assert own_options([words, "soft"]) == (["rw", "noexec", "soft"], {})
    kept, refused = own_options(["sync,remount,bogus,ro"])
    assert kept == ["remount", "bogus", "ro"]
    assert set(refused) == {"sync"}
    assert own_options(["bogus,ro,timeout=5s"], sloppy=True)[0] == ["ro", "timeout=5s"]


def test_options_that_are_always_in_effect_are_dropped():
    words = ["defaults", "intr", "default_permissions", "user_id=7", "group_id=8", "soft"]
    assert without_implied(words, 7, 8) == ["soft"]
    with pytest.raises(Failure, match="user_id=7: a mount belongs to the user who makes it"):
        without_implied(words, 0, 8)


def test_the_helper_scripts_are_installed():
    for program in set(LINKS.values()):
        path = Path(sysconfig.get_path("scripts")) / program
        assert path.exists(), f"install this version: {sys.executable} -m pip install -e ."
