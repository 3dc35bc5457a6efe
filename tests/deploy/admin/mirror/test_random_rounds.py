"""After random changes and kills, both snapshots are equal: by the Python API, and by rsync."""

import ctypes
import errno
import os
import random
import shutil
import signal
import subprocess

import pytest
from tidefs.fs.limits import CHUNK_BYTES
from tidefs.tests.deploy.admin.mirror.pairs import overwrite
from tidefs.tests.mount.posix import a_list

pytestmark = [
    pytest.mark.mount,
    pytest.mark.requires("users"),
]

SESSION_LEASE = "3s"
NAMES = [*"abcde", os.fsdecode(b"\xff\n%41"), "-r *", "x" * 255, ".being-restored-1", "source"]
SIZES = [0, 1, 100, 16_384, 16_385, 70_000, 400_000]
REFUSALS = {errno.EEXIST, errno.ENOTEMPTY, errno.EISDIR, errno.ENOTDIR, errno.EINVAL}
AT_FDCWD, RENAME_EXCHANGE = -100, 2


def change(top, rng):
    paths = sorted(top.rglob("*"))
    real = [one for one in paths if not one.is_symlink()]
    directory = rng.choice([top, *(one for one in real if one.is_dir() and len(str(one)) < 999)])
    new, files = directory / rng.choice(NAMES), [one for one in real if one.is_file()]
    size, offset = rng.choice(SIZES), rng.choice(SIZES)
    acl = a_list(USER_OBJ=7, USER=(5, rng.randrange(9)), GROUP_OBJ=5, MASK=5, OTHER=0)

    def write(path, mode):
        with open(path, mode) as file:
            file.seek(offset * rng.randrange(2))
            file.write(rng.randbytes(size))

    if not files:
        return write(new, "xb")
    file, one, other = rng.choice(files), rng.choice(paths), rng.choice(paths)
    owned = rng.choice([file, directory])
    swapped = AT_FDCWD, bytes(one), AT_FDCWD, bytes(other), RENAME_EXCHANGE
    punch = ["fallocate", "--punch-hole", f"-o{offset}", f"-l{size + 1}", file]
    steps = [
        *[lambda: write(new, "xb"), lambda: write(file, "r+b"), new.mkdir] * 2,
        *[lambda: one.rename(new), lambda: os.link(file, new)] * 2,
        *[lambda: shutil.rmtree(one) if one in real and one.is_dir() else one.unlink()]
        * (1 + len(paths) // 10),
        lambda: ctypes.CDLL(None).renameat2(*swapped),
        lambda: os.truncate(file, size),
        lambda: [os.truncate(file, length) for length in (size, file.stat().st_size)],
        lambda: subprocess.run(punch, check=True),
        lambda: new.symlink_to(f"nowhere{size}"),
        lambda: os.mkfifo(new),
        lambda: owned.chmod(rng.randrange(0o10000)),
        lambda: os.lchown(one, rng.randrange(3), rng.randrange(3)),
        lambda: os.utime(one, ns=(0, rng.randrange(10**18)), follow_symlinks=False),
        lambda: os.setxattr(owned, f"user.{rng.randrange(2)}", rng.randbytes(size % 7)),
        lambda: os.setxattr(owned, "system.posix_acl_access", acl),
        lambda: os.setxattr(directory, "system.posix_acl_default", acl),
        lambda: [os.removexattr(owned, name) for name in os.listxattr(owned)],
    ]
    return rng.choice(steps)()


def change_some(top, rng, count):
    for _ in range(count):
        try:
            change(top, rng)
        except OSError as error:
            if error.errno not in REFUSALS:
                raise


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(4))
def test_fifty_rounds(pair, seed):
    rng, kills = random.Random(seed), 0
    ours = pair.source.mount(f"ours{seed}", "--volume", "v")
    theirs = pair.target.mount(f"theirs{seed}", "--volume", "v")
    for number in range(1, 51):
        change_some(ours, rng, 12)
        if number % 4 == 0:
            run = pair.start(signal.SIGKILL, "", rng.randrange(30, 230))
            run.join()
            assert run.exitcode in (0, -signal.SIGKILL)
            kills += bool(run.exitcode)
            change_some(ours, rng, 4)
        if number % 7 == 0:
            pair.make_writable()
            change_some(theirs, rng, 4)
        pair.run("--keep=2", "--yes")
        pair.assert_equal(live=False)
        if number % 10 == 0:
            trees = [f"{one}/.snapshots/{pair.status()['snapshot']}/" for one in (ours, theirs)]
            assert subprocess.check_output(["rsync", "-naHAXc", "--delete", "-i", *trees]) == b""
            pair.verify()
    assert kills > 5
    pair.source.umount(ours)
    pair.target.umount(theirs)


def test_holes_of_whole_chunks_and_reserved_names(pair):
    with pair.ours() as fs, pair.theirs() as copy:
        for name in (".snapshots", ".trash"):
            fs.makedirs(f"/d/{name}/below")
        for size, offset in ((5, CHUNK_BYTES + 9), (0, CHUNK_BYTES), (0, 3), (CHUNK_BYTES + 1, 0)):
            fs.truncate("/d/small", size)
            overwrite(fs, "/d/small", offset, b"data")
            pair.run()
            pair.assert_equal()
            assert copy.stat("/d/small").st_blocks <= fs.stat("/d/small").st_blocks
