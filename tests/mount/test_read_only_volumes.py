"""Real mounts, commands and the Python API beside volumes that are closed by a role or a limit."""

import errno
import os
import re
import shlex

import pytest
import tidefs
from tidefs.deploy.admin.leader.session import in_session
from tidefs.deploy.admin.leader.target import Target
from tidefs.deploy.terminal.exits import Exit
from tidefs.fs.messages.roles import SetRole
from tidefs.fs.messages.volumes import ListVolumes, Role
from tidefs.tests.live_cluster import LiveCluster, call
from tidefs.tests.mount.standing import link
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

MODES = ["strict", "nfs", "afs", "coda", "uncached"]


def set_role(cluster, name, role):
    async def work(session):
        listed = (await session.call(ListVolumes())).volumes
        await session.call(SetRole(next(one.root for one in listed if one.name == name), role))

    in_session(Target(str(cluster.directory)), work)


def read_only():
    return pytest.raises(OSError, check=lambda error: error.errno == errno.EROFS)


def names_salvage(point):
    lines = call("status", point, check=False).stdout.splitlines()
    return any(str(point) in line and "tidefs salvage" in line for line in lines)


def overwrite(file):
    with file:
        file.write(b"unsent")


def test_mounts_of_all_modes_outlast_a_retirement(make_cluster, stage):
    cluster = make_cluster()
    points = {mode: cluster.mount(mode, "--mode", mode) for mode in MODES}
    for mode, point in points.items():
        (point / mode).write_text("old")
    files = {mode: (point / mode).open("r+b", buffering=0) for mode, point in points.items()}
    set_role(cluster, "root", Role.RETIRED)
    for mode, point in points.items():
        with read_only():
            overwrite(files[mode])
        for change in ((point / "new").mkdir, (point / "new").touch, (point / mode).unlink):
            with read_only():
                change()
        wait_until(lambda path=point / mode: path.read_text() == "old")
    for mode in ("nfs", "afs", "coda"):  # these have accepted the write
        point, out = points[mode], stage / f"rescued-{mode}"
        wait_until(lambda point=point: names_salvage(point))
        call("salvage", point, out)
        assert [one.read_text() for one in out.glob(f"f*/{mode}")] == ["unsent"]
    for options in ((), ("--mode", "nfs")):
        (late := stage / f"late-{len(options)}").mkdir()
        said = call("mount", cluster.directory, late, *options).stderr
        assert "volume root is retired, so it is read-only" in said

    set_role(cluster, "root", Role.ACTIVE)
    for mode, point in points.items():
        (point / mode).write_text("new")
        assert (points["uncached"] / mode).read_text() == "new"


def test_refused_offline_work_can_be_sent_once_the_volume_is_active(make_cluster, stage):
    cluster = make_cluster()
    point = cluster.mount("laptop", "--mode", "coda")
    (point / "file").write_text("old")
    call("disconnect", point)
    (point / "file").write_text("offline")
    set_role(cluster, "root", Role.STANDBY)
    done = call("reconnect", point, check=False)
    assert done.returncode == Exit.PARTIAL
    assert "volume root is a standby" in done.stdout
    assert "1 refused change" in call("status", point, check=False).stdout
    call("salvage", point, stage / "rescued")
    assert (stage / "rescued/files/file").read_text() == "offline"
    assert call("conflicts", "resolve", point, 1, "ours", check=False).returncode
    set_role(cluster, "root", Role.ACTIVE)
    call("conflicts", "resolve", point, 1, "ours")
    assert (point / "file").read_text() == "offline"


@pytest.mark.parametrize("mode", [None, "strict", "afs"])
def test_the_python_api_outlasts_a_retirement(make_cluster, mode):
    cluster = make_cluster()
    with tidefs.connect(cluster.directory, mode=mode) as fs:
        hows = ("r+b", "ab", "wb")
        for how in hows:
            overwrite(fs.open(f"/{how}", "wb"))
        files = [fs.open(f"/{how}", how) for how in hows]
        set_role(cluster, "root", Role.RETIRED)
        for file in files:
            with read_only():
                overwrite(file)
        for change in (fs.mkdir, lambda path: overwrite(fs.open(path, "wb"))):
            with read_only():
                change("/new")
        assert fs.read_bytes("/ab") == b"unsent"
        set_role(cluster, "root", Role.ACTIVE)
        overwrite(fs.open("/ab", "ab"))
        assert fs.read_bytes("/ab") == b"unsent" * 2


def test_a_limited_machine_is_told_causes_and_remedies(stage, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(stage / "config"))
    home, member = LiveCluster(stage / "home"), LiveCluster(stage / "member")
    for one in (home, member):
        one.up("--chunkservers", 1, "--address", "127.0.0.1")
    with tidefs.connect(home.directory) as fs:
        fs.mkdir("/private", 0o700)
    for name in ("hidden", "copy"):
        call("volume", "create", home.directory, name)
    call("volume", "mount", home.directory, "hidden", "/private/hidden")
    set_role(home, "copy", Role.STANDBY)
    link(home, member, "far")
    limits = "--read-only", "--user", "4242:7,8", "--for"
    said = call("access", "add", home.directory, "laptop", *limits, "30d").stdout
    invitation = re.search(r"tidefs mount (\S+)", said)[1]
    source = invitation.partition("@")[2]
    call("ls", f"tidefs://{invitation}/")

    (point := stage / "mnt").mkdir()
    for name, cause in (("hidden", "is below a directory"), ("copy", "is a standby copy")):
        refused = call("mount", source, point, "--volume", name, check=False)
        assert refused.returncode
        assert f"volume {name} {cause}" in refused.stderr
        assert f"access with --volume {name}" in refused.stderr

    call("mount", source, point)
    wait_until(lambda: not os.access(point / "far" / "file", os.F_OK))
    (other := stage / "other").mkdir()
    wanted = f"`tidefs access add {member.directory} NAME {shlex.join(limits)} 29d`"
    for words in (
        ("status", point),
        ("status", source),
        ("ls", f"tidefs://{source}/far"),
        ("watch", source, "/far"),
        ("mount", source, other, "--volume", "far"),
    ):
        done = call(*words, check=False)
        assert wanted in " ".join((done.stdout + done.stderr).split()), words
    call(*shlex.split(wanted.strip("`"))[1:])
