"""Calls follow the owner and mode that another mount has set, also where the kernel does not
refresh its attributes before it checks them."""

import errno
import os
import stat
import struct
from contextlib import ExitStack
from pathlib import Path

import pytest
from tidefs.deploy.machine.user_ids import acting_as
from tidefs.fs import acl, linux

pytestmark = [pytest.mark.mount, pytest.mark.requires("users")]

ANN, BOB = 61001, 61002
ACL = struct.pack("<I" + "HHi" * 3, 2, 0x01, 7, -1, 0x04, 7, -1, 0x20, 7, -1)
MODES = ["strict", "uncached"]
OF_INODES = {
    "chmod": lambda file: os.chmod(file, 0o4777),
    "chown": lambda file: os.chown(file, ANN, -1),
    "chgrp": lambda file: os.chown(file, -1, ANN),
    "utimes": lambda file: os.utime(file, (1, 1)),
    "touch": os.utime,
    "set-acl": lambda file: os.setxattr(file, acl.ACCESS, ACL),
    "remove-acl": lambda file: os.removexattr(file, acl.ACCESS),
}
CALLS = OF_INODES | {
    "unlink": os.unlink,
    "rename": lambda path: os.rename(path, "other"),
    "link": lambda path: os.link(path, "other"),
}


class Scene:
    """A file in a sticky directory, which is the working directory on one of two mounts."""

    def __init__(self, standing, opened, monkeypatch, mode, owner):
        here, there = standing.pair("--mode", mode)
        there.chmod(0o1777)
        self.there, self._opened = there / "file", opened
        self.there.write_bytes(b"data")
        self.there.chmod(0o700)
        os.chown(self.there, owner, owner)
        monkeypatch.chdir(here)
        assert os.listdir() == ["file"]

    def open(self):
        descriptor = os.open("file", os.O_RDWR)
        self._opened.callback(os.close, descriptor)
        return descriptor

    def mode(self):
        return stat.S_IMODE(self.there.stat().st_mode)


@pytest.fixture
def scene_of(standing):
    with pytest.MonkeyPatch.context() as monkeypatch, ExitStack() as opened:
        yield lambda mode, owner: Scene(standing, opened, monkeypatch, mode, owner)


def assert_refused(call, file):
    with acting_as(ANN), pytest.raises(PermissionError) as refusal:
        CALLS[call](file)
    assert refusal.value.errno == (errno.EACCES if call == "touch" else errno.EPERM)


@pytest.mark.parametrize("call", CALLS)
def test_the_new_owner_is_accepted(scene_of, call):
    os.chown(scene_of("strict", BOB).there, ANN, -1)
    with acting_as(ANN):
        CALLS[call]("file")


@pytest.mark.parametrize("call", CALLS)
def test_the_former_owner_is_refused(scene_of, call):
    if call == "link" and Path("/proc/sys/fs/protected_hardlinks").read_text() == "0\n":
        pytest.skip("needs fs.protected_hardlinks")
    os.chown(scene_of("strict", ANN).there, BOB, -1)
    assert_refused(call, "file")


@pytest.mark.parametrize("give_name", [os.rename, os.link])
def test_the_new_owner_is_accepted_under_a_name_from_this_mount(scene_of, give_name):
    scene = scene_of("strict", BOB)
    with scene.there.open("rb") as there:  # a lookup would recall the directory
        os.mkdir("directory")
        os.chmod("directory", 0o755)
        give_name("file", "directory/new")
        os.stat("directory/new")
        os.fchown(there.fileno(), ANN, -1)
    with acting_as(ANN):
        os.chmod("directory/new", 0o600)


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("call", OF_INODES)
def test_the_former_owner_is_refused_on_a_descriptor(scene_of, mode, call):
    scene = scene_of(mode, ANN)
    descriptor = scene.open()
    os.chown(scene.there, BOB, -1)
    assert_refused(call, descriptor)
    assert (scene.there.stat().st_uid, scene.mode()) == (BOB, 0o700)


def test_the_former_owner_may_touch_a_writable_file(scene_of):
    scene = scene_of("strict", ANN)
    descriptor = scene.open()
    os.chown(scene.there, BOB, -1)
    scene.there.chmod(0o666)
    with acting_as(ANN):
        os.utime(descriptor)


@pytest.mark.parametrize("call", OF_INODES)
def test_the_new_owner_is_accepted_on_a_descriptor_after_fstat(scene_of, call):
    scene = scene_of("strict", BOB)
    descriptor = scene.open()
    os.chown(scene.there, ANN, -1)
    os.fstat(descriptor)
    with acting_as(ANN):
        CALLS[call](descriptor)


def test_a_member_of_the_former_group_cannot_set_the_group_id_bit(scene_of):
    scene = scene_of("strict", ANN)
    descriptor = scene.open()
    os.chown(scene.there, -1, BOB)
    with acting_as(ANN):
        os.fchmod(descriptor, 0o2755)
    assert scene.mode() == 0o755


WRITES = {
    "write": lambda descriptor: os.write(descriptor, b"new"),
    "truncate": lambda descriptor: os.ftruncate(descriptor, 1),
    "fallocate": lambda descriptor: os.posix_fallocate(descriptor, 0, 100),
    "copy": lambda descriptor: linux.copy_file_range(descriptor, descriptor, 2, 0, 2),
}


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("call", WRITES)
@pytest.mark.parametrize(("user", "expected"), [(ANN, 0o777), (0, 0o6777)])
def test_an_unprivileged_write_clears_new_set_id_bits(scene_of, mode, call, user, expected):
    scene = scene_of(mode, BOB)
    descriptor = scene.open()
    scene.there.chmod(0o6777)
    with acting_as(user):
        WRITES[call](descriptor)
    assert scene.mode() == expected
