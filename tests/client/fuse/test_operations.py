"""FUSE operations with unusual requests and replies."""

import os
import subprocess
from types import SimpleNamespace

import pytest
import trio
from tidefs.client.fuse.callers import uptime_s
from tidefs.client.fuse.operations import table_of
from tidefs.client.fuse.protocol.opcodes import OPEN_KILL_SUIDGID, Opcode
from tidefs.client.servers.future import settled
from tidefs.client.vfs.interface import Caller
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.tests.client.fuse.idle import idle_mode
from tidefs.tests.mount.memory_file_system import MemoryFileSystem

ROOT = 1
OWNER, OTHER = Caller(1000, 0, 0, 0), 2000


def table(file_system):
    return table_of(idle_mode(file_system))


def test_a_directory_opened_for_an_abandoned_request_is_closed() -> None:
    file_system = MemoryFileSystem()
    opened = file_system.opendir(1)
    lost = table(file_system)[Opcode.OPENDIR].undo
    assert lost is not None
    lost(opened)
    assert not file_system.handles


def create(file_system, name, uid, mode):
    """Send CREATE with O_TRUNC, as a caller that may not preserve set-user-ID."""
    header = (0, Opcode.CREATE, 0, ROOT, uid, 0, 0, 0, 0)
    arguments = (os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode, 0, OPEN_KILL_SUIDGID, name)
    return table(file_system)[Opcode.CREATE].call(header, arguments)


async def test_create_clears_setuid_when_it_truncates_an_existing_file() -> None:
    file_system = MemoryFileSystem()
    file_system.put(ROOT, b"there", file_system.new(Kind.FILE, 0o4755, OWNER))
    known, _ = await settled(create(file_system, b"there", OTHER, 0o100644))
    assert known.attributes.mode == file_system.child(ROOT, b"there").mode == 0o755
    known, _ = create(file_system, b"new", OTHER, 0o104755)
    assert known.attributes.mode == 0o4755, "he has just given it these"


async def test_the_file_is_closed_if_setuid_cannot_be_cleared() -> None:
    file_system = MemoryFileSystem()
    file_system.put(ROOT, b"there", file_system.new(Kind.FILE, 0o4755, OWNER))

    def refuse(*arguments):
        raise TideError(Code.NO_SPACE, "full")

    file_system.setattr = refuse
    with pytest.raises(TideError, match="full"):
        await settled(create(file_system, b"there", OTHER, 0o100644))
    assert not file_system.handles


@pytest.mark.parametrize("is_unreported", [True, False])
def test_each_older_process_is_told_once_of_a_lost_change(is_unreported, wait_until) -> None:
    """Without OPENDIR, any process that existed at the loss may have had the directory open."""
    lost = TideError(Code.DEVICE_ERROR, "lost")
    unreported = [lost] * is_unreported

    def sync_directory(inode):
        if unreported:
            raise unreported.pop()

    def fails(process):
        header = (0, Opcode.FSYNCDIR, 0, ROOT, 0, 0, process, 0, 0)
        try:
            trio.run(settled, fsyncdir(header, (0, 0)))
        except TideError:
            return True
        return False

    vfs = SimpleNamespace(sync_directory=sync_directory)
    served = idle_mode(vfs, leases=True, opens_directories=False)
    fsyncdir = table_of(served)[Opcode.FSYNCDIR].call
    served.coherence.cached.inodes[ROOT].lookups = 1
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as older:
        served.coherence.lost([ROOT], lost)
        lost_s = uptime_s()
        wait_until(lambda: uptime_s() > lost_s + 0.02)
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as newer:
            processes = [os.getpid(), os.getpid(), older.pid, older.pid, newer.pid]
            assert [fails(one) for one in processes] == [True, False, True, False, False]
