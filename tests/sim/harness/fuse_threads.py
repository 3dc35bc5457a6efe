"""Threads that send FUSE requests to the real dispatcher of a simulated mount. No cache is between
them, and all names are in the root directory."""

import os
from itertools import count

import trio
from tidefs.client.fuse.directory_modes import serve
from tidefs.client.fuse.dispatch import Dispatcher
from tidefs.client.fuse.notifications import KernelNotifier
from tidefs.client.fuse.protocol import structures as s
from tidefs.client.fuse.protocol.opcodes import F_UNLCK, F_WRLCK, WRITE_LOCKOWNER, Opcode
from tidefs.client.fuse.served_mode import ServedMode
from tidefs.fs.ids import ROOT
from tidefs.tests.client.fuse.idle import idle_dispatcher

FIRST_PID = 1 << 23
"""No real process has such an id."""


class Connection:
    """The kernel's end of the device."""

    def __init__(self, vfs):
        self.dispatcher = Dispatcher(self, vfs.counters, lambda buffer: None)
        self.dispatcher.nursery = self.dispatcher.outliving = vfs.core.nursery
        self._replies = {}
        self._uniques = count(2, 2)

    def send(self, reply):
        reply = reply if isinstance(reply, bytes) else b"".join(reply)
        self._replies.pop(s.OUT_HEADER.unpack_from(reply)[2]).send_nowait(reply)
        return True

    async def call(self, pid, opcode, node, body):
        unique, length = next(self._uniques), s.IN_HEADER.size + len(body)
        self._replies[unique], replies = trio.open_memory_channel(1)
        header = s.IN_HEADER.pack(length, opcode, unique, node, 1000, 1000, pid, 0, 0)
        self.dispatcher.handle(memoryview(bytearray(header + body)), length)
        reply = await replies.receive()
        if number := -s.OUT_HEADER.unpack_from(reply)[1]:
            raise OSError(number, os.strerror(number))
        return reply


class Notifications(KernelNotifier):
    """Collects the notifications to the kernel."""

    def __init__(self, *, can_expire=True):
        super().__init__(-1, idle_dispatcher())
        self.can_expire, self.sent = can_expire, []

    async def send_from_thread(self, wanted, send=None):
        self.sent += wanted


def processes(user, pids=(FIRST_PID, FIRST_PID + 1), caches=None):
    """Processes on the mount of ``user``."""
    connection, caches = Connection(user.vfs), caches or Notifications()
    serve(ServedMode(user.vfs, caches, connection.dispatcher))
    return [Thread(connection, pid) for pid in pids]


class Thread:
    """The only thread of a process. An open file is its inode and its handle."""

    def __init__(self, connection, pid):
        self._connection = connection
        self._pid = pid

    def call(self, opcode, node, body=b""):
        return self._connection.call(self._pid, opcode, node, body)

    async def lookup(self, name):
        return s.ENTRY_REPLY.unpack(await self.call(Opcode.LOOKUP, ROOT, name + b"\0"))[3]

    async def open_inode(self, inode, flags):
        reply = await self.call(Opcode.OPEN, inode, s.OPEN_IN.pack(flags, 0))
        return inode, s.OPEN_REPLY.unpack(reply)[3]

    async def open(self, name, flags=os.O_RDWR):
        return await self.open_inode(await self.lookup(name), flags)

    async def mkdir(self, name):
        await self.call(Opcode.MKDIR, ROOT, s.MKDIR_IN.pack(0o755, 0) + name + b"\0")

    async def unlink(self, name):
        await self.call(Opcode.UNLINK, ROOT, name + b"\0")

    async def rename(self, name, new):
        await self.call(Opcode.RENAME, ROOT, s.RENAME_IN.pack(ROOT) + name + b"\0" + new + b"\0")

    async def read(self, file, length):
        reply = await self.call(Opcode.READ, file[0], s.READ_IN.pack(file[1], 0, length, 0, 0, 0))
        return reply[s.OUT_HEADER.size :]

    async def write(self, file, data):
        fields = s.WRITE_IN.pack(file[1], 0, len(data), WRITE_LOCKOWNER, self._pid, 0)
        await self.call(Opcode.WRITE, file[0], fields + data)

    async def fsync(self, file):
        await self.call(Opcode.FSYNC, file[0], s.FSYNC_IN.pack(file[1], 0))

    async def lock(self, file, kind=F_WRLCK):
        fields = s.LK_IN.pack(file[1], self._pid, 0, 99, kind, self._pid, 0)
        await self.call(Opcode.SETLKW, file[0], fields)

    async def unlock(self, file):
        await self.lock(file, F_UNLCK)

    async def close(self, file):
        try:
            await self.call(Opcode.FLUSH, file[0], s.FLUSH_IN.pack(file[1], self._pid))
        finally:
            await self.call(Opcode.RELEASE, file[0], s.RELEASE_IN.pack(file[1], 0, 0, 0))
