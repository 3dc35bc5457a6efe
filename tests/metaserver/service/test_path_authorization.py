"""A limited machine needs an accessible path to each inode that it is not already using."""

import pytest
from msgspec.structs import replace
from tidefs.fs.acl import ACCESS, AclEntry, Tag, encode
from tidefs.fs.codec import convert
from tidefs.fs.errors import Code
from tidefs.fs.messages import meta, modlog
from tidefs.fs.messages.leases import ClaimFree, Confirm
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.fs.messages.volumes import ListVolumes, Volumes
from tidefs.fs.snapshot_inodes import TRASH, TRASH_NAME, inode_in
from tidefs.metaserver.state.ancestry import LINKED_DIRECTORIES_MAX
from tidefs.tests.metaserver.lease_holder import LeaseHolder
from tidefs.tests.metaserver.live import eventually
from tidefs.tests.metaserver.service.guarded import server  # noqa: F401 - a fixture

from .limited_tree import ANNA, USER, create, error, made, read, tree

__all__ = ["tree"]

MISSING = Code.STALE_HANDLE


def truncate(inode):
    return meta.SetAttributes(inode, size=1)


async def test_unsearchable_directory_hides_everything_below(tree):
    user = await tree.machine()
    requests = [
        read(tree.file),
        truncate(tree.file),
        meta.Open(tree.file, 0),
        meta.Lookup(tree.inner, b"file"),
        create(tree.inner),
        meta.Link(tree.file, tree.beside, b"link"),
    ]
    await tree.chmod(tree.top, 0o700)
    assert [await error(user, one) for one in requests] == [MISSING] * len(requests)
    assert await error(user, meta.GetAttributes(tree.top)) is None
    await tree.chmod(tree.top, 0o711)
    assert [await error(user, one) for one in requests] == [None] * len(requests)


async def test_each_step_of_a_compound_needs_a_path(tree):
    user = await tree.machine()
    await tree.chmod(tree.top, 0o700)
    steps = [meta.Step(meta.GetAttributes.METHOD, [one]) for one in (tree.outside, tree.file)]
    reply = await user.call(meta.Compound(steps))
    assert (len(reply.outcomes), reply.code) == (1, MISSING)


async def test_acl_of_an_ancestor_is_enforced(tree):
    user = await tree.machine()
    others = [AclEntry(tag, 7) for tag in (Tag.GROUP_OBJ, Tag.MASK, Tag.OTHER)]
    all_but_anna = (AclEntry(Tag.USER_OBJ, 7), AclEntry(Tag.USER, 6, ANNA), *others)
    await tree.owner.change(meta.SetXattr(tree.top, ACCESS, encode(all_but_anna), 0))
    assert await error(user, read(tree.file)) is MISSING


async def test_one_link_with_a_path_is_enough(tree):
    user = await tree.machine()
    await tree.chmod(tree.top, 0o700)
    await tree.owner.change(meta.Link(tree.file, tree.beside, b"link"))
    assert await error(user, read(tree.file)) is None


async def test_among_very_many_links_the_one_that_was_looked_up_counts(tree):
    user = await tree.machine()
    await tree.chmod(tree.top, 0o700)
    for number in range(2 * LINKED_DIRECTORIES_MAX):
        closed = await tree.directory(b"%d" % number, mode=0o700)
        await tree.owner.change(meta.Link(tree.file, closed, b"link"))
    last = await tree.directory(b"last")
    await tree.owner.change(meta.Link(tree.file, last, b"link"))
    assert await error(user, read(tree.file)) is MISSING, "not all links are examined"
    await user.call(meta.Lookup(last, b"link"))
    assert await error(user, read(tree.file)) is None
    await tree.owner.change(meta.Unlink(last, b"link"))
    assert await error(user, read(tree.file)) is MISSING


async def test_an_open_file_needs_no_path_until_it_is_closed(tree):
    user = await tree.machine()
    await user.call(meta.Open(tree.file, 0))
    await tree.chmod(tree.top, 0o700)
    await user.resume([tree.file])
    assert [await error(user, one(tree.file)) for one in (read, truncate)] == [None, None]
    await user.call(meta.Release([tree.file]))
    assert await error(user, read(tree.file)) is MISSING


async def test_a_pin_needs_a_path_and_gives_no_permission(tree):
    user, pin = await tree.machine(), meta.Lookup(tree.inner, b"file", pin=True)
    await tree.chmod(tree.top, 0o700)
    assert await error(user, pin) is MISSING
    await tree.chmod(tree.top, 0o711)
    await user.call(pin)
    await tree.owner.change(meta.Unlink(tree.inner, b"file"))
    assert await error(user, read(tree.file)) is None
    await tree.chmod(tree.file, 0o600)
    assert await error(user, read(tree.file)) is Code.ACCESS_DENIED


async def test_orphan_is_accessible_only_to_sessions_that_have_it_open(tree):
    user = await tree.machine()
    await user.call(meta.Open(tree.file, 0))
    await tree.owner.call(meta.Open(tree.outside, 0))
    await tree.owner.change(meta.Unlink(tree.inner, b"file"))
    await tree.owner.change(meta.Unlink(tree.beside, b"outside"))
    await user.resume([tree.file, tree.outside])
    assert await error(user, truncate(tree.file)) is None
    assert await error(user, read(tree.outside)) is MISSING


async def test_new_leader_accepts_reported_opens_only_for_orphans(tree):
    user = await tree.machine()
    unnamed = await user.change(meta.CreateUnnamed(tree.inner, 0o600, ANNA, ANNA, 0, False))
    await tree.chmod(tree.top, 0o700)
    await tree.server.stop()
    await tree.server.start()
    await user.resume([unnamed.attributes.inode, tree.file])
    assert await error(user, truncate(unnamed.attributes.inode)) is None
    assert await error(user, read(tree.file)) is MISSING


async def test_naming_a_file_as_open_or_leased_gives_no_path(tree):
    user = await tree.machine(kind=LeaseHolder)
    await tree.chmod(tree.top, 0o700)
    for open_inodes in ([tree.file], [tree.file], []):
        await user.resume(open_inodes, claims=[tree.file])
        assert await error(user, read(tree.file)) is MISSING


async def test_a_file_can_be_opened_under_its_lease(tree):
    user = await tree.machine(kind=LeaseHolder)
    await user.leased(tree.file)
    await user.leased(tree.inner)
    await tree.chmod(tree.top, 0o700)
    assert await error(user, meta.Open(tree.file, 0)) is None
    assert await error(user, meta.Lookup(tree.inner, b"file")) is MISSING


async def test_a_listing_without_search_permission_gives_no_path(tree):
    user = await tree.machine(kind=LeaseHolder)
    await tree.chmod(tree.inner, 0o744)
    assert (await user.call(meta.ReadDirectory(tree.inner, 0, 10))).entries
    assert (await user.call(Confirm([tree.file]))).attributes == []
    assert await error(user, read(tree.file)) is MISSING


async def test_only_the_changes_of_a_batch_without_a_path_are_refused(tree):
    user = await tree.machine(kind=LeaseHolder)
    leased = await tree.directory(b"leased", tree.top)
    assert await user.claim(leased)
    await tree.chmod(tree.top, 0o700)
    log = await user.change(modlog.BeginLog(0))
    changes = [
        made(create(leased), log.first),
        made(truncate(log.first)),
        made(create(tree.inner), log.first + 1),
        made(truncate(tree.file)),
        made(truncate(tree.outside)),
    ]
    reply = await user.change(modlog.Reintegrate(log.log, 1, changes))
    assert [one.at for one in reply.refused] == [2, 3]


async def test_a_batch_gives_no_lease_on_the_future_files_of_others(tree):
    user = await tree.machine(kind=LeaseHolder)
    await tree.chmod(tree.top, 0o700)
    log = await user.change(modlog.BeginLog(0))
    future = log.first + log.count
    await user.change(modlog.Reintegrate(log.log, 1, [made(create(tree.beside), future)]))
    assert await tree.owner.create("secret", parent=tree.top) == future
    assert await error(user, read(future)) is MISSING


async def test_change_can_be_retried_after_its_path_becomes_inaccessible(tree):
    user = await tree.machine()
    first = await user.change(create(tree.inner), sequence=1)
    await tree.chmod(tree.top, 0o700)
    assert await user.change(create(tree.inner), sequence=1) == first


async def test_a_snapshot_needs_the_live_path_and_the_old_one(tree):
    user = await tree.machine()
    opened = await tree.owner.change(CreateSnapshot(tree.top, b"open"))
    await tree.chmod(tree.inner, 0o700)
    closed = await tree.owner.change(CreateSnapshot(tree.top, b"closed"))
    await tree.chmod(tree.inner, 0o777)
    assert await error(user, read(inode_in(opened.number, tree.file))) is None
    assert await error(user, read(inode_in(closed.number, tree.file))) is MISSING
    assert await error(user, read(inode_in(opened.number, tree.outside))) is MISSING
    await tree.chmod(tree.top, 0o700)
    assert await error(user, read(inode_in(opened.number, tree.file))) is MISSING


async def test_a_directory_is_the_whole_file_system_of_its_machine(tree):
    machine = await tree.limited_to(tree.top)
    assert (await machine.call(meta.Lookup(tree.top, b".."))).attributes.inode == tree.top
    assert [one.root for one in (await machine.call(ListVolumes())).volumes] == [tree.top]
    (listed,) = (await machine.call(meta.Compound([meta.Step(ListVolumes.METHOD, [])]))).outcomes
    assert [volume.root for volume in convert(Volumes, listed.fields).volumes] == [tree.top]
    assert await error(machine, truncate(tree.file)) is None
    for request in (
        read(tree.outside),
        truncate(tree.outside),
        meta.GetAttributes(1),
        create(tree.beside),
        meta.Link(tree.outside, tree.top, b"link"),
        meta.Rename(tree.inner, b"file", tree.beside, b"file", 0),
        meta.Rename(1, b"top", tree.top, b"top", 0),
    ):
        assert await error(machine, request) is MISSING, request


async def test_the_limit_follows_renames(tree):
    machine = await tree.limited_to(tree.top)
    await tree.owner.change(meta.Rename(1, b"top", tree.beside, b"renamed", 0))
    assert await error(machine, read(tree.file)) is None
    await tree.owner.change(meta.Rename(tree.top, b"inner", 1, b"inner", 0))
    await tree.owner.change(meta.Rename(tree.beside, b"outside", tree.top, b"inside", 0))
    assert await error(machine, read(tree.file)) is MISSING
    assert await error(machine, read(tree.outside)) is None


async def test_a_directory_can_be_combined_with_the_other_limits(tree):
    await tree.chmod(tree.top, 0o700)
    await tree.chmod(tree.outside, 0o600)
    machine = await tree.machine(replace(USER, volume=-tree.inner, read_only=True))
    assert await error(machine, read(tree.file)) is None
    assert await error(machine, truncate(tree.file)) is Code.READ_ONLY
    assert await error(machine, read(tree.outside)) is MISSING


@pytest.mark.parametrize("in_batch", [False, True])
@pytest.mark.parametrize("obstacle", ["none", "path", "source", "target", "access"])
async def test_sharing_data_needs_what_a_copy_needs(tree, obstacle, in_batch):
    await tree.owner.change(meta.Publish(tree.file, 0, 6, None, 0), [b"secret"])
    closed = {"path": tree.inner, "source": tree.file, "target": tree.outside}
    if obstacle in closed:
        await tree.chmod(closed[obstacle], 0o700)
    made_then = await tree.owner.change(CreateSnapshot(tree.top, b"then"))
    user = await (tree.limited_to(tree.beside) if obstacle == "access" else tree.machine())
    request = meta.ShareData(tree.outside, inode_in(made_then.number, tree.file), 0, 0, 1)
    if in_batch:
        request = modlog.Reintegrate(
            (await user.change(modlog.BeginLog(0))).log, 1, [made(request)]
        )
    await error(user, request)
    found = await tree.owner.call(meta.GetAttributes(tree.outside))
    assert found.attributes.size == (6 if obstacle == "none" else 0)


async def test_snapshots_of_ancestors_are_outside(tree):
    machine = await tree.limited_to(tree.top)
    above = await tree.owner.change(CreateSnapshot(1, b"above"))
    own = await tree.owner.change(CreateSnapshot(tree.top, b"own"))
    assert await error(machine, read(inode_in(own.number, tree.file))) is None
    assert await error(machine, read(inode_in(own.number, tree.outside))) is MISSING
    assert await error(machine, read(inode_in(above.number, tree.file))) is MISSING


async def test_the_trash_is_outside_even_of_the_root_of_a_volume(tree):
    machine = await tree.limited_to(1)
    await tree.owner.change(SetTrash(0, 3_600))
    await tree.owner.change(meta.Unlink(tree.inner, b"file"))

    async def has_trash():
        return await error(tree.owner, meta.Lookup(1, TRASH_NAME)) is None

    await eventually(has_trash)
    assert await error(machine, meta.Lookup(1, TRASH_NAME)) is Code.NO_ENTRY
    assert await error(machine, meta.ReadDirectory(inode_in(TRASH, 1), 0, 10)) is MISSING
    assert await error(machine, read(tree.file)) is MISSING


@pytest.mark.parametrize("scoped", [False, True])
async def test_uncontended_write_leases_need_a_path(tree, scoped):
    user = await tree.machine(kind=LeaseHolder)
    await tree.chmod(tree.top, 0o700)
    leased = await user.call(ClaimFree([tree.file, tree.outside], scoped))
    assert [one.inode for one in leased.attributes] == [tree.outside]


async def test_a_transaction_needs_a_path_to_all_its_inodes(tree):
    user = await tree.machine(kind=LeaseHolder)
    await tree.chmod(tree.top, 0o700)
    log = await user.change(modlog.BeginLog(0))
    changes = [made(create(tree.beside), log.first), made(truncate(tree.file))]
    guards = [modlog.Guard(tree.file, 0, 0, [])]
    assert await error(user, modlog.Reintegrate(log.log, 1, changes[:1], guards=guards)) is MISSING
    reply = await user.change(modlog.Reintegrate(log.log, 1, changes, guards=[]))
    assert [one.at for one in reply.refused] == [1]
    assert await error(tree.owner, read(log.first)) is MISSING
