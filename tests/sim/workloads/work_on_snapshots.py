"""Snapshots of an application's directory: each must stay equal to the model at its creation.

Snapshots use a separate random generator, so that runs without them are unaffected.
"""

import random
from copy import deepcopy

from tidefs.fs.attributes import Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.snapshots import CreateSnapshot, RemoveSnapshot
from tidefs.fs.snapshot_inodes import NAME

from ..harness.calls import calling
from ..harness.checkers.model import Tree
from ..harness.checkers.snapshot import Snapshot, differences
from ..harness.user import User, as_text
from .worker import Work

SNAPSHOTS_MAX = 4
UNKNOWN = frozenset({Code.SESSION_EXPIRED, Code.NO_SPACE, Code.NOT_CACHED})
"""The errors after which it is unknown whether the snapshot exists."""


class WorkOnSnapshots(Work):
    """The part of an application that occasionally creates snapshots."""

    def seed(self, seed: str) -> None:
        super().seed(seed)
        self._chance = random.Random(f"{seed} snapshots")
        self._likes_snapshots = self._chance.random() < 0.4
        self._kept: dict[bytes, Tree] = {}
        self._count = 0

    async def look_back(self) -> None:
        """After an operation, occasionally create, check or remove a snapshot."""
        if not self._likes_snapshots or self._conditions.works_without_servers:
            return
        luck = self._chance.random()
        if luck < 0.05:
            await self._make_snapshot()
        elif luck < 0.08 and self._kept:
            await self._check_snapshot(self._chance.choice([*self._kept]))
        elif luck < 0.09 and self._kept:
            await self._remove_snapshot(self._chance.choice([*self._kept]))

    async def _make_snapshot(self) -> None:
        files = self.tree.files()
        if self.handles or self._shapes or not all(file.certain() for file in files):
            return  # the model cannot predict the snapshot's contents
        if len(self._kept) >= SNAPSHOTS_MAX:
            await self._remove_snapshot(next(iter(self._kept)))
        self._count += 1
        name = b"%d" % self._count
        self._begin(f"make snapshot {name.decode()}")
        directory = (await self.user.look(())).inode
        if await self._ask(CreateSnapshot(directory, name, self.name.encode() + name)):
            kept = deepcopy(self.tree)
            for node in [kept.root, *(node for _, node in kept.paths())]:
                node.inode = None  # inodes have other numbers in a snapshot
            self._kept[name] = kept

    async def _check_snapshot(self, name: bytes) -> None:
        self._begin(f"look at snapshot {name.decode()}")
        there = User(self.user.vfs, (*self.base, NAME, name), only_reads=True)
        seen = await Snapshot.take(there, self._conditions.excuse)
        wrong = differences(self._kept[name], seen)
        if wrong:
            self._fail(f"snapshot {name.decode()} is not as it was: " + "; ".join(wrong[:5]))

    async def _remove_snapshot(self, name: bytes) -> None:
        self._begin(f"remove snapshot {name.decode()}")
        del self._kept[name]
        await self._ask(RemoveSnapshot((await self.user.look(())).inode, name))

    async def _ask(self, request: CreateSnapshot | RemoveSnapshot) -> bool:
        """Send a request; return True if it was applied, False if its outcome is unknown."""
        try:
            with calling(as_text(self.base)):
                await self.user.vfs.core.meta.call(request)
        except TideError as error:
            if error.code not in UNKNOWN or not self._conditions.excuse(error, data=True):
                self._fail(f"{type(request).__name__} in {as_text(self.base)} failed: {error!r}")
            return False
        return True

    async def check_all(self, user: User) -> Snapshot:
        """Compare the tree and all its snapshots with the model."""
        seen = await super().check_all(user)
        before, self._user = self._user, user
        for name in self._kept:
            await self._check_snapshot(name)
        self._user = before
        return seen

    def servers_lost_power(self) -> None:
        """Unsynced data may be lost in snapshots as well."""
        super().servers_lost_power()
        for tree in self._kept.values():
            for _, node in tree.paths():
                if node.kind is Kind.FILE:
                    node.file.servers_lost_power(held_open=False)
