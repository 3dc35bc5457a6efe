"""A metadata backup with clones is restored, after its files were changed, cloned and deleted."""

import os
import random
from copy import deepcopy
from itertools import count

import pytest
import trio
from tidefs.deploy.fstest.stress.workloads.versions import overwritten, resized
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import KIB
from tidefs.fs.messages.recovery import AcceptRecovery
from tidefs.fs.messages.snapshots import CreateSnapshot, RemoveSnapshot
from tidefs.fs.snapshot_inodes import NAME
from tidefs.tests.sim.harness.checkers.deletion import check_no_chunk_files, delete_everything
from tidefs.tests.sim.harness.inside import check_state
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.harness.user import User
from tidefs.tests.sim.scenes.clones import SWEPT_S, store

from .backups import back_up, restore

STEPS = 10


class Files:
    """Random synced changes of files. ``model``: the data by path, also in snapshots."""

    def __init__(self, seed):
        self.model = {}
        self._random = random.Random(seed)
        self._names = (b"%d" % number for number in count())

    async def change(self, user):
        """Begin and end with a clone whose source is deleted."""
        await self._clone_new_file(user)
        actions = self._clone, self._clone, self._write, self._truncate, self._unlink
        for _ in range(STEPS):
            if paths := [path for path in self.model if len(path) == 1]:
                await self._random.choice(actions)(user, self._random.choice(paths))
        await self._clone_new_file(user)

    async def _clone_new_file(self, user):
        source = (next(self._names),)
        self.model[source] = self._random.randbytes(40 * KIB)
        await (await user.create(source, 0o644)).close()
        await store(user, source, 0, self.model[source])
        await self._clone(user, source)
        await self._unlink(user, source)

    async def _clone(self, user, path):
        name, call = next(self._names), user.vfs.core.meta.call
        await call(CreateSnapshot(ROOT, name))
        source = await user.open((NAME, name, *path), os.O_RDONLY)
        target = await user.create((name,), 0o644)
        await target.copy_from(source, 0, 0, self.model[path])
        await target.fsync()
        await target.close()
        await source.close()
        self.model[name,] = self.model[path]
        if self._random.random() < 0.2:
            self.model[NAME, name, *path] = self.model[path]
        else:
            await call(RemoveSnapshot(ROOT, name))

    async def _write(self, user, path):
        offset, data = self._random.randrange(50 * KIB), self._random.randbytes(100)
        await store(user, path, offset, data)
        self.model[path] = overwritten(self.model[path], offset, data)

    async def _truncate(self, user, path):
        size = self._random.randint(20 * KIB, 60 * KIB)
        file = await user.open(path)
        await file.truncate(size)
        await file.fsync()
        await file.close()
        self.model[path] = resized(self.model[path], size)

    async def _unlink(self, user, path):
        await user.unlink(path)
        del self.model[path]

    async def verify(self, user):
        for path, data in self.model.items():
            assert (await User(user.vfs, (), only_reads=True).read_all(path))[1] == data, path


@pytest.mark.parametrize("seed", range(3))
def test_a_restored_backup_has_its_clones_and_leaks_no_chunk(seed):
    async def scene(stage):
        user, files = await stage.mount("c0", "nfs"), Files(seed)
        await trio.sleep(10)  # all chunkservers register
        await files.change(user)
        pieces, backed_up = await back_up(user), deepcopy(files.model)
        await files.change(user)
        await files.verify(user)
        await delete_everything(user, snapshots_first=seed % 2)
        await trio.sleep(SWEPT_S)  # only the pin of the backup retains chunks
        stage.kill("c0")
        state = await restore(stage.cluster, pieces)
        assert list(state.tables.aliases.all()), "the backup has clones"

        user, files.model = await stage.mount("c1", "nfs"), backed_up
        await files.verify(user)
        await files.change(user)
        await user.vfs.core.meta.call(AcceptRecovery())
        await trio.sleep(SWEPT_S)
        check_state(stage.cluster)
        await files.verify(await stage.mount("c2"))
        await delete_everything(user, snapshots_first=not seed % 2)
        await check_no_chunk_files(stage.cluster)

    play(scene, chunkservers=2, replicas=2)
