"""After any offline work and reintegration, the servers have the client's tree."""

import itertools
import random
from contextlib import suppress

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.reintegration import sender
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import TideError
from tidefs.fs.limits import KIB
from tidefs.fs.messages.meta import RenameFlags
from tidefs.tests.client.disconnected.offline import tree_of
from tidefs.tests.client.reintegration.conftest import laptops
from tidefs.tests.depth import deep

NAMES = ["a", "b", "c"]
DIRECTORIES = ["", "/a", "/b", "/a/a"]
LARGE = b"0123456789abcdef" * 2 * KIB
KINDS = (
    "write",
    "write",
    "write",
    "replace",
    "replace",
    "mkdir",
    "rename",
    "rename",
    "exchange",
    "link",
    "unlink",
    "unlink",
    "rmdir",
    "chmod",
    "utime",
    "symlink",
)


class Worker:
    """An application that performs random operations."""

    def __init__(self, laptop, draw):
        self.laptop = laptop
        self.user = laptop.user
        self.draw = draw

    def path(self):
        return f"{self.draw.choice(DIRECTORIES)}/{self.draw.choice(NAMES)}"

    async def step(self, kinds=KINDS):
        kind, path, other = self.draw.choice(kinds), self.path(), self.path()
        data = b"%d" % self.draw.randrange(1_000) if self.draw.random() < 0.9 else LARGE
        with suppress(TideError):
            await getattr(self, kind)(path, other, data)

    async def write(self, path, other, data):
        with suppress(TideError):
            if (await self.user.look(names(path))).kind is Kind.DIRECTORY:
                return  # the kernel never opens a directory for writing
        await self.laptop.put(path, data)

    async def replace(self, path, other, data):
        await self.laptop.put(f"{path}.new", data)
        await self.user.rename(names(f"{path}.new"), names(path), 0)

    async def mkdir(self, path, other, data):
        await self.user.mkdir(names(path), 0o755)

    async def rename(self, path, other, data):
        await self.user.rename(names(path), names(other), 0)

    async def exchange(self, path, other, data):
        await self.user.rename(names(path), names(other), int(RenameFlags.EXCHANGE))

    async def link(self, path, other, data):
        await self.user.link(names(path), names(other))

    async def unlink(self, path, other, data):
        await self.user.unlink(names(path))

    async def rmdir(self, path, other, data):
        await self.user.rmdir(names(path))

    async def symlink(self, path, other, data):
        await self.user.symlink(names(path), data[:100])

    async def chmod(self, path, other, data):
        await self.user.change(names(path), NewAttributes(mode=0o600 | len(data)))

    async def utime(self, path, other, data):
        await self.user.change(names(path), NewAttributes(atime_ns=len(data), mtime_ns=7))


def names(path):
    return tuple(name.encode() for name in path.split("/") if name)


@pytest.mark.parametrize("at_once", [4, 256])
async def test_the_servers_have_what_this_machine_had(autojump_clock, monkeypatch, at_once):
    monkeypatch.setattr(sender, "CHANGES_MAX", at_once)
    for seed in range(deep(10)):
        async with laptops("anna") as (anna,):
            worker = Worker(anna, random.Random(seed))
            for _ in range(20):
                await worker.step()
            for _ in range(2):
                await anna.leave()
                for _ in range(40):
                    await worker.step()
                here, content = tree_of(anna.local.tree.state), await anna.tree()
                await anna.come_back()
                assert not anna.conflicts(), seed
                assert await anna.tree() == content, seed
                there = tree_of(anna.cluster.state)
                assert there == here, seed


async def test_the_servers_get_the_local_tree_despite_kills(autojump_clock, monkeypatch):
    """The client is killed both during offline work and during reintegration."""
    monkeypatch.setattr(sender, "CHANGES_MAX", 10)
    for seed in range(deep(10)):
        draw = random.Random(seed)
        async with laptops("anna") as (anna,):
            for _ in range(15):
                await Worker(anna, draw).step()
            await anna.leave()
            for _ in range(2):
                for _ in range(20):
                    await Worker(anna, draw).step()
                anna.kill()
                await anna.start()
                anna.servers.connectivity.order = Order.DISCONNECT
                anna.servers.connection.decide()
            here, content = tree_of(anna.local.tree.state), await anna.tree()
            for _ in range(3):
                anna.servers.connectivity.order = Order.NONE
                await trio.sleep(1 + draw.random() / 3)
                anna.kill()
                await anna.start()
            await anna.come_back()
            assert not anna.conflicts(), seed
            assert await anna.tree() == content, seed
            assert without_times(tree_of(anna.cluster.state)) == without_times(here), seed


async def edit(laptop, draw, number, kind=None):
    """Save, remove or rename the document as an editor does. Create it if it is missing."""
    data = b"%03d" % number * (draw.choice([100, 300, 7_000]) + number)
    kind = kind or draw.choice(["overwrite", "overwrite", "replace", "replace", "remove", "rename"])
    try:
        await laptop.get("/doc")
    except TideError:
        kind = "create"
    if kind == "create":
        await laptop.put("/doc", data)
    elif kind == "overwrite":
        file = await laptop.user.open((b"doc",))
        await file.truncate(0)
        await file.write(0, data)
        await file.close()
    elif kind == "replace":
        await laptop.put(f"/doc.{number}", data)
        await laptop.move(f"/doc.{number}", "/doc")
    elif kind == "remove":
        await laptop.remove("/doc")
    else:
        await laptop.move("/doc", f"/doc.{number}")


async def test_two_clients_that_edit_one_document_agree_after_reintegration(autojump_clock):
    for seed in range(deep(60)):
        draw, numbers = random.Random(seed), itertools.count()
        async with laptops("anna", "bert") as (anna, bert):
            await edit(bert, draw, next(numbers))
            for _ in range(2):
                await anna.leave()
                for laptop in [anna] * draw.randint(1, 3) + [bert] * draw.randint(0, 2):
                    await edit(laptop, draw, next(numbers))
                if draw.random() < 0.6:
                    await edit(bert, draw, next(numbers), "rename")
                await anna.come_back()
                assert await anna.tree() == await bert.tree(), seed


def without_times(tree):
    """Drop the times: changes sent individually give directories the servers' time."""
    return {path: (kind, owner, *rest) for path, (kind, owner, _, *rest) in tree.items()}
