"""Moves of the volume at /v. The scene sends the reports of the other cluster."""

from itertools import count

import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.phases import State
from tidefs.fs.ids import ROOT
from tidefs.fs.messages import referrals
from tidefs.fs.messages.referrals import Contact, Coordinator, Location, Phase
from tidefs.fs.messages.volumes import CreateVolume, RemoveVolume, Settings, VolumeState

from ..harness.limited_access import limit
from ..harness.stage import Stage, play
from ..harness.user import CALLER, User
from .scene_steps import administer, tables, until
from .trips import LARGE, Trip, shell, write

AWAY = Location(Contact("other", ["tcp:other:1"], False), "v", 2)


class Moving(Trip):
    """An office, a laptop, and the administrator."""

    def __init__(self, stage: Stage, office) -> None:
        super().__init__(stage, office, office)
        self.root = 0
        self._ids = count(1)
        self._home = Contact(tables(stage).totals.cluster, stage.cluster.addresses(), False)

    async def call(self, request):
        return await administer(self.stage, request)

    async def volume(self, name: str, parent: int = ROOT) -> int:
        owner = CALLER.uid, CALLER.gid
        new = CreateVolume(name, parent, name.encode(), 0o755, *owner, Settings(copies=1))
        return (await self.call(new)).root

    async def _begin(self, source: Location, target: Location) -> Coordinator:
        self._id = b"%16d" % next(self._ids)
        at_path = tables(self.stage).names.resolve(ROOT, b"v")
        await self.call(referrals.BeginMove(self._id, at_path, source, target))
        self.stage.nursery.start_soon(self._keep, self._id)
        return Coordinator(self._id, self._home, b"")

    async def _keep(self, move: bytes) -> None:
        while (await self.call(referrals.KeepMove(move))).phase is Phase.OPEN:  # noqa: ASYNC110
            await trio.sleep(5)

    async def _report(self, state: VolumeState, phase: Phase) -> None:
        await self.call(referrals.ReportMove(self._id, *AWAY.key, state))
        await until(lambda: tables(self.stage).moves.get(self._id).progress.phase is phase)

    async def freeze(self) -> None:
        home = await self._begin(Location(self._home, "v", self.root), AWAY)
        await self.call(referrals.FreezeVolume(self.root, home, force=True))

    async def commit(self) -> None:
        await self._report(VolumeState.PREPARED, Phase.RELEASED)
        await self._report(VolumeState.ACTIVE, Phase.DONE)

    async def abort(self) -> None:
        await self.call(referrals.AbortMove(self._id))

    async def move(self) -> None:
        await self.freeze()
        await self.commit()

    async def move_back(self) -> None:
        root = await self.volume("copy", 0)
        home = await self._begin(AWAY, Location(self._home, "v", root))
        await self.call(referrals.PrepareVolume(root, home, "v"))
        await self._report(VolumeState.FROZEN, Phase.COMMITTED)
        await self._report(VolumeState.MOVED, Phase.DONE)
        await self.fill()

    async def reopen(self) -> None:
        await until(lambda: tables(self.stage).volume_states.get(self.root).coordinator is None)
        await self.call(referrals.ReopenVolume(self.root, force=False))

    async def remove_copy(self) -> None:
        await self.call(RemoveVolume(self.root, force=True))
        await until(lambda: tables(self.stage).inodes.get(self.root) is None)

    async def fill(self) -> None:
        await shell(self.office, "mkdir v/d; mkdir v/e; write v/a a; write v/b b; write v/d/c c")
        await shell(self.office, "write v/e/f f")
        await write(self.office, "v/large", LARGE)
        await self.office.vfs.core.write_back.flush()

    async def hoard(self, path: str = "/") -> None:
        await self.laptop.entries(())
        self.parts.hoard.add(path, 10, recursive=True)
        assert (await self.parts.hoard.walk()).missing == []

    async def reconnect(self) -> None:
        self.mend()
        self.parts.order(Order.NONE)
        await until(lambda: self.parts.servers.state is State.CONNECTED)


def with_volume(scene, mode: str = "coda", *, is_limited: bool = False) -> None:
    """Run a scene with the volumes v and w, and a laptop in this mode, which may be limited to a
    user."""

    async def mount(stage: Stage, host: str, mode: str) -> User:
        return User((await stage.mount(host, mode)).vfs, (), only_reads=True)

    async def staged(stage: Stage) -> None:
        moving = Moving(stage, await mount(stage, "office", "strict"))
        moving.root = await moving.volume("v")
        await moving.volume("w")
        await shell(moving.office, "write w/x x")
        await moving.fill()
        if is_limited:
            await limit(stage.cluster, moving, "laptop", (), "user")
        moving.laptop = await mount(stage, "laptop", mode)
        await scene(moving)

    play(staged, limited_access=is_limited)
