"""The user and the files of a laptop with limited access, online and offline."""

import pwd
import re
import subprocess

from tidefs.tests.mount.laptop import Laptop

USER = pwd.getpwnam("nobody")
WORK = """
mkdir -p mine/deep mine/closed
seq 200000 > mine/large
echo small > mine/deep/small
echo more >> mine/large
cp -a mine/large mine/closed/copy
chmod 444 mine/closed/copy
chmod 555 mine/closed
ln mine/large mine/link
ln -s large mine/arrow
mv mine/deep mine/moved
echo and mine >> shared
mv theirs renamed
rm needless
"""
LARGE = "".join(f"{number}\n" for number in range(1, 200_001)) + "more\n"


def as_user(script, directory):
    who = {"user": USER.pw_uid, "group": USER.pw_gid, "extra_groups": []}
    done = subprocess.run(
        ["sh", "-ec", script], cwd=directory, capture_output=True, text=True, check=False, **who
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def offline_laptop(cluster, *limits):
    """The directory in the office, a disconnected laptop that has cached it, and its source."""
    cluster.up("--chunkservers", 1, "--address", "127.0.0.1")
    cluster.call("volume", "create", cluster.directory, "projects")
    office = cluster.mount() / "projects"
    if "--path" in limits:
        office /= "part"
    (office / "gone").mkdir(parents=True)
    for name in ("shared", "theirs", "needless", "both", "base.db", "saved", "gone/file"):
        (office / name).write_text(f"{name}\n")
    for path in (office, *office.rglob("*")):
        path.chmod(0o777 if path.is_dir() else 0o666)
    laptop = Laptop(cluster.directory.parent, "laptop")
    said = cluster.call("access", "add", cluster.directory, "laptop", *limits).stdout
    source = re.search(r"tidefs mount (\S+)", said)[1]
    laptop.mount(None, source, "--mode", "coda")
    assert all(path.read_text() for path in laptop.point.rglob("*") if path.is_file())
    cluster.call("disconnect", laptop.point)
    return office, laptop, source.rpartition("@")[2]
