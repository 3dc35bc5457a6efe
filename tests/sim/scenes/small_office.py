"""An office and a ``coda`` laptop on a slow link, with a small volume."""

import os

import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import ConnectionPhase
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB, LOCK_END
from tidefs.fs.messages.volumes import CreateVolume, Settings, SetVolume

from ..harness.slow_link import SlowLink
from ..harness.stage import play
from .scene_steps import administer
from .slow_laptop import until

WHOLE = LockRange(True, 0, LOCK_END, 1)
LARGE = b"x" * 200 * KIB


def names(path):
    return tuple(path.encode().split(b"/"))


async def put(user, path, data, flags=os.O_TRUNC):
    try:
        file = await user.open(names(path), os.O_WRONLY | flags)
    except TideError:
        file = await user.create(names(path), 0o644, exclusive=False)
    await file.write(0, data)
    await file.close()


async def save(user, path, data):
    await put(user, f"{path}.new", data)
    await user.rename(names(f"{path}.new"), names(path), 0)


async def get(user, path):
    return (await user.read_all(names(path)))[1]


async def listed(user, path):
    return {one.name.decode() for one in await user.entries(names(path))}


async def can_lock(user, path, process=9):
    file = await user.open(names(path))
    try:
        await file.lock(process, WHOLE, wait=False, flock=True)
    except TideError as error:
        if error.code is not Code.WOULD_BLOCK:
            raise
        return False
    finally:
        await file.close()
    return True


class Site:
    """An office, and a laptop that has cached the directory `d` and the small volume `small`."""

    async def start(self, stage):
        self.stage, network = stage, stage.cluster.network
        self.link = network.slow_links["laptop"] = SlowLink(network, "laptop", 125_000, 0.02)
        self.office = await stage.mount("office")
        quota = Settings(bytes_max=100 * KIB)
        self.small = await administer(
            stage, CreateVolume("small", ROOT, b"small", 0o777, 0, 0, quota)
        )
        await self.office.mkdir(names("d"), 0o777)
        self.laptop = await stage.mount("laptop", "coda")
        self.parts = stage.cluster.mounts["laptop"].disconnection
        for path in ("d/n", "d/lock", "d/log", "small/n", "small/lock"):
            await put(self.office, path, b"0")
            await get(self.laptop, path)
        await trio.sleep(5)

    async def reaches(self, phase, within_s=30):
        with trio.fail_after(within_s):
            await until(lambda: self.parts.servers.connectivity.phase is phase)

    async def fill(self):
        self.parts.order(Order.DISCONNECT)
        await put(self.laptop, "small/large", LARGE)
        self.parts.order(Order.NONE)
        await self.reaches(ConnectionPhase.BACKGROUND)

    async def make_space(self):
        await administer(
            self.stage, SetVolume(self.small.root, Settings(bytes_max=10 * len(LARGE)))
        )
        await self.reaches(ConnectionPhase.CONNECTED)
        assert await get(self.office, "small/large") == LARGE
        assert self.parts.local.conflicts.is_empty


def run(scene):
    async def whole(stage):
        await (site := Site()).start(stage)
        await scene(site)

    play(whole)
