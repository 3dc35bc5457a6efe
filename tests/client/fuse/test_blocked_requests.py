"""The requests that a predecessor passes on while its servers are unreachable."""

import errno
import struct

import trio
from tidefs.client.fuse import blocked_requests
from tidefs.client.fuse.blocked_requests import BlockedRequests
from tidefs.client.fuse.protocol.opcodes import Opcode
from tidefs.tests.client.fuse.test_dispatch import KNOWN, asked, served, until_quiet

MKDIR = struct.pack("=II", 0o755, 0) + b"made\0"


async def never(*arguments, **options):
    await trio.sleep_forever()


async def test_only_a_change_that_may_have_been_executed_fails():
    async with served() as old, served() as new:
        old.file_system.mkdir = never
        [lookup] = await asked(old, b"name")
        in_doubt = old.send(Opcode.MKDIR, MKDIR)
        await until_quiet()
        cut_off_s = trio.current_time()
        later = old.send(Opcode.MKDIR, MKDIR)
        old.lookup(b"now")  # it reuses the buffer of the others
        await until_quiet()
        assert not BlockedRequests(old.dispatcher, dict).export()
        records = BlockedRequests(old.dispatcher, lambda: {0: cut_off_s}).export()

        blocked_requests.resume(new.dispatcher, records)
        new.file_system.asked[b"name"].resolve(KNOWN)
        await until_quiet()
        assert dict(new.replies()) == {lookup: 0, in_doubt: errno.EIO, later: 0}
