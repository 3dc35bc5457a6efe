"""After an outage, a loss costs other programs nothing: the rule of `docs/design/outages.md`."""

import pytest
from tidefs.client.salvage.changes import Outcome

from ..harness.fuse_threads import processes
from ..harness.stage import play
from .outage_scenes import A, B, outage, save
from .replay_scenes import BUFFERING_MODES, OLD, agreed, stores, take_lock, two_mounts

__all__ = ["stores"]


@pytest.mark.smoke
@pytest.mark.parametrize("mode", BUFFERING_MODES)
def test_a_lost_lock_costs_other_programs_nothing(mode, stores):
    async def scene(stage):
        user, other = await two_mounts(stage, mode)
        holder, _ = processes(user)
        await holder.lock(await holder.open(b"lock"))
        async with outage(stage):
            await holder.unlink(b"a")
            await user.mkdir((b"index.lock",), 0o755)
            await save(user, (b"b.new",), b"new")
            await user.rename((b"b.new",), B, 0)
            await user.rmdir((b"index.lock",))
            await take_lock(other)
        tree = await agreed(stage, user, other)
        assert (tree[A], tree[B]) == (OLD, b"new")
        assert not {(b"b.new",), (b"index.lock",)} & tree.keys()
        assert stores[0].listed() == [(Outcome.LOCK_LOST, "lock"), (Outcome.LOST, "unlink")]

    play(scene)


def test_a_directory_of_a_crashed_process_stays_for_another_program():
    async def scene(stage):
        user, other = await two_mounts(stage)
        holder, _ = processes(user)
        await holder.lock(await holder.open(b"lock"))
        async with outage(stage):
            await holder.mkdir(b"out")
            await holder.mkdir(b"unused")
            await save(user, (b"out", b"result"), b"data")
            await take_lock(other)
        tree = await agreed(stage, user, other)
        assert tree[b"out", b"result"] == b"data"
        assert (b"unused",) not in tree

    play(scene)


def test_the_changes_after_a_released_lock_do_not_outlive_those_under_it():
    async def scene(stage):
        user, other = await two_mounts(stage)
        holder, bystander = processes(user)
        held, data = await holder.open(b"lock"), await holder.open(b"b")
        await holder.lock(held)
        async with outage(stage):
            await holder.write(data, b"new")
            await holder.unlock(held)
            await holder.mkdir(b"done")
            await bystander.mkdir(b"unrelated")
            await take_lock(other)
        tree = await agreed(stage, user, other)
        assert (tree[B], (b"done",) in tree, (b"unrelated",) in tree) == (OLD, False, True)
        assert not user.vfs.locking_processes.by_pid

    play(scene)
