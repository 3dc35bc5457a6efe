"""A volume with one entry of each kind, and the attributes that a restore preserves."""

import os
import random
import stat
import uuid
from contextlib import contextmanager

import pytest
from tidefs import admin
from tidefs.fs import acl
from tidefs.tests.api.urls import address_of

MIB = 1 << 20
ANN, BOB = 1001, 1002
ODD = os.fsdecode(b"\xff\n%#?'\"") + "\u202e"
NO_ID = 2**32 - 1
SHARED = acl.encode(
    [
        acl.AclEntry(acl.Tag.USER_OBJ, 7, NO_ID),
        acl.AclEntry(acl.Tag.USER, 5, BOB),
        acl.AclEntry(acl.Tag.GROUP_OBJ, 0, NO_ID),
        acl.AclEntry(acl.Tag.MASK, 5, NO_ID),
        acl.AclEntry(acl.Tag.OTHER, 0, NO_ID),
    ]
)


@pytest.fixture(scope="module")
def cluster(live):
    with admin.connect(address_of(live)) as connection:
        yield connection


@pytest.fixture
def volume(cluster, point):
    """Create a volume, and return its path in the mount."""

    def create(**settings):
        name = cluster.create_volume(uuid.uuid4().hex, **settings).name
        cluster.set_trash_retention(name, 3600)
        return point / name

    return create


@contextmanager
def as_ann():
    os.setegid(ANN)
    os.seteuid(ANN)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)


def fill(top):
    """Create one entry of each kind."""
    (top / "tree/deep").mkdir(parents=True)
    (top / "tree/deep" / ODD).write_text("odd")
    (top / "empty").touch()
    (top / "large").write_bytes(random.Random(1).randbytes(2 * MIB + 5))
    (top / "medium").write_bytes(random.Random(2).randbytes(100_000))
    with (top / "sparse").open("wb") as file:
        file.write(b"start")
        file.truncate(200 * MIB)
    os.link(top / "medium", top / "tree/link")
    (top / "symlink").symlink_to(f"../{ODD}")
    os.mkfifo(top / "fifo")
    os.mknod(top / "device", stat.S_IFCHR | 0o640, os.makedev(1, 3))
    for name in ("tree", "medium", "symlink", "."):
        os.chown(top / name, ANN, BOB, follow_symlinks=False)
    (top / "medium").chmod(0o6750)
    os.setxattr(top / "medium", "user.colour", b"blue")
    os.setxattr(top / "large", acl.ACCESS, SHARED)
    os.setxattr(top / "tree", acl.DEFAULT, SHARED)
    os.setxattr(top, "user.top", b"1")
    (top / "tree/deep").chmod(0o500)


def look(top):
    """Everything that a restore preserves, except the atime, which looking changes."""
    found = {}
    for path in (top, *top.rglob("*")):
        one = path.lstat()
        names = os.listxattr(path, follow_symlinks=False)
        data = os.readlink(path) if path.is_symlink() else None
        if stat.S_ISREG(one.st_mode):
            with path.open("rb") as file:
                data = one.st_size, hash(file.read(3 * MIB))
        found[path.relative_to(top)] = (
            one.st_mode,
            one.st_uid,
            one.st_gid,
            one.st_mtime_ns,
            one.st_nlink,
            one.st_rdev,
            {name: os.getxattr(path, name, follow_symlinks=False) for name in names},
            data,
        )
    return found
