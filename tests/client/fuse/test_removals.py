"""Kernel invalidations around the removal of a name."""

from types import SimpleNamespace

import pytest
from tidefs.client.fuse.operations import table_of
from tidefs.client.fuse.protocol.opcodes import Opcode
from tidefs.fs.errors import Code, TideError
from tidefs.tests.client.fuse.idle import idle_mode

DIRECTORY = 7


@pytest.mark.parametrize(
    ("code", "doubted"),
    [(Code.NOT_EMPTY, []), (Code.NO_ENTRY, []), (Code.TIMED_OUT, [(DIRECTORY, b"name")])],
)
async def test_a_dentry_is_expired_only_if_it_may_have_been_removed(code, doubted):
    async def refuse(*arguments):
        raise TideError(code, "asked for")

    served = idle_mode(SimpleNamespace(rmdir=refuse), leases=True)
    expired = []
    served.coherence.expire_names = expired.extend
    header = (0, Opcode.RMDIR, 0, DIRECTORY, 0, 0, 0, 0, 0)
    with pytest.raises(TideError):
        await table_of(served)[Opcode.RMDIR].call(header, (b"name",))
    assert expired == doubted
