"""``-o access_log`` on real mounts."""

import fcntl
import json
import os
import re
import stat
import subprocess
import sys
import threading

import pytest
from tidefs.deploy.terminal.exits import Exit
from tidefs.tests.live_cluster import call
from tidefs.tests.waiting import wait_until

pytestmark = pytest.mark.mount

LINE = re.compile(
    r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6} \[uid:\d+,gid:\d+,pid:\d+\] [a-z_0-9]+ \(.*\):"
    r" [A-Z]+( \(\S+\))? <\d+\.\d{6}>"
)
HELPER = "from tidefs.deploy.cli.commands.mount_helper import main_mount; main_mount()"


@pytest.fixture
def cluster(make_cluster):
    return make_cluster()


def lost_lines(point):
    return json.loads(os.getxattr(point, "user.tidefs.stats"))["access_log_lost_lines"]


def shows(log, text):
    return wait_until(lambda: log.exists() and text in log.read_text())


def client_log(cluster):
    return "".join(path.read_text() for path in cluster.directory.rglob("*%2Fmnt.log"))


@pytest.mark.smoke
def test_each_operation_is_one_line_without_data(cluster, stage, monkeypatch):
    directory = stage / 'with "a", comma'
    directory.mkdir()
    monkeypatch.chdir(directory)
    point, log = cluster.mount("mnt", "-o", "access_log=access.log"), directory / "access.log"
    file = point / "file"
    with file.open("wb", 0) as opened:
        opened.write(b"secret data")
        fcntl.lockf(opened, fcntl.LOCK_EX, 5, 2)
        os.fdatasync(opened)
    os.setxattr(file, "user.key", b"secret value")
    assert os.getxattr(file, "user.key") == b"secret value"
    assert file.read_bytes() == b"secret data"
    file.chmod(0o640)
    os.utime(file, (3, 4))
    inode = file.stat().st_ino
    os.link(file, point / "link")
    file.rename(point / os.fsdecode(b"new\nline\x1b\xff"))
    assert not (point / "absent").exists()
    (point / "full" / "sub").mkdir(parents=True)
    with pytest.raises(OSError, match="not empty"):
        (point / "full").rmdir()
    shows(log, 'rmdir (inode=1,name="full"): ENOTEMPTY')
    assert lost_lines(point) == 0
    (point / "link").unlink()
    cluster.umount(point)

    text = log.read_text()
    caller = f"uid:{os.getuid()},gid:{os.getgid()},pid:{threading.get_native_id()}"
    for expected in (
        rf'create \(inode=1,flags=0x\w+,mode=0100666,umask=0\d+,name="file"\): OK \(inode={inode},',
        rf"write \(inode={inode},fh=\d+,offset=0,size=11\): OK \(bytes=11\)",
        rf"setlkw \(inode={inode},fh=\d+,start=2,end=6,type=write,flock=0\): OK <",
        rf"fsync \(inode={inode},fh=\d+,datasync=1\): OK <(?!0\.000000)",
        rf'setxattr \(inode={inode},size=12,flags=0x0,name="user.key"\): OK <',
        rf"setattr \(inode={inode},mode=0100640\): OK \(size=11,mode=0100640\)",
        rf"setattr \(inode={inode},atime=3,mtime=4\): OK",
        rf'link \(inode=1,from_inode={inode},name="link"\): OK \(inode={inode}\)',
        r'rename \(inode=1,to_inode=1,name="file",to_name="new\\nline\\x1b\\xff"\): OK',
        r'lookup \(inode=1,name="absent"\): ENOENT',
        r'unlink \(inode=1,name="link"\): OK',
    ):
        assert re.search(rf"\[{caller}\] {expected}", text), text
    assert "secret" not in text
    assert [line for line in text.splitlines() if not LINE.fullmatch(line)] == []
    assert stat.S_IMODE(log.stat().st_mode) == 0o600


def test_inodes_are_those_of_stat_in_volumes_modes_and_snapshots(cluster, stage):
    cluster.call("volume", "create", cluster.directory, "work")
    point, log = stage / "mnt", stage / "access,1.log"
    point.mkdir()
    words = f'rw,_netdev,volume=work,access_log="{log}"'
    subprocess.run(
        [sys.executable, "-c", HELPER, cluster.directory, point, "-o", words], check=True
    )
    (point / "cached").mkdir()
    os.setxattr(point / "cached", "user.tidefs.mode", b"afs")
    file = point / "cached" / "file"
    file.write_text("monday")
    assert os.getxattr(file, "user.tidefs.mode") == b"afs"
    shows(log, f"mkdir (inode={point.stat().st_ino},")
    shows(log, f"write (inode={file.stat().st_ino},")

    cluster.call("snapshot", "create", point, "monday")
    log = stage / "snapshot.log"
    backup = cluster.mount("backup", "--snapshot", "/work@monday", "-o", f"access_log={log}")
    inode = (backup / "cached").stat().st_ino
    shows(log, f'lookup (inode={backup.stat().st_ino},name="cached"): OK (inode={inode})')


@pytest.mark.requires("mounts")
def test_a_full_disk_loses_lines_but_no_operations(cluster, stage):
    disk = stage / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16k", "tmpfs", disk], check=True)
    try:
        (disk / "filler").write_bytes(bytes(12 << 10))
        point = cluster.mount("mnt", "-o", f"access_log={disk}/log")
        for number in range(100):
            (point / str(number)).mkdir()
        wait_until(lambda: lost_lines(point))
        assert "the access log has lost" in cluster.call("stats", point).stdout
        assert "No space left on device; lines lost so far" in client_log(cluster)
        (disk / "filler").unlink()
        (point / "afterwards").mkdir()
        shows(disk / "log", '"afterwards"): OK')
        lines = (disk / "log").read_text().splitlines()
        assert all(line.count("[uid:") <= 1 for line in lines)
        cluster.umount(point)
    finally:
        subprocess.run(["umount", "-l", disk], check=True)


def test_a_fifo_delays_neither_operations_nor_the_unmount(cluster, stage):
    fifo = stage / "fifo"
    os.mkfifo(fifo)
    point = cluster.mount("mnt", "-o", f"access_log={fifo}")
    wait_until(lambda: lost_lines(point))
    assert "the FIFO has no reader" in client_log(cluster)
    with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb", 0) as reader:
        (point / "seen").mkdir()
        wait_until(lambda: b'"seen"): OK' in (reader.read() or b""))
        for number in range(300):  # more than the FIFO holds
            (point / f"{number:0200}").mkdir()
        cluster.umount(point)
    assert "lines were lost in total" in client_log(cluster)


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("access_log={}/absent/log", Exit.CONFIG, "cannot be opened (No such file or directory)"),
        ("access_log={}", Exit.CONFIG, "cannot be opened (Is a directory)"),
        ("access_log={}/mnt/log", Exit.CONFIG, "is on the mount itself"),
        ("access_log={}/link", Exit.CONFIG, "is on the mount itself"),
        ("access_log={}/log,driver=pyfuse3", Exit.USAGE, "omit driver=pyfuse3"),
    ],
)
def test_an_unusable_log_is_refused_before_anything_is_created(stage, words, code, message):
    (stage / "mnt").mkdir()
    (stage / "link").symlink_to("mnt/log")
    done = call("mount", stage / "tide", stage / "mnt", "-o", words.format(stage), check=False)
    assert done.returncode == code
    assert message in done.stderr
    assert sorted(path.name for path in stage.rglob("*")) == ["link", "mnt"]
