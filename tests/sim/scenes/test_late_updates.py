"""A mount learns of a remote change while its own change is unsent. The merge must
be as private as if it had not (`client/coda/tree/late_updates.py`)."""

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.limits import READDIR_ENTRIES_MAX

from ..harness.stage import play
from .trips import contents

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


class Machines:
    """An office and a laptop that has cached its tree."""

    @classmethod
    async def start(cls, stage, order):
        self = cls()
        self.office, self.laptop = await stage.mount("office"), await stage.mount("laptop", "coda")
        self.parts = stage.cluster.mounts["laptop"].disconnection
        for path, mode in (PRIVATE, 0o700), (INNER, 0o755), (PUBLIC, 0o755):
            await self.office.mkdir(path, mode)
        await (await self.office.create(FILE, 0o644)).close()
        await self.look()
        self.parts.order(order)
        await trio.sleep(1)
        return self

    async def look(self):
        return [one async for one in contents(self.laptop)]

    async def learn(self, remote):
        """Let the laptop see a change of the office."""
        await remote(self.office)
        await self.office.sync_directory(())
        self.parts.order(Order.WEAK)
        for _ in range(5):
            await trio.sleep(1)
            await self.look()

    async def connect(self):
        self.parts.order(Order.NONE)
        while self.parts.servers.state is not State.CONNECTED:
            await self.parts.servers.changed.wait()

    async def result(self):
        """For each file with the secret, whether it is public; and the number of conflicts."""
        await self.connect()
        await self.laptop.sync_directory(())
        assert not self.parts.local.tree.late
        secrets = [
            is_public async for data, is_public in contents(self.office) if data == b"secret"
        ]
        return secrets, len(list(self.parts.local.conflicts.all()))


def merged(local, remote, order, *, is_seen_first=False):
    result = []

    async def scene(stage):
        both = await Machines.start(stage, order)
        if is_seen_first:  # the log must not be empty
            await both.laptop.change(PUBLIC, NewAttributes(mode=0o775))
        else:
            await local(both.laptop)
        await both.learn(remote)
        assert both.parts.local.log
        if is_seen_first:
            await local(both.laptop)
        result.extend(await both.result())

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


EXPOSURES = [open_directory, move_directory, move_file, link_file]


@pytest.mark.parametrize("remote", EXPOSURES)
@pytest.mark.parametrize("is_learned", [True, False])
@pytest.mark.parametrize("closes_connected", [True, False])
@pytest.mark.parametrize("has_log", [True, False])
def test_a_secret_in_an_open_file_stays_private(remote, is_learned, closes_connected, has_log):
    async def scene(stage):
        both = await Machines.start(stage, Order.DISCONNECT)
        if has_log:  # the tree ignores replies about the directory until this is sent
            await both.laptop.mkdir((*PRIVATE, b"other"), 0o700)
        file = await both.laptop.open(FILE)
        await file.write(0, b"secret")
        await (both.learn(remote) if is_learned else remote(both.office))
        if closes_connected:
            await both.connect()
        await file.close()
        is_public, conflicts = await both.result()
        assert is_public == [False]
        assert conflicts

    play(scene)


def test_an_open_private_file_is_published_at_its_close():
    async def scene(stage):
        both = await Machines.start(stage, Order.DISCONNECT)
        file = await both.laptop.open(FILE)
        await file.write(0, b"secret")
        await both.learn(lambda user: user.change(PUBLIC, NewAttributes(mode=0o777)))
        assert await both.result() == ([], 0)
        await file.close()
        assert await both.result() == ([False], 0)

    play(scene)


@pytest.mark.parametrize("is_learned", [True, False])
def test_a_later_write_retains_the_protection_that_it_has_seen(is_learned):
    async def scene(stage):
        both = await Machines.start(stage, Order.WEAK)
        await both.learn(open_directory)
        file = await both.laptop.open(FILE)
        await file.write(0, b"public")
        await file.close()
        await both.learn(lambda user: user.change(PRIVATE, NewAttributes(mode=0o700)))
        await write(both.laptop)
        await (both.learn(open_directory) if is_learned else open_directory(both.office))
        is_public, conflicts = await both.result()
        assert is_public == [False]
        assert conflicts

    play(scene)


def test_a_later_write_does_not_publish_an_earlier_one():
    async def scene(stage):
        both = await Machines.start(stage, Order.WEAK)
        await write(both.laptop)
        await both.learn(open_directory)
        await write(both.laptop)
        is_public, _ = await both.result()
        assert is_public == [False]

    play(scene)


@pytest.mark.parametrize("others", [1, READDIR_ENTRIES_MAX])
def test_a_retained_entry_hides_no_other_from_the_listing(others):
    """The tree retains the old name of a moved directory that has unsent changes below it."""

    async def scene(stage):
        both = await Machines.start(stage, Order.NONE)
        for number in range(others):
            await both.office.mkdir((*PRIVATE, b"%d" % number), 0o755)
        before = [entry.name for entry in await both.laptop.entries(PRIVATE)]
        both.parts.order(Order.WEAK)
        await write(both.laptop)
        await move_directory(both.office)
        await trio.sleep(3)
        assert both.parts.local.log
        names = [entry.name for entry in await both.laptop.entries(PRIVATE)]
        assert set(before) - set(names) <= {b"inner"}

    play(scene)
