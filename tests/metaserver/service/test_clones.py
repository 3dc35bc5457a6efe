"""What the leader does for clones: the rights of a mount's user, and the removal of remains."""

import os

import pytest
from tidefs.fs.attributes import Kind
from tidefs.fs.codec import convert
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import LOCK_END
from tidefs.fs.messages import meta, volumes
from tidefs.fs.messages.base import reply_type, to_wire
from tidefs.fs.messages.clones import MARK_XATTR, UNFINISHED, CloneAsUser
from tidefs.fs.messages.locks import LockKind, SetLock
from tidefs.fs.messages.modlog import BatchedChange, BeginLog, Reintegrate
from tidefs.fs.messages.own_snapshots import CreateOwnSnapshot, ListOwnSnapshots, RemoveOwnSnapshot
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.fs.snapshot_inodes import TRASH, inode_in
from tidefs.tests.metaserver.live import Metaserver, eventually
from tidefs.tests.metaserver.placing import refused
from tidefs.tests.metaserver.service.guarded import server  # noqa: F401 - a fixture

# ruff: noqa: F811

ANN, BOB = 2000, 2001


async def directory(client, parent, name, mode=0o755, uid=ANN, gid=ANN):
    return (await client.change(meta.MakeDirectory(parent, name, mode, uid, gid))).attributes.inode


def creation(parent, name, mode=0o644, uid=ANN, gid=ANN, kind=Kind.FILE):
    return meta.Create(parent, name, kind, mode, uid, gid, 0, True, False)


async def file(client, *arguments):
    return (await client.change(creation(*arguments))).attributes.inode


class Ann:
    """Sends requests as a mount does for ANN, who has reached ``top``."""

    def __init__(self, client, top):
        self.client, self.top = client, top

    async def call(self, request):
        steps = [meta.Step(request.METHOD, list(to_wire(request)))]
        reply = await self.client.change(CloneAsUser(steps, self.top, ANN, [ANN]))
        if reply.code:
            raise TideError(Code(reply.code), reply.detail)
        return convert(reply_type(type(request)), reply.outcomes[0].fields)

    async def batch(self, changes_for):
        """``changes_for`` receives the number that a creation among its changes gets."""
        log = await self.call(BeginLog(0))
        changes = [
            BatchedChange(change.METHOD, list(to_wire(change)), 1, inode=log.first)
            for change in changes_for(log.first)
        ]
        assert not (await self.call(Reintegrate(log.log, 1, changes))).refused
        return log.first


async def test_a_user_reads_and_changes_only_what_a_clone_of_own_files_needs(server):
    root = server.owner
    top, outside = [await directory(root, 1, name, 0o755, 0, 0) for name in (b"top", b"outside")]
    home, closed = await directory(root, top, b"home"), await directory(root, top, b"c", 0o700, BOB)
    sticky = await directory(root, top, b"sticky", 0o3777, 0, BOB)
    own, program = await file(root, home, b"own"), await file(root, home, b"run", 0o777, BOB, BOB)
    of_group = await file(root, home, b"group", 0o2755, ANN, BOB)
    hidden, beyond = await file(root, closed, b"own"), await file(root, outside, b"own")
    await file(root, sticky, b"bob", 0o666, BOB, BOB)
    await root.change(meta.SetXattr(own, b"trusted.secret", b"1", 0))
    view = (await root.change(CreateSnapshot(1, b"all"))).number
    ann = Ann(await server.reach("trusted"), top)

    def shared(source):
        return lambda new: [
            creation(home, b"new"),
            meta.ShareData(new, inode_in(view, source), 0, 0, 1),
        ]

    def after_creation(change, parent=home):
        return lambda new: [creation(parent, b"new"), change(new)]

    for code, request in (
        (Code.STALE_HANDLE, meta.GetAttributes(hidden)),
        (Code.STALE_HANDLE, meta.GetAttributes(beyond)),
        (Code.ACCESS_DENIED, meta.Lookup(closed, b"own")),
        (Code.NOT_PERMITTED, meta.ReadDirectory(sticky, 0, 10)),
        (Code.NO_ATTRIBUTE, meta.GetXattr(own, b"trusted.secret")),
        (Code.NOT_PERMITTED, meta.GetContent(own, 0)),
        (Code.NOT_PERMITTED, meta.CloseSession(root.session)),
        (Code.NOT_PERMITTED, CreateOwnSnapshot(top, 0, b"one", bytes(16))),
        (Code.NOT_PERMITTED, RemoveOwnSnapshot(top, 0, b"one")),
        (Code.NOT_PERMITTED, SetLock(program, LockKind.WHOLE, 0, True, 0, LOCK_END, False, 1)),
        (Code.INVALID, Reintegrate((await root.change(BeginLog(0))).log, 1, [])),
        (Code.INVALID, Reintegrate((await ann.call(BeginLog(0))).log, 2, [])),
    ):
        await refused(code, ann.call(request))
    for code, changes in (
        (Code.ACCESS_DENIED, lambda new: [creation(top, b"new")]),
        (Code.ACCESS_DENIED, lambda new: [meta.Unlink(sticky, b"bob")]),
        (Code.NOT_PERMITTED, lambda new: [creation(home, b"new", 0o4755, 0)]),
        (Code.NOT_PERMITTED, lambda new: [creation(home, b"new", kind=Kind.BLOCK_DEVICE)]),
        (Code.NOT_PERMITTED, lambda new: [meta.Link(program, home, b"new")]),
        (Code.NOT_PERMITTED, after_creation(lambda new: meta.SetAttributes(new, uid=0))),
        (Code.NOT_PERMITTED, after_creation(lambda new: meta.SetAttributes(new, 0o2755), sticky)),
        (Code.NOT_PERMITTED, after_creation(lambda new: meta.SetXattr(new, b"security.a", b"", 0))),
        (Code.EXISTS, lambda new: [creation(home, b"own"), meta.SetAttributes(new, uid=0)]),
        (Code.STALE_HANDLE, shared(own)),  # the snapshot belongs to a directory above the top
    ):
        await refused(code, ann.batch(changes))
    view = (await root.change(CreateSnapshot(top, b"top"))).number
    await refused(Code.NOT_PERMITTED, ann.batch(shared(program)))
    await refused(Code.STALE_HANDLE, ann.batch(shared(hidden)))
    into_program = meta.ShareData(of_group, inode_in(view, own), 0, 0, 1)
    await refused(Code.NOT_PERMITTED, ann.batch(lambda new: [into_program]))
    new = await ann.batch(shared(own))
    assert (await ann.call(meta.GetAttributes(new))).attributes.ctime_ns > 1
    assert (await ann.call(meta.ListXattrs(own))).names == []
    assert (await ann.call(meta.Lookup(top, b".."))).attributes.inode == top
    assert [volume.root for volume in (await ann.call(volumes.ListVolumes())).volumes] == [top]

    for machine, code in (("read-only", Code.READ_ONLY), ("other volume", Code.STALE_HANDLE)):
        limited = Ann(await server.reach(machine), top)
        await refused(code, limited.call(CreateOwnSnapshot(home, ANN, b"one", bytes(16))))


@pytest.fixture
async def plain(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery).start()


async def test_a_temporary_snapshot_ends_with_its_session_under_any_leader(plain):
    first, second, watcher = [await plain.client() for _ in range(3)]
    for client, name in ((first, b"first"), (second, b"second")):
        await client.call(CreateOwnSnapshot(1, 0, name, os.urandom(16), is_temporary=True))
    await first.call(CreateOwnSnapshot(1, 0, b"kept", b"session:" + os.urandom(8)))

    async def remain(*names):
        listed = (await watcher.call(ListOwnSnapshots(1))).snapshots
        return [entry.snapshot.name for entry in listed] == [*names]

    await first.call(meta.CloseSession(first.session))
    await eventually(lambda: remain(b"second", b"kept"))
    await plain.stop()
    await plain.start()
    for client in (second, watcher):
        await client.resume()
    assert await remain(b"second", b"kept")
    await second.call(meta.CloseSession(second.session))
    await eventually(lambda: remain(b"kept"))


async def test_only_a_marked_unfinished_clone_is_purged_from_the_trash(plain):
    client = await plain.client()
    await client.change(SetTrash(1, 3_600))

    async def below(inode):
        found = []
        for entry in (await client.call(meta.ReadDirectory(inode, 0, 100))).entries:
            is_directory = entry.attributes.kind is Kind.DIRECTORY
            found += [entry.name, *(await below(entry.attributes.inode) if is_directory else ())]
        return found

    async def only_the_others_remain():
        try:
            names = {*await below(inode_in(TRASH, 1))}
        except TideError:  # a directory was purged during the walk
            return False
        return {name for name in names if not name[:1].isdigit()} == {
            *(b"marked", b"in marked", UNFINISHED, b"in " + UNFINISHED, b"sub")
        }

    for name in (b"marked", UNFINISHED, UNFINISHED + b"1"):
        top = await directory(client, 1, name)
        if name != UNFINISHED:
            await client.change(meta.SetXattr(top, MARK_XATTR, b"0", 0))
        sub = await directory(client, top, b"sub")
        await file(client, sub, b"in " + name)
        await client.change(meta.Unlink(sub, b"in " + name))
        await client.change(meta.RemoveDirectory(top, b"sub"))
        await client.change(meta.RemoveDirectory(1, name))
    await eventually(only_the_others_remain)
