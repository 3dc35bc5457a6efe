"""The parts of scenes in which the mount c0 is cut off."""

import os
from contextlib import asynccontextmanager, contextmanager

import pytest
import trio
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import TideError
from tidefs.fs.limits import KIB, LOCK_END, SESSION_LEASE_MS

LAPSE_S = SESSION_LEASE_MS / 1000 + 2
"""After this time without contact, a session lease has ended."""
OUTAGE_S = 2 * SESSION_LEASE_MS / 1000
WHOLE = LockRange(exclusive=True, start=0, end=LOCK_END, pid=1)
A, B, LOCK = (b"a",), (b"b",), (b"lock",)
SIZES = [10, 40 * KIB]
APPEND = os.O_WRONLY | os.O_APPEND


@contextmanager
def cut_off(stage, host="c0", *, only_replies=False):
    """Hold the packets between a mount and the servers."""
    network = stage.cluster.network
    links = [(one.host, host) for one in stage.cluster.servers()]
    links += [] if only_replies else [link[::-1] for link in links]
    for link in links:
        network.block(*link, hold=True)
    yield
    for link in links:
        network.open(*link)


@asynccontextmanager
async def outage(stage, *, only_replies=False):
    """Cut c0 off, during the body and until its session has expired."""
    until_s = trio.current_time() + OUTAGE_S
    with cut_off(stage, only_replies=only_replies):
        yield
        await trio.sleep_until(until_s)


def line(letter, size):
    """Text of this size, which merges with other appended text."""
    return b"\n".rjust(size, letter)


async def contents(user, path):
    return (await user.read_all(path))[1]


async def error_of(call):
    with pytest.raises(TideError) as caught:
        await call
    return caught.value.code


async def save(user, path, data, mode=0o644):
    """Create a file, without a sync."""
    file = await user.create(path, mode)
    await file.write(0, data)
    await file.close()


async def write(user, path, data, flags=os.O_WRONLY, offset=0):
    file = await user.open(path, flags)
    await file.write(offset, data)
    await file.close()


async def tree_of(user, top=()):
    """The contents of each file by its path; None for a directory."""
    found = {}
    for entry in await user.entries(top):
        path = (*top, entry.name)
        if entry.attributes.kind is Kind.DIRECTORY:
            found |= {path: None} | await tree_of(user, path)
        else:
            found[path] = await contents(user, path)
    return found


def stay_alone(user):
    """Keep a mount from learning of its rivals, as if each first appeared during its outage. It
    then buffers the calls that can take a lock file."""
    rivals = user.vfs.core.metadata.claim_rule.rivals
    rivals.exist = False
    rivals.learn = lambda rivalry: None
    return user


async def buffering(stage, mode="strict", size=10, end=b""):
    """A mount with write leases on the root and on the synced files A, B and LOCK. ``end``: their
    last bytes."""
    user = stay_alone(await stage.mount("c0", mode))
    await trio.sleep(2)
    for name in (b"1", b"2", b"3"):
        await user.mkdir((name,), 0o755)
        await trio.sleep(0.5)
    await user.entries(())
    for path in (A, B, LOCK):
        file = await user.create(path, 0o644)
        await file.write(0, end.rjust(size, b"o"))
        await file.fsync()
        await file.close()
    await user.sync_directory(())
    return user
