"""``tidefs install-helpers --systemd``, validated by systemd's own parser."""

import os
import pwd
import shutil
import subprocess
from pathlib import Path

import pytest
from click.testing import CliRunner
from tidefs.chunkserver.disks.table import DiskRecord, DiskTable
from tidefs.deploy.cli.dispatch import tidefs
from tidefs.deploy.local_cluster.cluster import make_directory, open_or_create
from tidefs.deploy.local_cluster.cluster_file import EMBEDDED
from tidefs.deploy.local_cluster.data_directories import TABLE_FILE
from tidefs.deploy.local_cluster.systemd_service import unit_name
from tidefs.deploy.terminal.exits import Exit

with_systemd = pytest.mark.requires(programs=["systemd-analyze"])


@pytest.fixture
def units(tmp_path):
    (tmp_path / "units").mkdir()
    return tmp_path / "units"


def created(directory):
    return open_or_create(make_directory(directory), EMBEDDED)[0].directory


def install(directory, units, *more, code=Exit.OK):
    words = ["install-helpers", "--systemd", directory, "--unit-directory", units, *more]
    done = CliRunner().invoke(tidefs, list(map(str, words)))
    assert done.exit_code == code, done.output
    return done.output


@pytest.mark.full
@with_systemd
@pytest.mark.parametrize(
    ("name", "dumped"),
    [
        ("tide", "tide"),
        ("a b 100%n é;", "a b 100%n é;"),
        ("q'\"\\\n$HOME\\", "q'\\\"\\\\\\n\\$\\$HOME\\\\"),  # $$ becomes $ at the start
        ("-" * 200, "-" * 200),
    ],
    ids=["plain", "specifier", "quotes", "long"],
)
def test_systemd_accepts_the_unit_and_reads_the_path(tmp_path, units, name, dumped):
    install(created(tmp_path / name), units)
    [unit] = units.iterdir()
    verify = ["systemd-analyze", "verify", "--man=no", unit]
    done = subprocess.run(verify, capture_output=True, text=True, check=False)
    assert (done.returncode, unit.name in done.stderr) == (0, False), done.stderr
    debug = {**os.environ, "SYSTEMD_LOG_LEVEL": "debug"}
    dump = subprocess.run(verify, env=debug, capture_output=True, text=True, check=True).stdout
    [command] = [line for line in dump.splitlines() if "Command Line:" in line]
    assert command.removesuffix('"').endswith(f"{tmp_path}/{dumped}")
    assert "up --foreground --no-create" in command


@pytest.fixture
def unit_with_disks(tmp_path, units):
    """The unit of a cluster with a further disk, and with a data directory behind a link."""
    directory = created(tmp_path / "tide")
    table = DiskTable("cluster", 1, 1, [DiskRecord("", "0"), DiskRecord("/mnt/sd-b/tidefs", "1")])
    (directory / "chunk-1" / TABLE_FILE).write_bytes(table.pack())
    shutil.rmtree(directory / "meta-1/data")
    (directory / "meta-1/data").symlink_to("/srv/absent/meta")
    install(directory, units)
    return units / unit_name(directory)


DISK_MOUNTS = {"mnt-sd\\x2db.mount", "mnt-sd\\x2db-tidefs.mount", "srv-absent.mount"}


@pytest.mark.ci
def test_the_service_waits_for_each_disk_and_requires_none(unit_with_disks):
    lines = unit_with_disks.read_text().splitlines()
    after = {word for line in lines if line.startswith("After=") for word in line[6:].split()}
    assert after > DISK_MOUNTS
    assert not [line for line in lines if line.startswith("Requires") and "mnt" in line]


@with_systemd
@pytest.mark.full
def test_systemd_reads_the_mounts_of_the_disks(unit_with_disks):
    verify = ["systemd-analyze", "verify", "--man=no", unit_with_disks]
    debug = {**os.environ, "SYSTEMD_LOG_LEVEL": "debug"}
    dump = subprocess.run(verify, env=debug, capture_output=True, text=True, check=True).stdout
    assert all(f"After: {mount} " in dump for mount in DISK_MOUNTS)


@with_systemd
@pytest.mark.full  # only that tier installs systemd
def test_the_name_is_escaped_as_systemd_does():
    path = "/.srv/a-b c/é.d"
    escaped = subprocess.check_output(["systemd-escape", "--path", path], text=True).strip()
    assert unit_name(Path(path)) == f"tidefs-{escaped}.service"


@pytest.mark.requires("users")
def test_the_service_runs_as_the_owner_of_the_directory(tmp_path, units):
    directory, nobody = created(tmp_path / "tide"), pwd.getpwnam("nobody")
    os.chown(directory, nobody.pw_uid, nobody.pw_gid)
    install(directory, units)
    assert "\nUser=nobody\n" in (units / unit_name(directory)).read_text()
    os.chown(directory, 1234567, 0)
    assert "useradd" in install(directory, units, code=Exit.MISSING_PREREQUISITE)


def test_undo_removes_only_the_own_unit(tmp_path, units):
    install(tmp_path / "tide", units, code=Exit.FOREIGN)
    directory = created(tmp_path / "tide")
    unit, wants = units / unit_name(directory), units / "multi-user.target.wants"
    install(directory, units)
    install(directory, units)
    wants.mkdir()
    (wants / unit.name).symlink_to(unit)
    shutil.rmtree(directory)
    install(directory, units, "--undo")
    assert list(units.rglob("*")) == [wants]
    assert "nothing to remove" in install(directory, units, "--undo")
    unit.write_text("[Service]\n")
    install(directory, units, "--undo", code=Exit.BUSY)
    install(created(directory), units, code=Exit.BUSY)
    assert unit.read_text() == "[Service]\n"


def test_the_sleep_service_is_installed_and_removed(units):
    words = ["install-helpers", "--sleep", "--unit-directory", str(units)]
    for _ in range(2):
        assert "systemctl enable tidefs-sleep.service" in CliRunner().invoke(tidefs, words).output
    assert "\nWantedBy=sleep.target\n" in (units / "tidefs-sleep.service").read_text()
    assert CliRunner().invoke(tidefs, [*words, "--undo"]).exit_code == Exit.OK
    assert not any(units.iterdir())
