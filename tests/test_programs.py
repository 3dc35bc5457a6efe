"""A test is skipped if it lacks a program. These tests make the full tier fail in that case."""

import re
import shutil

import pytest
from tidefs.tests.deploy.kubernetes import control_plane
from tidefs.tests.deploy.test_set_up import Machine
from tidefs.tests.exports.gateway import PACKAGES
from tidefs.tests.tidy.packages import ROOT

OF_DEBIAN = {
    **{name: name for name in ("chromium", "fio", "git", "restic", "stress-ng", "vim")},
    "borg": "borgbackup",
    "emacs": "emacs-nox",
    "inotifywait": "inotify-tools",
    "ip": "iproute2",
    "mkfs.ext4": "e2fsprogs",
    "node": "nodejs",
    "setfacl": "acl",
    "systemd-analyze": "systemd",
}
REMEDIES = {
    **{
        name: f"install Debian's {one}, as `make test-full` does" for name, one in OF_DEBIAN.items()
    },
    "rclone": "install rclone 1.65 or later, for example from conda-forge",
    **dict.fromkeys(("prometheus", "promtool"), "install Prometheus, or use `make test-full`"),
    **dict.fromkeys(
        control_plane.PROGRAMS,
        "run `micromamba create -p DIR -c conda-forge kubernetes-helm kubernetes-client"
        " kubernetes-server etcd`, and add DIR/bin to PATH",
    ),
}


@pytest.mark.full
@pytest.mark.parametrize("program", REMEDIES)
def test_the_full_tier_has(program):
    assert shutil.which(program), f"{program} is not in PATH: {REMEDIES[program]}"


@pytest.mark.full
def test_the_full_tier_has_samba_and_nfs_ganesha():
    assert (PACKAGES / ".ready").exists(), f"run `deploy/system-packages exports {PACKAGES}`"


def test_each_program_that_a_test_looks_for_is_listed():
    source = "".join(path.read_text() for path in (ROOT / "tests").rglob("*.py"))
    sought = set(re.findall(r'which\("(.+?)"', source))
    assert sought - REMEDIES.keys() == {"cat", "true", "chromium-browser"}


def test_the_set_up_installs_the_packages_of_debian(tmp_path):
    assert set(Machine(tmp_path).set_up("full").stderr.split()) >= set(OF_DEBIAN.values())
