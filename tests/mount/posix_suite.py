"""POSIX on real mounts: permissions, attributes, names, times.

``test_posix.py`` and ``test_coda_posix.py`` run these tests, each with its own fixture ``mounts``.
Only the features that pyfuse3 does not support are skipped, by name (see ``drivers``).
"""

import contextlib
import os
import socket
import stat
import subprocess
import threading

import pytest
from tidefs.fs import linux
from tidefs.tests.mount.drivers import needs
from tidefs.tests.mount.posix import (
    ACCESS,
    DEFAULT,
    a_list,
    as_user,
    failed,
    getxattr,
    link_open_file,
    listxattr,
    mode_of,
    rename,
    write,
)

ANNE, BERT = 1001, 1002
TEAM = 3000


@pytest.fixture
def pair(mounts, driver_name):
    """A new directory on two mounts, open to all; no umask."""
    here, there = mounts(driver_name)
    name = f"{driver_name}-{len(os.listdir(here))}"
    (here / name).mkdir()
    (here / name).chmod(0o777)
    before = os.umask(0)
    yield here / name, there / name
    os.umask(before)


@pytest.fixture
def here(pair):
    return pair[0]


def read(path):
    """Return a callable for ``as_user`` that reads a file."""
    return lambda: path.read_bytes().decode()


# --- ACLs ------------------------------------------------------------------------------------


def test_an_acl_grants_and_denies_access(pair):
    here, there = (directory / "file" for directory in pair)
    write(here, b"x", 0o600)
    assert as_user(ANNE, ANNE, read(here)) == "EACCES"
    anne = a_list(USER_OBJ=6, USER=(4, ANNE), GROUP_OBJ=0, MASK=4, OTHER=0)
    os.setxattr(here, ACCESS, anne)
    assert mode_of(here) == 0o640
    for path in (here, there):
        assert as_user(ANNE, ANNE, read(path)) == "x"
        assert as_user(BERT, BERT, read(path)) == "EACCES"
        assert os.getxattr(path, ACCESS) == anne
    here.chmod(0o600)
    assert as_user(ANNE, ANNE, read(here)) == "EACCES", "the mask is empty now"
    os.setxattr(here, ACCESS, a_list(USER_OBJ=6, GROUP_OBJ=0, GROUP=(4, TEAM), MASK=4, OTHER=0))
    assert as_user(BERT, BERT, read(here)) == "EACCES"
    assert as_user(BERT, BERT, read(here), [TEAM]) == "x", "a supplementary group"
    os.removexattr(here, ACCESS)
    assert (mode_of(here), os.listxattr(here)) == (0o640, [])


def test_a_directory_acl_grants_search_permission(here):
    directory = here / "folder"
    directory.mkdir(0o700)
    write(directory / "file")
    assert as_user(ANNE, ANNE, read(directory / "file")) == "EACCES"
    os.setxattr(directory, ACCESS, a_list(USER_OBJ=7, USER=(1, ANNE), GROUP_OBJ=0, MASK=7, OTHER=0))
    assert as_user(ANNE, ANNE, read(directory / "file")) == "x"
    assert as_user(BERT, ANNE, read(directory / "file")) == "EACCES"


@needs("access lists")
def test_a_default_acl_is_inherited_instead_of_the_umask(here):
    directory = here / "folder"
    directory.mkdir()
    default = a_list(USER_OBJ=7, USER=(7, ANNE), GROUP_OBJ=5, MASK=7, OTHER=0)
    os.setxattr(directory, DEFAULT, default)
    os.umask(0o077)
    write(directory / "file")
    (directory / "below").mkdir()
    os.mkfifo(directory / "fifo", 0o666)
    (directory / "link").symlink_to("x")
    assert [mode_of(directory / name) for name in ("file", "below", "fifo")] == [
        0o660,
        0o770,
        0o660,
    ]
    assert os.listxattr(directory / "file") == [ACCESS]
    assert os.getxattr(directory / "below", DEFAULT) == default
    assert os.listxattr(directory / "link", follow_symlinks=False) == []
    assert as_user(ANNE, ANNE, read(directory / "file")) == "x"
    os.removexattr(directory, DEFAULT)
    write(directory / "later")
    assert mode_of(directory / "later") == 0o600


def test_invalid_acl_operations(here):
    write(here / "file")
    (here / "link").symlink_to("file")
    plain = a_list(USER_OBJ=6, GROUP_OBJ=4, OTHER=4)
    assert failed(os.setxattr, here / "file", DEFAULT, plain) == "EACCES"
    assert failed(os.setxattr, here / "file", ACCESS, plain[:-8]) == "EINVAL"
    link = here / "link"
    assert failed(os.setxattr, link, ACCESS, plain, follow_symlinks=False) == "ENOTSUP"
    assert as_user(ANNE, ANNE, lambda: failed(os.setxattr, link, ACCESS, plain)) == "EPERM"
    assert failed(os.removexattr, here / "file", ACCESS) == ""
    assert failed(os.getxattr, here / "file", ACCESS) == "ENODATA"


@pytest.mark.requires(programs=["setfacl"])
def test_setfacl_and_getfacl(here):
    write(here / "file", mode=0o640)
    subprocess.run(["setfacl", "-m", f"u:{ANNE}:rw,g:{TEAM}:r", here / "file"], check=True)
    said = subprocess.run(
        ["getfacl", "-cnE", here / "file"], check=True, capture_output=True, text=True
    ).stdout
    assert said.split() == [
        "user::rw-",
        f"user:{ANNE}:rw-",
        "group::r--",
        f"group:{TEAM}:r--",
        "mask::rw-",
        "other::---",
    ]
    subprocess.run(["setfacl", "-b", here / "file"], check=True)
    assert (mode_of(here / "file"), os.listxattr(here / "file")) == (0o640, [])


@needs("access lists")
@pytest.mark.requires("users")
def test_setting_an_acl_from_outside_the_group_clears_set_group_id(here):
    file = here / "file"
    write(file)
    os.chown(file, ANNE, TEAM)
    more = a_list(USER_OBJ=7, USER=(4, BERT), GROUP_OBJ=5, MASK=5, OTHER=4)
    for groups, mode in ([], 0o754), ([TEAM], 0o2754):
        file.chmod(0o2755)
        assert as_user(ANNE, ANNE, lambda: failed(os.setxattr, file, ACCESS, more), groups) == ""
        assert mode_of(file) == mode


# --- modes -----------------------------------------------------------------------------------


def test_the_umask(here):
    os.umask(0o027)
    write(here / "file")
    (here / "folder").mkdir()
    os.mkfifo(here / "fifo", 0o666)
    assert [mode_of(here / name) for name in ("file", "folder", "fifo")] == [0o640, 0o750, 0o640]


def append(path):
    with open(path, "ab", 0) as file:
        file.write(b"y")
        return os.fstat(file.fileno()).st_mode & 0o7777


def allocate(path):
    with open(path, "r+b", 0) as file:
        os.posix_fallocate(file.fileno(), 0, 100)


def copy(path):
    path.with_name("source").write_bytes(b"x")
    with open(path.with_name("source"), "rb", 0) as source, open(path, "r+b", 0) as target:
        linux.copy_file_range(source.fileno(), target.fileno(), 1)


CHANGES = {
    "write": append,
    "allocate": allocate,
    "copy": copy,
    "truncate": lambda path: os.truncate(path, 1),
    "open, truncating": lambda path: os.close(os.open(path, os.O_WRONLY | os.O_TRUNC)),
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("size", [0, 5])
@pytest.mark.requires("users")
def test_an_unprivileged_change_clears_the_set_id_bits(here, change, size):
    file = here / f"file-{change}-{size}"
    write(file, bytes(size))
    os.chown(file, ANNE, ANNE)
    for mode, left in ((0o4777, 0o777), (0o6777, 0o777), (0o6767, 0o2767)):
        for user in (ANNE, BERT):
            file.chmod(mode)
            as_user(user, ANNE, lambda: CHANGES[change](file))
            assert mode_of(file) == left, (oct(mode), user)
        file.chmod(mode)
        CHANGES[change](file)
        assert mode_of(file) == mode, "root may keep them"


@pytest.mark.requires("root")
def test_chown_clears_set_id_bits_and_capabilities(here):
    file, directory = here / "file", here / "folder"
    write(file)
    directory.mkdir()
    for owner in ((ANNE, ANNE), (-1, TEAM), (BERT, -1), (-1, -1)):
        file.chmod(0o6775)
        os.setxattr(file, "security.capability", bytes.fromhex("0100000200200000") + bytes(12))
        os.chown(file, *owner)
        assert mode_of(file) == 0o775, owner
        assert os.listxattr(file) == []
        directory.chmod(0o6775)
        os.chown(directory, *owner)
        assert mode_of(directory) == 0o6775


@pytest.mark.requires("root")
def test_a_write_clears_capabilities(here):
    file = here / "file"
    write(file, mode=0o777)
    os.setxattr(file, "security.capability", bytes.fromhex("0100000200200000") + bytes(12))
    as_user(ANNE, ANNE, lambda: append(file))
    assert os.listxattr(file) == []


@pytest.mark.requires("users")
def test_a_set_group_id_directory(here):
    directory = here / "folder"
    directory.mkdir()
    os.chown(directory, 0, TEAM)
    directory.chmod(0o2777)

    def make():
        write(directory / "file", mode=0o2775)
        (directory / "below").mkdir()

    as_user(ANNE, ANNE, make)
    assert ((directory / "file").stat().st_gid, mode_of(directory / "file")) == (TEAM, 0o775)
    assert ((directory / "below").stat().st_gid, mode_of(directory / "below")) == (TEAM, 0o2777)
    os.chown(directory / "file", ANNE, TEAM)
    as_user(ANNE, ANNE, lambda: (directory / "file").chmod(0o2755))
    assert mode_of(directory / "file") == 0o755, "chmod by who is not in the group"


def test_a_sticky_directory(here):
    directory = here / "folder"
    directory.mkdir()
    directory.chmod(0o1777)
    as_user(ANNE, ANNE, lambda: write(directory / "file"))
    assert as_user(BERT, BERT, lambda: failed(os.unlink, directory / "file")) == "EPERM"
    assert as_user(BERT, BERT, lambda: failed(os.rename, directory / "file", here / "x")) == "EPERM"
    assert as_user(ANNE, ANNE, lambda: failed(os.unlink, directory / "file")) == ""


# --- files without a name --------------------------------------------------------------------


@needs("tmpfile")
@pytest.mark.parametrize("by_proc", [False, True])
def test_an_unnamed_file_gets_a_name(pair, by_proc):
    here, there = pair
    with open(os.open(here, os.O_TMPFILE | os.O_RDWR, 0o640), "w+b", 0) as file:
        file.write(b"content")
        assert os.fstat(file.fileno()).st_nlink == 0
        assert os.listdir(here) == os.listdir(there) == []
        name = f"name-{by_proc}"
        assert link_open_file(file.fileno(), here / name, by_proc=by_proc) == ""
        assert os.fstat(file.fileno()).st_nlink == 1
        file.write(b" and more")
    assert (there / name).read_bytes() == b"content and more"
    (here / name).unlink()


@needs("tmpfile")
def test_an_unnamed_file_with_o_excl_cannot_be_linked(here):
    descriptor = os.open(here, os.O_TMPFILE | os.O_RDWR | os.O_EXCL, 0o600)
    assert link_open_file(descriptor, here / "name", by_proc=True) == "ENOENT"
    os.close(descriptor)


# --- names -----------------------------------------------------------------------------------


def test_any_byte_may_be_in_a_name(pair):
    here, there = map(os.fsencode, pair)
    usual = bytes(byte for byte in range(1, 256) if byte not in b"/")
    names = {usual[:127], usual[127:], b"n" * 255}
    for name in names:
        write(here + b"/" + name, name)
    assert set(os.listdir(there)) == names
    for name in names:
        with open(there + b"/" + name, "rb") as file:
            assert file.read() == name
    for call in (os.lstat, os.mkdir, os.unlink, write):
        assert failed(call, here + b"/" + b"n" * 256) == "ENAMETOOLONG"


def test_a_path_of_4095_bytes(here):
    with contextlib.chdir(here):
        directory = os.open(".", os.O_RDONLY)
        below = ""
        for _ in range(15):
            os.mkdir("d" * 250)
            os.chdir("d" * 250)
            below += "d" * 250 + "/"
        os.fchdir(directory)
        os.close(directory)
        path = below + "./" * 100
        path += "f" * (4095 - len(path))
        write(path, b"deep")
        with open(path, "rb") as file:
            assert file.read() == b"deep"
        assert failed(os.stat, path + "f") == "ENAMETOOLONG"


def test_targets_of_links(pair):
    here, there = pair
    (here / "long").symlink_to("t" * 4095)
    assert os.readlink(there / "long") == "t" * 4095
    assert failed(os.symlink, "t" * 4096, here / "longer") == "ENAMETOOLONG"
    assert failed(os.symlink, "", here / "empty") == "ENOENT"
    (here / "one").symlink_to("two")
    (here / "two").symlink_to("one")
    assert failed(os.stat, here / "one") == "ELOOP"
    write(here / "0")
    for at in range(1, 42):
        (here / f"{at}").symlink_to(f"{at - 1}")
    assert (here / "40").read_bytes() == b"x"
    assert failed(os.stat, here / "41") == "ELOOP"


def test_rename_flags(pair):
    here, there = pair
    noreplace, exchange, whiteout = 1, 2, 4
    write(here / "a", b"a")
    write(here / "b", b"b")
    assert rename(here / "a", here / "b", noreplace) == "EEXIST"
    assert rename(here / "a", here / "b", exchange) == ""
    assert (there / "a").read_bytes() == b"b"
    assert rename(here / "a", here / "none", exchange) == "ENOENT"
    assert rename(here / "a", here / "c", whiteout) == ""
    for directory in pair:
        left = os.lstat(directory / "a")
        assert (stat.S_ISCHR(left.st_mode), left.st_rdev) == (True, 0)
        assert (directory / "c").read_bytes() == b"b"
    assert rename(here / "b", here / "d", exchange | whiteout) == "EINVAL"


@pytest.mark.requires("root")
def test_special_files(pair):
    here, there = pair
    devices = {"c": (stat.S_IFCHR, os.makedev(1, 5)), "b": (stat.S_IFBLK, os.makedev(259, 70_000))}
    for name, (kind, device) in devices.items():
        os.mknod(here / name, kind | 0o600, device)
        found = os.stat(there / name)
        assert (stat.S_IFMT(found.st_mode), found.st_rdev) == (kind, device)
    with open(here / "c", "rb") as zero:
        assert zero.read(3) == bytes(3)
    os.mkfifo(here / "fifo")
    writer = threading.Thread(target=lambda: (here / "fifo").write_bytes(b"through"))
    writer.start()
    assert (here / "fifo").read_bytes() == b"through"
    writer.join()
    with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
        server.bind(str(here / "socket"))
        server.listen()
        client.connect(str(here / "socket"))
    assert stat.S_ISSOCK(os.stat(there / "socket").st_mode)


# --- extended attributes ---------------------------------------------------------------------


@pytest.mark.requires("root")
def test_xattr_namespaces_limits_and_flags(here):
    write(here / "file")
    (here / "folder").mkdir()
    (here / "link").symlink_to("file")
    os.mkfifo(here / "fifo")

    def put(path, name, value=b"1", flags=0):
        return failed(os.setxattr, here / path, name, value, flags, follow_symlinks=False)

    for path in ("file", "folder", "link", "fifo"):
        has_user = path in ("file", "folder")
        assert put(path, "user.a") == ("" if has_user else "EPERM")
        assert put(path, "trusted.a") == put(path, "security.a") == ""
        assert put(path, "system.a") == put(path, "other.a") == put(path, "user") == "ENOTSUP"
    assert put("file", "user.") == "EINVAL"
    assert put("file", "user." + "n" * 250) == ""
    assert put("file", "user." + "n" * 251) == "ERANGE"
    assert put("file", "user.big", bytes(65_537)) == "E2BIG"
    assert put("folder", "user.big", bytes(65_536)) == "ENOSPC", "with what it has already"
    assert put("file", "user.a", flags=os.XATTR_CREATE) == "EEXIST"
    assert put("file", "user.b", flags=os.XATTR_REPLACE) == "ENODATA"
    assert failed(os.getxattr, here / "file", "user.b") == "ENODATA"
    assert failed(os.removexattr, here / "file", "user.b") == "ENODATA"


def test_the_largest_attribute(pair):
    here, there = (directory / "file" for directory in pair)
    write(here)
    os.setxattr(here, "user.big", b"b" * 65_536)
    assert os.getxattr(there, "user.big") == b"b" * 65_536
    assert getxattr(there, "user.big", 65_535) == "ERANGE"
    assert getxattr(there, "user.big", 0) == 65_536
    os.removexattr(there, "user.big")
    for at in range(200):
        os.setxattr(here, f"user.{at:0250}", b"")
    assert listxattr(there, 0) == 200 * 256
    assert listxattr(there, 200 * 256 - 1) == "ERANGE"
    assert len(os.listxattr(there)) == 200


@pytest.mark.requires("root")
def test_trusted_attributes_are_for_root_only(here):
    file = here / "file"
    write(file)
    os.setxattr(file, "trusted.a", b"1")
    os.setxattr(file, "user.a", b"1")
    assert as_user(ANNE, ANNE, lambda: os.listxattr(file)) == ["user.a"]
    assert as_user(ANNE, ANNE, lambda: failed(os.getxattr, file, "trusted.a")) == "ENODATA"
    assert as_user(ANNE, ANNE, lambda: failed(os.setxattr, file, "trusted.b", b"")) == "EPERM"


# --- times -----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "time_ns", [0, 1, -1, 999_999_999, -(10**18), (1 << 31) * 10**9 + 5, (1 << 33) * 10**9 + 7]
)
def test_times_are_stored_to_the_nanosecond(pair, time_ns):
    here, there = (directory / f"file{time_ns}" for directory in pair)
    write(here)
    os.utime(here, ns=(time_ns + 1, time_ns))
    for path in (here, there):
        assert (os.stat(path).st_atime_ns, os.stat(path).st_mtime_ns) == (time_ns + 1, time_ns)


def test_times_beyond_the_range(here):
    write(here / "file")
    os.utime(here / "file", ns=(10**11 * 10**9, -(10**11) * 10**9))
    found = os.stat(here / "file")
    assert (found.st_atime_ns, found.st_mtime_ns) == ((1 << 63) - 1, -(1 << 63))


def test_reading_updates_the_atime_as_relatime_does(pair):
    here, there = (directory / "file" for directory in pair)
    write(here, b"first")
    made = os.stat(here)
    assert there.read_bytes() == b"first"
    seen = os.stat(there)
    assert seen.st_atime_ns > max(made.st_mtime_ns, made.st_ctime_ns)
    assert seen.st_ctime_ns == made.st_ctime_ns
    there.read_bytes()
    assert os.stat(there).st_atime_ns == seen.st_atime_ns
    write(here, b"second")
    assert there.read_bytes() == b"second"
    assert os.stat(there).st_atime_ns > os.stat(there).st_mtime_ns
    os.listdir(pair[1])
    assert os.stat(pair[1]).st_atime_ns > os.stat(pair[1]).st_mtime_ns


# --- removed files and free space ------------------------------------------------------------


def test_an_open_file_outlives_its_name_on_both_mounts(pair):
    here, there = (directory / "file" for directory in pair)
    write(here, b"content")
    with open(here, "r+b", 0) as first, open(there, "r+b", 0) as second:
        os.unlink(there)
        first.write(b"CON")
        os.fsync(first.fileno())
        assert os.pread(second.fileno(), 10, 3) == b"tent"
        os.fchmod(first.fileno(), 0o600)
        os.ftruncate(first.fileno(), 2)
        assert os.fstat(first.fileno()).st_size == 2
        assert os.fstat(first.fileno()).st_nlink == 0
        assert link_open_file(first.fileno(), pair[0] / "back", by_proc=True) == "ENOENT"
    assert failed(os.stat, there) == "ENOENT"


def test_operations_in_a_remotely_removed_directory(pair):
    is_nfs = os.getxattr(pair[0], "user.tidefs.mode").strip() == b"nfs"
    errors = {"ENOENT", "ESTALE"} if is_nfs else {"ENOENT"}  # posix.md, "removed files"
    here, there = (directory / "folder" for directory in pair)
    here.mkdir()
    descriptor = os.open(here, os.O_RDONLY)
    there.rmdir()
    try:
        assert failed(os.mkdir, "x", dir_fd=descriptor) in errors
        assert os.listdir(descriptor) == []
        assert os.fstat(descriptor).st_nlink == 0
    finally:
        os.close(descriptor)


def test_df(here):
    space = os.statvfs(here)
    assert 0 < space.f_bavail <= space.f_bfree <= space.f_blocks
    assert 0 < space.f_favail <= space.f_ffree < space.f_files
    assert (space.f_namemax, space.f_bsize, space.f_frsize) == (255, 4096, 4096)
    for option in ("-h", "-i"):
        said = subprocess.run(["df", option, here], check=True, capture_output=True, text=True)
        assert "%" in said.stdout.splitlines()[1]


# --- large directories -----------------------------------------------------------------------


def test_a_listing_while_the_directory_changes(pair):
    here, there = pair
    names = {f"stays-{at}" for at in range(600)} | {f"goes-{at}" for at in range(600)}
    for name in names:
        os.close(os.open(here / name, os.O_CREAT))
    seen = []
    with os.scandir(there) as entries:
        for entry in entries:
            seen.append(entry.name)
            if len(seen) % 3 == 0:
                (here / f"comes-{len(seen)}").touch()
            going = here / f"goes-{len(seen)}"
            if going.exists():
                going.unlink()
    assert len(seen) == len(set(seen)), "none twice"
    assert {name for name in seen if name.startswith("stays")} == {
        name for name in names if name.startswith("stays")
    }


def test_removing_while_listing(here):
    for at in range(1100):
        os.close(os.open(here / f"{at}", os.O_CREAT))
    with os.scandir(here) as entries:
        for entry in entries:
            os.unlink(entry.path)
    assert os.listdir(here) == []
