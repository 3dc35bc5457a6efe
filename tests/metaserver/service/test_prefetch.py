"""The requests for prefetching: bounded, without waits or recalls, and under access control."""

import pytest
from tidefs.fs.attributes import MODE_XATTR
from tidefs.fs.errors import Code
from tidefs.fs.limits import TREE_DIRECTORY_SIZE, TREE_ROOTS_MAX
from tidefs.fs.messages import meta
from tidefs.fs.messages.access import Access
from tidefs.fs.messages.leases import Confirm, GetContents
from tidefs.fs.messages.prefetch import GetLayouts, ReadTree
from tidefs.fs.messages.snapshots import CreateSnapshot
from tidefs.fs.snapshot_inodes import DIRECTORY, TRASH, inode_in
from tidefs.metaserver.service import prefetch
from tidefs.tests.metaserver.lease_holder import LeaseHolder
from tidefs.tests.metaserver.live import until
from tidefs.tests.metaserver.service.guarded import server  # noqa: F401 - a fixture
from tidefs.tests.metaserver.service.limited_tree import (
    error,
    tree,  # noqa: F401 - a fixture
)
from tidefs.tests.metaserver.sessions.waiting_requests import Task

# ruff: noqa: F811

VOLUME = 2
"""The root of an empty volume, which the fixture mounts in the root directory."""


@pytest.fixture
async def ann(tree):
    return await LeaseHolder.begin(tree.server)


async def listed(client, *inodes):
    reply = await client.call(ReadTree([*inodes], 1_000))
    assert reply.leased or not reply.listings
    return [one.directory.inode for one in reply.listings]


async def located(client, *inodes):
    return [one.attributes.inode for one in (await client.call(GetLayouts([*inodes]))).layouts]


async def test_a_tree_is_listed_depth_first_and_leased(tree, ann):
    assert await listed(ann, 1) == [1, VOLUME, tree.top, tree.inner, tree.beside]
    await tree.chmod(tree.file, 0o600)
    assert ann.recalled == [[tree.file]]


@pytest.mark.parametrize("is_servers_limit", [False, True])
async def test_a_walk_ends_at_its_size(tree, ann, is_servers_limit, monkeypatch):
    size = 3 * TREE_DIRECTORY_SIZE + 4
    if is_servers_limit:
        monkeypatch.setattr(prefetch, "TREE_SIZE_MAX", size)
    reply = await ann.call(ReadTree([1], 1 << 60 if is_servers_limit else size))
    assert [one.directory.inode for one in reply.listings] == [1, VOLUME, tree.top]
    assert reply.inodes == [tree.inner, tree.beside]


async def test_senseless_values_cost_bounded_work(tree, ann):
    assert await listed(ann, 0, tree.file, 1 << 62, 99, tree.beside) == [tree.beside]
    assert await located(ann, 0, tree.top, 1 << 62, 99, tree.file) == [tree.file]
    reply = await ann.call(ReadTree([tree.beside] * 10_000, 0))
    assert (len(reply.listings), len(reply.inodes)) == (1, TREE_ROOTS_MAX - 1)
    assert await error(ann, ReadTree([-1], 1)) is Code.INVALID


async def test_a_walk_stops_at_other_modes_snapshots_and_the_trash(tree, ann):
    await tree.owner.change(meta.SetXattr(tree.inner, MODE_XATTR, b"nfs", 0))
    await tree.owner.call(CreateSnapshot(tree.beside, b"then"))
    hidden = inode_in(DIRECTORY, tree.beside)
    assert await listed(ann, 1, hidden, inode_in(TRASH, 1)) == [1, VOLUME, tree.top, tree.beside]
    snapshot = (await ann.call(meta.Lookup(hidden, b"then"))).attributes.inode
    assert await listed(ann, snapshot) == [snapshot]


async def test_a_write_lease_is_neither_recalled_nor_bypassed(tree, ann, nursery):
    """Until the holder has answered a recall, it may have changes that the leader lacks."""

    async def check_omitted():
        assert await listed(ann, 1) == [1, VOLUME, tree.top, tree.beside]
        assert await located(ann, tree.file, tree.outside) == [tree.outside]
        for kind in (GetContents, Confirm):
            reply = await ann.call(kind([tree.file, tree.outside]))
            assert [one.inode for one in reply.attributes] == [tree.outside]

    holder = await LeaseHolder.begin(tree.server)
    assert await holder.claim(tree.file)
    holder.holds_back = True
    await check_omitted()
    assert holder.recalled == []
    reading = Task(nursery, tree.owner.call, meta.GetAttributes(tree.file))
    await until(lambda: holder.held_back)
    await check_omitted()
    holder.answer_all()
    await reading.over()
    assert tree.inner in await listed(ann, 1)


@pytest.mark.parametrize("mode", [0o700, 0o744, 0o711])
async def test_a_user_gets_only_directories_that_it_may_read_and_search(tree, mode):
    user = await tree.machine(kind=LeaseHolder)
    await tree.chmod(tree.top, mode)
    assert await listed(user, 1) == [1, VOLUME, tree.beside]
    has_path = mode == 0o711
    assert await listed(user, tree.inner) == [tree.inner] * has_path
    assert await located(user, tree.file) == [tree.file] * has_path
    await tree.chmod(tree.outside, 0o600)
    assert await located(user, tree.outside) == []


async def test_a_machine_stays_within_its_directory(tree):
    machine = await tree.machine(Access(21, "subtree", volume=-tree.top), LeaseHolder)
    assert await listed(machine, 1, tree.beside, tree.top) == [tree.top, tree.inner]
    assert await located(machine, tree.outside, tree.file) == [tree.file]
