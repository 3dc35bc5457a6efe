"""Kernel invalidations around the operations of a driver."""

from collections import defaultdict
from types import SimpleNamespace

import pytest
from tidefs.client.fuse.coherent_operations import keep_coherent
from tidefs.client.fuse.operations import Operation
from tidefs.client.fuse.protocol.opcodes import Opcode
from tidefs.client.fuse.protocol.requests import NODEID
from tidefs.fs.errors import Code, TideError

DIRECTORY, FILE = 7, 8


class Leases:
    """Records the dentries that are expired."""

    changing_thread = 0

    def __init__(self):
        self.cached = self.created_files = None
        self.doubted = []

    def begin_removal(self, thread, names):
        return lambda: None

    def lookups_done(self, thread):
        pass

    def forgotten(self, inodes):
        pass

    def expire_names(self, names):
        self.doubted += names


@pytest.mark.parametrize(
    ("code", "doubted"),
    [(Code.NOT_EMPTY, []), (Code.NO_ENTRY, []), (Code.TIMED_OUT, [(DIRECTORY, b"name")])],
)
async def test_a_dentry_is_expired_only_if_it_may_have_been_removed(code, doubted):
    async def refuse():
        raise TideError(code, "asked for")

    table = defaultdict(lambda: Operation(None, lambda header, arguments: refuse(), None))
    leases = Leases()
    keep_coherent(SimpleNamespace(by_opcode=table, forgets=[]), leases)
    header = [0] * 16
    header[NODEID] = DIRECTORY
    with pytest.raises(TideError):
        await table[Opcode.RMDIR].call(header, (b"name",))
    assert leases.doubted == doubted
