"""With ``-o append=close``, an append is an ordinary write of its session."""

import os

import pytest
import trio
from tidefs.client.modes import MODES
from tidefs.client.options import AppendTime, parse_options
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import TideError
from tidefs.tests.client.wholefile.file_calls import (
    RW,
    close,
    open_file,
    put,
    put_again,
    read,
    read_file,
)

APPEND = os.O_WRONLY | os.O_APPEND
LONG_S = 30


@pytest.mark.parametrize("flags", [APPEND, RW | os.O_APPEND, RW], ids=["a", "a+", "fcntl"])
@pytest.mark.parametrize(("merges", "early"), [(False, b"ab"), (True, b"abc")])
async def test_only_the_close_publishes_an_append(autojump_clock, on, flags, merges, early):
    async with on("afs", "afs", merges_appends=merges, fsync_publishes=False) as (first, second):
        await put(first, b"ab")
        handle = await open_file(first, flags=flags)
        await first.write(handle, 0, b"c", append=True)
        await first.fsync(handle, False)
        await trio.sleep(LONG_S)
        assert (await read_file(first), await read_file(second)) == (b"abc", early)
        await close(first, handle)
        assert await read_file(second) == b"abc"


@pytest.mark.parametrize("flags", [APPEND, RW | os.O_APPEND])
async def test_an_appender_retains_its_version_and_the_last_close_wins(autojump_clock, on, flags):
    async with on("afs", "afs", merges_appends=False) as (first, second):
        await put(first, b"ab")
        handle = await open_file(first, flags=flags)
        await put_again(second, b"another")
        reader = await open_file(first, flags=os.O_RDONLY)
        assert await read(first, reader) == b"another"
        await first.write(handle, 7, b"c", append=True)
        await close(first, handle)
        await close(first, reader)
        assert await read_file(second) == b"abc"


@pytest.mark.parametrize("by_open", [True, False], ids=["O_TRUNC", "ftruncate"])
async def test_only_the_close_publishes_the_truncation_of_an_appender(autojump_clock, on, by_open):
    async with on("afs", "afs", merges_appends=False) as (first, second):
        inode = await put(first, b"ab")
        handle = await open_file(first, flags=APPEND | os.O_TRUNC * by_open)
        if not by_open:
            await first.setattr(inode, NewAttributes(size=0), handle)
        await first.write(handle, 2, b"c", append=True)
        await trio.sleep(LONG_S)
        assert await read_file(second) == b"ab"
        await close(first, handle)
        assert await read_file(second) == b"c"


@pytest.mark.parametrize("mode", [None, *sorted(MODES.keys() - {"afs"})])
def test_the_option_needs_mode_afs(mode):
    with pytest.raises(TideError, match=r"append=close: only mode afs .* --mode afs"):
        parse_options(["append=close"], mode=mode)
    assert parse_options(["append=prompt"], mode=mode) == parse_options([], mode=mode)


def test_the_values_of_the_option():
    assert parse_options(["mode=session,append=close"]).append_time is AppendTime.CLOSE
    with pytest.raises(TideError, match="append=never: the values are prompt, close"):
        parse_options(["append=never"], mode="afs")
