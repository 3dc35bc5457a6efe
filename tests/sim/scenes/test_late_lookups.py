"""The kernel may not cache the reply to a lookup that a recall or a removal has overtaken."""

from functools import partial

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.limits import KERNEL_UNCACHED_LOOKUPS_MIN
from tidefs.tests.sim.harness.linux_connection import Sight
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.workloads.linux_programs import TOP, mount_kernels


async def in_thread(linux, call, *arguments):
    thread = linux.connection.become_thread()
    await call(*arguments)
    thread.is_idle = True


async def create(user, path):
    await (await user.create(path, 0o600)).close()


async def replace(user, path):
    await user.rename((b"new",), path, 0)


async def chmod(user, path):
    await user.change(path, NewAttributes(mode=0o644))


@pytest.mark.parametrize("change", [replace, chmod])
def test_a_recall_arrives_with_the_reply_to_a_lookup_that_has_waited_for_a_prefetch(change):
    """The prefetch omits a directory under a write lease. A task then looks the name up."""

    async def scene(stage):
        (linux,) = await mount_kernels(stage, 1, {"k0": Sight.STACKS})
        other, leader = await stage.mount("c0"), stage.leader().host
        *earlier, path = paths = [(TOP, name, b"file") for name in (b"a", b"b", b"c")]
        for one in paths:
            await other.mkdir(one[:-1], 0o755)
            await create(other, one)
        await create(other, (b"new",))
        for one in (*earlier, path[:-1]):
            await linux.resolve(one)
        changer = await stage.mount("c1")
        file = await other.open(path)
        await file.write(0, b"takes a write lease")
        async with trio.open_nursery() as nursery:
            with stage.kept_back("c0", leader):
                nursery.start_soon(in_thread, linux, linux.resolve, path)
                await stage.seen("k0>", "ReadTree#")
                await trio.sleep(0.5)
            with stage.kept_back(leader, "k0"):
                await stage.seen(">k0 held", "reply#")
                nursery.start_soon(change, changer, path)
                await stage.seen(">k0 held", "Recall#")
        inode, current = await linux.resolve(path), await other.look(path)
        assert inode.node == current.inode
        assert (await linux.fstat(inode)).mode & 0o777 == current.mode

    play(scene)


@pytest.mark.parametrize("is_rename", [False, True])
def test_a_name_becomes_cacheable_while_its_removal_waits(is_rename):
    async def scene(stage):
        async def remove():
            await (linux.rename(path, b"moved") if is_rename else linux.unlink(path))

        (linux,) = await mount_kernels(stage, 1, {"k0": Sight.STACKS})
        other, leader, path = await stage.mount("c0"), stage.leader().host, (TOP, b"file")
        await create(other, path)
        await linux.resolve(path)
        await other.look(path)
        with stage.kept_back("c0", leader):
            stage.nursery.start_soon(in_thread, linux, remove)
            await stage.seen(">c0", "Recall#")
            for _ in range(KERNEL_UNCACHED_LOOKUPS_MIN):
                await linux.resolve(path)
            step, linux.connection.step = linux.connection.step, partial(trio.sleep, 0.9)
        await trio.sleep(0.1)  # the remover has its reply, and is preempted
        linux.connection.step = step
        assert b"file" not in [entry.name for entry in await other.entries((TOP,))]
        with pytest.raises(FileNotFoundError):
            await linux.resolve(path)

    play(scene)
