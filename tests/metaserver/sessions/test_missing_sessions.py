"""Which requests proceed after a failover while a session is missing, and which wait."""

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.messages import meta
from tidefs.fs.messages.leases import Claim
from tidefs.fs.messages.modlog import BeginLog
from tidefs.fs.messages.volumes import Settings, SetVolume

from ..lease_holder import LeaseHolder
from ..live import Metaserver, until
from .failover import restart
from .waiting_requests import Task, kept_waiting, mode


@pytest.fixture
async def server(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery).start()


async def directory(client, name):
    request = meta.MakeDirectory(1, name.encode(), 0o755, 0, 0)
    return (await client.change(request)).attributes.inode


async def missing_and_living(server):
    """Ann is missing and may have leases and unsent changes. Bob has a write lease on a
    directory."""
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    await ann.change(BeginLog(0))
    mine = await directory(bob, "bob")
    assert await bob.claim(mine)
    await restart(server)
    await bob.resume(claims=[mine])
    return ann, bob, mine


async def test_holder_of_all_needed_write_leases_proceeds(server, nursery):
    ann, bob, mine = await missing_and_living(server)
    request = meta.Create(mine, b"new", Kind.FILE, 0o644, 0, 0, 0, True, False)
    made = await bob.change(request)
    inode = made.attributes.inode
    assert made.leased
    assert (await bob.call(meta.Lookup(mine, b"new"))).attributes.inode == inode
    assert (await bob.call(meta.ReadDirectory(mine, 0, 10))).leased
    assert await bob.claim(inode)
    await bob.change(mode(inode, 0o600))
    await bob.change(mode(mine, 0o700))
    others = Task(nursery, bob.change, mode(1, 0o700))
    await kept_waiting(others, server)
    await ann.resume()
    await others.over()


async def test_inodes_the_missing_session_may_hold_are_neither_changed_nor_read(server, nursery):
    ann, bob, _ = await missing_and_living(server)
    waiting = [
        Task(nursery, bob.call, meta.GetAttributes(1)),
        Task(nursery, bob.call, Claim(1)),
        Task(nursery, bob.change, mode(1, 0o700)),
    ]
    for task in waiting:
        await kept_waiting(task, server)
    await ann.resume()
    for task in waiting:
        await task.over()


async def test_entry_in_a_held_directory_may_refer_to_an_inode_of_another_session(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    await ann.change(BeginLog(0))
    mine = await directory(bob, "bob")
    shared = await bob.create("file", parent=mine)
    assert await bob.claim(mine)
    await restart(server)
    await bob.resume(claims=[mine])
    tasks = [
        Task(nursery, bob.call, meta.Lookup(mine, b"file")),
        Task(nursery, bob.call, meta.ReadDirectory(mine, 0, 10)),
        Task(nursery, bob.change, meta.Unlink(mine, b"file")),
    ]
    for task in tasks:
        await kept_waiting(task, server)
    await ann.resume()
    assert (await tasks[0].over()).attributes.inode == shared


async def test_settings_of_a_volume_wait_though_its_root_is_held(server, nursery):
    ann, bob = await LeaseHolder.begin(server), await LeaseHolder.begin(server)
    assert await bob.claim(1)
    await restart(server)
    await bob.resume(claims=[1])
    await bob.change(mode(1, 0o700))
    change = Task(nursery, bob.change, SetVolume(1, Settings(bytes_max=1 << 40)))
    await kept_waiting(change, server)
    await ann.resume()
    await change.over()


async def test_new_inode_is_recalled_from_its_holder(server, nursery):
    _, bob, mine = await missing_and_living(server)
    inode = await bob.create("new", parent=mine)
    assert await bob.claim(inode)
    bob.holds_back = True
    eve = await LeaseHolder.begin(server)
    reading = Task(nursery, eve.call, meta.GetAttributes(inode))
    await until(lambda: bob.recalled)
    await kept_waiting(reading, server)
    assert bob.recalled == [[inode]]
    bob.answer_all()
    assert (await reading.over()).leased
