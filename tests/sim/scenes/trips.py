"""An office and a laptop that hoards its trees, and commands that change their files."""

import os
from contextlib import suppress

import trio
from tidefs.client.client import Disconnection
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB

from ..harness.checkers.disconnection import met_servers
from ..harness.stage import Stage
from ..harness.user import User

Files = dict[str, bytes | None]
"""The contents by path; None: a directory."""
LARGE = b"large" * 8 * KIB
SETTLED_S = 15


def at(path: str) -> tuple[bytes, ...]:
    return tuple(path.encode().split(b"/"))


async def write(user: User, path: str, content: bytes) -> None:
    try:
        file = await user.open(at(path), os.O_RDWR | os.O_TRUNC)
    except TideError as error:
        if error.code is not Code.NO_ENTRY:
            raise
        file = await user.create(at(path), 0o644, exclusive=False)
    if content:
        await file.write(0, content)
    await file.close()


async def shell(user: User, script: str) -> None:
    """Run commands that are separated by semicolons."""
    for command in filter(None, script.split("; ")):
        match command.split():
            case ["write", path, text]:
                await write(user, path, text.encode())
            case ["save", path, text]:
                await shell(user, f"write {path}.tmp {text}; mv {path}.tmp {path}")
            case ["mv", path, new]:
                await user.rename(at(path), at(new), 0)
            case ["ln", path, new]:
                await user.link(at(path), at(new))
            case ["rm", path]:
                await user.unlink(at(path))
            case ["rmdir", path]:
                await user.rmdir(at(path))
            case ["mkdir", path]:
                await user.mkdir(at(path), 0o755)
            case ["chmod", path]:
                await user.change(at(path), NewAttributes(mode=0o600))
            case _:
                raise AssertionError(command)


async def files(user: User, top: str = "p", *, reads: bool = True, skips: str = "/") -> Files:
    found: Files = {}
    for entry in await user.entries(at(top)):
        path = f"{top}/{entry.name.decode()}"
        if entry.attributes.kind is Kind.DIRECTORY:
            found |= {path: None} | await files(user, path, reads=reads)
        elif reads and not path.startswith(skips):
            attributes, found[path] = await user.read_all(at(path))
            assert attributes.links, path
    return found


async def read(user: User, path: str) -> bytes:
    return (await user.read_all(at(path)))[1]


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


class Trip:
    """An office, and a laptop that hoards the trees p and q, and one single file."""

    def __init__(self, stage: Stage, office: User, laptop: User) -> None:
        self.stage, self.office, self.laptop = stage, office, laptop

    @property
    def parts(self) -> Disconnection:
        found = self.stage.cluster.mounts["laptop"].disconnection
        assert found is not None
        return found

    async def cut(self, *, kills: bool = False) -> None:
        if kills:
            self.stage.kill("laptop")
            return await self.restart_offline()
        self._block()
        return await self._wait_disconnected()

    async def restart_offline(self, *, power_loss: str = "") -> None:
        """Mount the disk of the killed laptop. ``power_loss``: see ``Stage.mount``."""
        self._block()
        self.laptop = await self.stage.mount(
            "laptop", "coda", keeps_disk=True, power_loss=power_loss
        )
        await self._wait_disconnected()

    def _block(self) -> None:
        for server in self.stage.cluster.servers():
            self.stage.cluster.network.block("laptop", server.host, hold=False)
            self.stage.cluster.network.block(server.host, "laptop", hold=False)

    async def _wait_disconnected(self) -> None:
        while self.parts.servers.state is not State.DISCONNECTED:
            await self.parts.servers.changed.wait()

    async def fetch(self, top: str = "p") -> None:
        """Cache a tree as a walk does, so that no program has read it."""
        for entry in await self.laptop.entries(at(top)):
            if entry.attributes.kind is Kind.DIRECTORY:
                await self.fetch(f"{top}/{entry.name.decode()}")
            else:
                await self.parts.hoard.refresher.file(entry.attributes.inode)

    def mend(self) -> None:
        for link in self.stage.cluster.network.blocked():
            self.stage.cluster.network.open(*link)

    async def come_back(self) -> None:
        """Reconnect, and check that the hoard catches up by itself and releases old versions."""
        self.mend()
        self.parts.order(Order.NONE)
        await met_servers(self.stage.cluster, "laptop")
        await trio.sleep(SETTLED_S)
        assert not self.parts.containers.index.with_earlier_versions()
        self.parts.order(Order.DISCONNECT)
        assert await files(self.laptop) == await files(self.office)

    @property
    def conflicts(self) -> list[str]:
        return [one.path for _, one in self.parts.local.conflicts.all()]
