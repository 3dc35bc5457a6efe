"""Runs the workload on real mounts."""

import ctypes
import errno
import os
import stat
from contextlib import ExitStack, contextmanager

import trio
from tidefs.fs.acl import ACCESS
from tidefs.tests.live_cluster import call
from tidefs.tests.three_users.model import Permissions
from tidefs.tests.three_users.system import Status, decode_acl
from tidefs.tests.three_users.workload import Workload

ROUNDS, STEPS = 5, 40

_library = ctypes.CDLL(None)


class RealProcess:
    """System calls with the file system identity of a user (setfsuid(2)), which also drops root's
    capabilities over files. Paths begin at a descriptor of the mount, because the user may not
    search the directories above it."""

    def __init__(self, top, user):
        self._top = top
        self._user = user

    @contextmanager
    def _as_user(self):
        gid, uid = _library.setfsgid(self._user.gid), _library.setfsuid(self._user.uid)
        umask = os.umask(0)
        try:
            yield
        finally:
            os.umask(umask)
            _library.setfsuid(uid)
            _library.setfsgid(gid)

    def _at(self, path):
        return "/".join((f"/proc/self/fd/{self._top}", ".", *path))

    @contextmanager
    def _opened(self, path, flags, mode=0):
        with self._as_user():
            descriptor = os.open(self._at(path), flags, mode)
            try:
                yield descriptor
            finally:
                os.close(descriptor)

    def _call(self, function, path, *arguments):
        with self._as_user():
            return function(self._at(path), *arguments)

    async def status(self, path):
        try:
            found = self._call(os.stat, path)
        except FileNotFoundError:
            return None
        try:
            acl = decode_acl(await self.get_xattr(path, ACCESS))
        except OSError as error:
            if error.errno != errno.ENODATA:
                raise
            acl = None
        permissions = Permissions(found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode), acl)
        return Status(permissions, found.st_ino, found.st_nlink)

    async def list(self, path):
        return self._call(os.listdir, path)

    async def read(self, path):
        with self._opened(path, os.O_RDONLY) as descriptor:
            return b"".join(iter(lambda: os.read(descriptor, 1 << 17), b""))

    async def get_xattr(self, path, name):
        return self._call(os.getxattr, path, name)

    async def create(self, path, mode, data):
        with self._opened(path, os.O_CREAT | os.O_EXCL | os.O_WRONLY, mode) as descriptor:
            assert os.write(descriptor, data) == len(data)

    async def write(self, path, offset, data):
        with self._opened(path, os.O_WRONLY) as descriptor:
            assert os.pwrite(descriptor, data, offset) == len(data)

    async def truncate(self, path, size):
        self._call(os.truncate, path, size)

    async def mkdir(self, path, mode):
        self._call(os.mkdir, path, mode)

    async def link(self, path, new_path):
        self._call(os.link, path, self._at(new_path))

    async def rename(self, path, new_path):
        self._call(os.rename, path, self._at(new_path))

    async def unlink(self, path):
        self._call(os.unlink, path)

    async def rmdir(self, path):
        self._call(os.rmdir, path)

    async def chmod(self, path, mode):
        self._call(os.chmod, path, mode)

    async def chown(self, path, owner):
        self._call(os.chown, path, *owner)

    async def set_xattr(self, path, name, value):
        self._call(os.setxattr, path, name, value)


class RealSystem:
    is_real = True

    def __init__(self, points, descriptors):
        self._points = points
        self._descriptors = descriptors

    def process(self, mount, user):
        return RealProcess(self._descriptors[mount], user)

    async def sync(self):
        for descriptor in self._descriptors:
            os.fsync(descriptor)

    async def create_snapshot(self, mount, path, name):
        await self.command(mount, "snapshot create", path, name)

    async def remove_snapshot(self, mount, path, name):
        await self.command(mount, "snapshot remove --yes", path, name)

    async def command(self, mount, words, path, *arguments):
        return call(*words.split(), self._points[mount].joinpath(*path), *arguments).stdout


def run_on(points, seed, system=RealSystem):
    """Run and return the workload."""

    async def work(workload):
        await workload.prepare()
        await workload.begin_trash()
        for _ in range(ROUNDS):
            for _ in range(STEPS):
                await workload.step()
            await workload.check()

    with ExitStack() as stack:
        descriptors = [os.open(point, os.O_DIRECTORY) for point in points]
        for descriptor in descriptors:
            stack.callback(os.close, descriptor)
        workload = Workload(system(points, descriptors), seed)
        trio.run(work, workload)
    return workload
