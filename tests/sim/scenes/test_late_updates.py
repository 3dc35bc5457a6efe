"""A mount learns of a remote change while its own change waits in the offline log. The merge must
be as private as if it had not (`client/coda/tree/late_updates.py`)."""

from contextlib import suppress

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import TideError

from ..harness.stage import play

PRIVATE, PUBLIC = (b"private",), (b"public",)
INNER = (*PRIVATE, b"inner")
FILE = (*INNER, b"file")


async def write(user, path=FILE):
    file = await user.open(path)
    await file.write(0, b"secret")
    await file.close()


async def create(user):
    file = await user.create((*INNER, b"new"), 0o644)
    await file.write(0, b"secret")
    await file.close()


async def open_directory(user):
    await user.change(PRIVATE, NewAttributes(mode=0o755))


async def move_directory(user):
    await user.rename(INNER, (*PUBLIC, b"inner"), 0)


async def move_file(user):
    await user.rename(FILE, (*PUBLIC, b"file"), 0)


async def link_file(user):
    await user.link(FILE, (*PUBLIC, b"file"))


async def contents(user, path=(), *, is_public=True):
    """Yield the data of each file below a path, and whether all users can read it."""
    for entry in await user.entries(path):
        with suppress(TideError):  # a stale listing
            found = await user.look(below := (*path, entry.name))
            is_shown = is_public and bool(found.mode & 0o004)
            if found.kind is Kind.DIRECTORY:
                async for one in contents(user, below, is_public=is_shown):
                    yield one
            else:
                yield (await user.read_all(below))[1], is_shown


def merged(local, remote, order, *, is_seen_first=False):
    """For each file with the secret, whether it is public; and the number of conflicts."""
    result = []

    async def scene(stage):
        office, laptop = await stage.mount("office"), await stage.mount("laptop", "coda")
        parts = stage.cluster.mounts["laptop"].disconnection
        for path, mode in (PRIVATE, 0o700), (INNER, 0o755), (PUBLIC, 0o755):
            await office.mkdir(path, mode)
        await (await office.create(FILE, 0o644)).close()

        async def look():
            return [one async for one in contents(laptop)]

        await look()
        parts.order(order)
        await trio.sleep(1)
        if is_seen_first:
            await laptop.change(PUBLIC, NewAttributes(mode=0o775))  # so that the log is not empty
        else:
            await local(laptop)
        await remote(office)
        await office.sync_directory(())
        if order is Order.DISCONNECT:
            parts.order(Order.WEAK)
        for _ in range(5):
            await trio.sleep(1)
            await look()
        assert parts.local.log
        if is_seen_first:
            await local(laptop)
        parts.order(Order.NONE)
        while parts.servers.state is not State.CONNECTED:
            await parts.servers.changed.wait()
        result.append([is_public async for data, is_public in contents(office) if data])
        result.append(len(list(parts.local.conflicts.all())))
        assert not any(inode in parts.local.tree.late for inode in parts.local.tree.numbers(0, 99))

    play(scene)
    return tuple(result)


@pytest.mark.parametrize("order", [Order.WEAK, Order.DISCONNECT])
@pytest.mark.parametrize(
    ("local", "remote"),
    [
        (write, open_directory),
        (write, move_directory),
        (write, move_file),
        (write, link_file),
        (create, open_directory),
        (create, move_directory),
        (open_directory, write),
        (open_directory, create),
        (move_directory, write),
    ],
)
def test_a_secret_stays_private(local, remote, order):
    is_public, conflicts = merged(local, remote, order)
    assert is_public == [False]
    assert conflicts


@pytest.mark.parametrize(("local", "remote"), [(write, open_directory), (open_directory, write)])
def test_a_change_that_follows_the_update_is_no_conflict(local, remote):
    assert merged(local, remote, Order.WEAK, is_seen_first=True) == ([True], 0)
