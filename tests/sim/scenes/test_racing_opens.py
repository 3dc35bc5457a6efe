"""Two threads of an ``nfs`` mount open a file that another mount has changed."""

import os
from mmap import PAGESIZE

import pytest
import trio
from tidefs.client.fuse.protocol.opcodes import Opcode, OpenReplyFlag
from tidefs.client.fuse.protocol.structures import OPEN_REPLY
from tidefs.client.modes import mode_named

from ..harness.linux import Linux
from ..harness.linux_connection import Connection, Sight
from ..harness.stage import play

PATH = (b"file",)
OLD, NEW = b"o" * PAGESIZE, b"n" * PAGESIZE


@pytest.mark.parametrize("delay_s", [0, 1])
def test_a_mapping_after_an_open_shows_closed_data(delay_s):
    """A reply without FOPEN_KEEP_CACHE is processed after ``delay_s``, and any other after
    0.1 s."""

    async def scene(stage):
        async def ask(opcode, *arguments):
            reply = await connection.ask(opcode, *arguments)
            if opcode is Opcode.OPEN:
                flags = OPEN_REPLY.unpack(reply)[4]
                await trio.sleep(0.1 if flags & OpenReplyFlag.KEEP_CACHE else delay_s)
            return reply

        async def open_and_load():
            connection.become_thread()
            found.append((await linux.load(await linux.open(PATH, os.O_RDONLY), 0))[:1])

        user, other = await stage.mount("k0", "nfs"), await stage.mount("c0", "nfs")
        connection = Connection(user.vfs, stage.nursery, "seed", Sight.STACKS, mode_named("nfs"))
        connection.step = trio.lowlevel.checkpoint
        connection.become_thread()
        linux, found = Linux(connection), []
        written = await other.create(PATH, 0o644)
        await written.write(0, OLD)
        await written.close()
        assert await linux.load(await linux.open(PATH, os.O_RDONLY), 0) == OLD
        written = await other.open(PATH)
        await written.write(0, NEW)
        await written.close()
        linux._ask = ask
        async with trio.open_nursery() as nursery:
            nursery.start_soon(open_and_load)
            nursery.start_soon(open_and_load)
        assert found == [b"n", b"n"]

    play(scene)
