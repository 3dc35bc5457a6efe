"""The system of tests/three_users, on simulated mounts."""

import os

from tidefs.client.vfs.interface import Caller, NewAttributes
from tidefs.fs import acl, permissions
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.messages.snapshots import CreateSnapshot, RemoveSnapshot
from tidefs.fs.messages.trash import Actor
from tidefs.tests.three_users.model import Permissions
from tidefs.tests.three_users.system import Status, decode_acl

from ..harness.user import User, settled

HOSTS = ("c0", "c1")
HOUR_S = 3_600


def raw(path):
    return tuple(name.encode() for name in path)


class Kernel:
    """One mount, and what was read from it since the last change. The vfs answers all users
    alike."""

    def __init__(self, user: User) -> None:
        self.user = user
        self.vfs = user.vfs
        self.inodes = {}
        self.contents = {}

    async def inode(self, path):
        """The attributes and the packed ACL of a path."""
        if path not in self.inodes:
            if path:
                parent, _ = await self.inode(path[:-1])
                known = await settled(self.vfs.lookup(parent.inode, path[-1].encode()))
            else:
                known = await settled(self.vfs.getattr(ROOT, None))
            self.inodes[path] = known.attributes, await self._acl(known.attributes.inode)
        return self.inodes[path]

    async def _acl(self, inode):
        try:
            return await settled(self.vfs.getxattr(inode, acl.ACCESS))
        except TideError as error:
            if error.code is not Code.NO_ATTRIBUTE:
                raise
            return None

    async def content(self, path, read):
        if path not in self.contents:
            self.contents[path] = await read(raw(path))
        return self.contents[path]


class SimulatedProcess:
    """Checks the permissions of reads as the kernel does. The workload makes only changes that are
    allowed."""

    def __init__(self, kernel, user):
        self._kernel = kernel
        self._mount = kernel.user
        self._user = permissions.User(user.uid, user.groups)
        self._caller = Caller(user.uid, user.gid, pid=7, umask=0)

    async def _check_readable(self, path):
        for depth in range(len(path) + 1):
            attributes, packed = await self._kernel.inode(path[:depth])
            wanted = permissions.READ if depth == len(path) else permissions.SEARCH
            if not permissions.permits(
                self._user, wanted, attributes, packed and acl.decode(packed)
            ):
                raise PermissionError(path)

    async def status(self, path):
        try:
            found, packed = await self._kernel.inode(path)
        except TideError as error:
            if error.code is not Code.NO_ENTRY:
                raise
            return None
        named = packed and decode_acl(packed)
        return Status(
            Permissions(found.uid, found.gid, found.mode, named), found.inode, found.links
        )

    async def list(self, path):
        await self._check_readable(path)
        entries = await self._kernel.content(path, self._mount.entries)
        return [one.name.decode() for one in entries if one.name not in (b".", b"..")]

    async def read(self, path):
        await self._check_readable(path)
        return (await self._kernel.content(path, self._mount.read_all))[1]

    async def get_xattr(self, path, name):
        attributes, _ = await self._kernel.inode(path)
        return await settled(self._kernel.vfs.getxattr(attributes.inode, name))

    async def create(self, path, mode, data):
        file = await self._mount.create(raw(path), mode, self._caller)
        await file.write(0, data)
        await file.close()

    async def write(self, path, offset, data):
        file = await self._mount.open(raw(path), os.O_WRONLY)
        await file.write(offset, data)
        await file.close()

    async def truncate(self, path, size):
        await self._mount.change(raw(path), NewAttributes(size=size))

    async def mkdir(self, path, mode):
        parent = (await self._mount.look(raw(path[:-1]))).inode
        await settled(self._kernel.vfs.mkdir(parent, path[-1].encode(), mode, self._caller))

    async def link(self, path, new_path):
        await self._mount.link(raw(path), raw(new_path))

    async def rename(self, path, new_path):
        names = *await self._entry(path), *await self._entry(new_path)
        await settled(self._kernel.vfs.rename(*names, 0, self._caller.uid))

    async def unlink(self, path):
        await settled(self._kernel.vfs.unlink(*await self._entry(path), Actor(0, self._caller.uid)))

    async def _entry(self, path):
        return (await self._mount.look(raw(path[:-1]))).inode, path[-1].encode()

    async def rmdir(self, path):
        await self._mount.rmdir(raw(path))

    async def chmod(self, path, mode):
        await self._mount.change(raw(path), NewAttributes(mode=mode))

    async def chown(self, path, owner):
        await self._mount.change(raw(path), NewAttributes(uid=owner.uid, gid=owner.gid))

    async def set_xattr(self, path, name, value):
        await self._mount.set_xattr(raw(path), name, value, 0)


class SimulatedSystem:
    is_real = False

    def __init__(self, mounts):
        self._kernels = [Kernel(User(one.vfs, (), only_reads=True)) for one in mounts]

    def process(self, mount, user):
        return SimulatedProcess(self._kernels[mount], user)

    async def sync(self):
        """The workload calls this between a change and a read."""
        for kernel in self._kernels:
            await kernel.user.sync_directory(())
            kernel.inodes.clear()
            kernel.contents.clear()

    async def call(self, mount, request):
        return await self._kernels[mount].vfs.core.meta.call(request)

    async def create_snapshot(self, mount, path, name):
        user = self._kernels[mount].user
        await user.sync_directory(raw(path))  # the servers may not have the directory yet
        directory = (await user.look(raw(path))).inode
        await self.call(mount, CreateSnapshot(directory, name.encode(), nonce=name.encode()))

    async def remove_snapshot(self, mount, path, name):
        directory = (await self._kernels[mount].user.look(raw(path))).inode
        await self.call(mount, RemoveSnapshot(directory, name.encode()))
