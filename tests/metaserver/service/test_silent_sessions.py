"""What a leader retains for a silent session, for whom, and when it gives that up."""

import pytest
import trio
from msgspec.structs import replace
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import LOCK_END, MIB
from tidefs.fs.messages import meta, modlog, raft
from tidefs.fs.messages.access import RemoveAccess
from tidefs.fs.messages.base import to_wire
from tidefs.fs.messages.clients import EvictClient
from tidefs.fs.messages.locks import GetSessionLocks, ListLocks, LockKind, ReclaimSession
from tidefs.fs.messages.quotas import OwnerKind, SetQuota
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.fs.messages.volumes import CreateVolume, ListVolumes, RemoveVolume, Settings, SetVolume
from tidefs.fs.process.config import Duration
from tidefs.metaserver.service import trash_purger
from tidefs.metaserver.sessions import silence

from ..group_live import LiveGroup
from ..live import TIMEOUT_S, Client, FakeChunkserver, Metaserver, eventually
from ..lockers import QueryLock
from .client_steps import listed, lock, wait_ended
from .guarded import server  # noqa: F401 - a fixture
from .limited_tree import ANNA, USER, create, error, made, read, tree  # noqa: F401

NEVER = Duration(3_600_000)


async def retried(send, request, **options):
    with trio.fail_after(TIMEOUT_S):
        while True:
            try:
                return await send(request, **options)
            except TideError as refusal:
                if refusal.code is not Code.BUSY:
                    raise
            await trio.sleep(0.005)


class Mount(Client):
    """A client that reclaims its sessions, and repeats a change after BUSY."""

    async def open_session(self):
        self.peer = await self.server.connect()
        opened = await self.call(meta.OpenSession(self.nonce, "here", 1, reclaims=True))
        self.session = opened.session
        return self

    async def resume(self, open_inodes=()):
        self.peer = await self.server.connect()
        await self.call(meta.ResumeSession(self.session, [*open_inodes], [], reclaims=True))

    async def change(self, request, payload=(), slot=0):
        self.sequence += 1
        change = super().change
        return await retried(change, request, payload=payload, sequence=self.sequence, slot=slot)

    async def fall_silent(self):
        """End the session lease now. Return the outcome of the last change."""
        self.peer = await self.server.connect()
        return await retried(self.call, meta.GetReply(self.session, 0, self.sequence))

    async def reclaim(self, other):
        return (await retried(self.call, ReclaimSession(self.session, other.session))).tokens

    async def locked(self, name):
        inode = await self.create(name)
        return inode, (await self.change(lock(inode))).token

    async def write(self, inode, size):
        commit = meta.Commit(inode, size, None, [meta.Patch(0, size)], [], 0, False)
        await self.change(commit, [bytes(size)])

    async def unnamed(self, size=0, uid=ANNA, parent=ROOT):
        node = await self.change(meta.CreateUnnamed(parent, 0o666, uid, uid, 0, False))
        if size:
            await self.write(node.attributes.inode, size)
        return node.attributes.inode

    def query(self, inode):
        return QueryLock(self.session, inode, LockKind.WHOLE, 2, True, 0, LOCK_END)


async def mounts(leader, count):
    return [await Mount(leader).open_session() for _ in range(count)]


async def metric(client, name):
    return dict((await client.call(raft.GetMetrics())).values)[name]


async def silent(client):
    return [one.session for one in (await listed(client)).values() if one.silent and not one.ending]


async def wait_deleted(client, inode):
    async def is_deleted():
        return await error(client, meta.GetAttributes(inode)) is Code.STALE_HANDLE

    await eventually(is_deleted)


async def wait_reaper(client):
    await client.call(meta.Release([inode := await client.unnamed(uid=0)]))
    await wait_deleted(client, inode)


async def restart(leader):
    await leader.stop(crash=True)
    await leader.start()


@pytest.fixture
async def leader(tmp_path, nursery):
    return await Metaserver(tmp_path, nursery, session_lease=NEVER).start()


async def protecting(tmp_path, nursery, time_ms):
    """A leader under which a test revokes an exclusive lock after this time."""
    settings = {"session_lease": NEVER, "lock_protection": Duration(time_ms)}
    return await Metaserver(tmp_path, nursery, **settings).start()


# --- the return


@pytest.mark.parametrize("failover", ["never", "live", "silent", "reclaimed"])
async def test_locks_files_and_replies_are_reclaimed(leader, failover):
    [old] = await mounts(leader, 1)
    unnamed, (inode, token) = await old.unnamed(5), await old.locked("file")
    if failover == "live":
        await restart(leader)
    await old.fall_silent()
    if failover == "silent":
        await restart(leader)
    [new] = await mounts(leader, 1)
    await wait_reaper(new)  # which does not run during a grace period
    assert (await old.fall_silent()).fields[0] == token
    assert await new.call(meta.GetReply(old.session, 1, 1)) == meta.StoredReply(is_known=True)
    assert (await listed(new))[old.session].held_bytes == 5
    assert (await new.call(meta.GetStatus())).sessions == await metric(new, "silent_sessions") == 1
    assert await new.reclaim(old) == [(inode, token)]
    if failover == "reclaimed":
        await restart(leader)
        await new.resume([unnamed])
    assert await new.reclaim(old) == [(inode, token)]
    await wait_reaper(new)
    assert await error(new, read(unnamed)) is None
    assert (await silent(new), await metric(new, "silent_sessions_ended_total")) == ([], 0)
    await new.call(meta.Release([unnamed]))
    await wait_deleted(new, unnamed)


async def test_a_missing_session_retains_its_locked_files_but_no_new_file(leader):
    [old] = await mounts(leader, 1)
    inode, _ = await old.locked("file")
    await restart(leader)
    [other] = await mounts(leader, 1)
    new = await other.unnamed()
    await old.fall_silent()
    await other.change(meta.Unlink(ROOT, b"file"))
    await other.call(meta.Release([new]))
    await wait_deleted(other, new)
    assert await error(other, read(inode)) is None


async def test_a_silent_session_accepts_nothing_and_its_nonce_opens_another(tmp_path, nursery):
    leader = await protecting(tmp_path, nursery, 0)
    [old] = await mounts(leader, 1)
    (inode, token), session = await old.locked("file"), old.session
    await old.fall_silent()
    for request in (
        ReclaimSession(session, 1),
        meta.KeepAlive(session),
        create(ROOT),
        meta.ResumeSession(session, [], []),
        old.query(inode),
    ):
        assert await error(old, request) is Code.SESSION_EXPIRED, request
    await old.open_session()
    assert (await old.call(ReclaimSession(old.session, session))).tokens == [(inode, token)]


async def test_invalid_sessions_are_not_reclaimed(leader):
    [one] = await mounts(leader, 1)
    for number in (-1, one.session):
        assert await error(one, ReclaimSession(one.session, number)) is Code.INVALID
    for number in (0, 999, 2**64 - 1):
        assert (await one.call(ReclaimSession(one.session, number))).tokens == []
        assert not (await one.call(meta.GetReply(number, number, number))).is_known
        for request in (ReclaimSession(number, one.session), meta.KeepAlive(number)):
            assert await error(one, request) is Code.SESSION_EXPIRED
    assert await error(one, meta.KeepAlive(one.session)) is None


async def test_a_full_metadata_disk_prevents_no_revocation_or_return(tmp_path, nursery):
    leader = await protecting(tmp_path, nursery, 1)
    old, new = await mounts(leader, 2)
    kept, (tested, _) = await old.locked("kept"), await old.locked("tested")
    leader.disk.capacity_bytes = leader.disk.used_bytes + 1

    async def is_full():
        return await error(new, meta.SetAttributes(ROOT, mode=0o755)) is Code.NO_SPACE

    await eventually(is_full)
    await old.fall_silent()

    async def is_free():
        return not (await new.call(new.query(tested))).locks

    await eventually(is_free)
    assert await new.reclaim(old) == [kept]


async def test_a_takeover_by_a_newer_client_makes_a_session_reclaimable(leader):
    successor = Mount(leader)
    successor.session = (await leader.client()).session
    await successor.resume()
    assert (await successor.fall_silent()).is_known


# --- locks


async def test_the_end_of_the_lease_passes_on_only_the_contested_lock(tmp_path, nursery):
    leader = await Metaserver(tmp_path, nursery, session_lease=Duration(400)).start()
    dead, waiter = await mounts(leader, 2)
    (contested, _), _ = await dead.locked("contested"), await dead.locked("other")
    await waiter.change(replace(lock(contested), wait=True))
    queued = await metric(waiter, "raft_applied_index")

    async def has_lease_ended():
        await waiter.call(meta.KeepAlive(waiter.session))
        return await silent(waiter)

    await eventually(has_lease_ended)
    assert (await waiter.call(GetSessionLocks(waiter.session))).tokens == [(contested, queued + 1)]
    assert [one.is_silent for one in (await waiter.call(ListLocks(0, 0, 9))).locks] == [False, True]
    assert await metric(waiter, "lock_revocations_total") == 1


@pytest.mark.parametrize("in_compound", [False, True])
async def test_a_tested_lock_is_revoked_durably(tmp_path, nursery, in_compound):
    leader = await protecting(tmp_path, nursery, 0)
    old, other = await mounts(leader, 2)
    query = other.query((await old.locked("file"))[0])
    await old.fall_silent()
    if in_compound:
        reply = await other.call(meta.Compound([meta.Step(query.METHOD, [*to_wire(query)])]))
        assert not reply.outcomes[0].fields[0]
    else:
        assert (await other.call(query)).locks == []
    await restart(leader)
    await other.resume()
    assert await other.reclaim(old) == []


async def test_a_group_retains_a_lock_under_a_leader_with_a_wrong_clock(tmp_path, nursery):
    group = await LiveGroup(tmp_path, nursery, 3).start()

    [old] = await mounts(first := await group.leader(), 1)
    held = await old.locked("file")
    await old.fall_silent()
    for member in group.others(first):
        member.clock.ahead_ns = 3 * 86_400 * 10**9
    [new] = await mounts(await group.hand_over(), 1)
    assert await error(await first.connect(), new.query(held[0])) is Code.NOT_LEADER
    [new] = await mounts(await group.hand_over(), 1)
    assert await new.reclaim(old) == [held]
    await group.agree()


# --- the end


@pytest.mark.parametrize("reason", ["client", "failover", "eviction"])
async def test_a_session_can_end_with_its_lease(tmp_path, nursery, reason):
    leader = await Metaserver(tmp_path, nursery, session_lease=Duration(200)).start()
    admin, one = (
        await leader.connect(),
        (Client if reason in ("client", "failover") else Mount)(leader),
    )
    await one.open_session()
    if reason == "failover":
        await restart(leader)
        admin = await leader.connect()
    if reason == "eviction":
        await admin.call(EvictClient(one.session))
    await wait_ended(admin, one.session)
    assert await metric(admin, "silent_sessions_ended_total") == 0


@pytest.mark.parametrize("kind", [EvictClient, meta.CloseSession])
async def test_a_silent_session_has_ended_at_the_reply(leader, kind):
    old, new = await mounts(leader, 2)
    unnamed, (inode, _) = await old.unnamed(), await old.locked("file")
    await old.fall_silent()
    await new.call(kind(old.session))
    assert await metric(new, "silent_sessions_ended_total") == 1
    await restart(leader)
    await new.resume()
    assert not (await old.fall_silent()).is_known
    assert await new.reclaim(old) == []
    assert (await new.change(lock(inode))).after_loss
    await wait_deleted(new, unnamed)


async def test_the_longest_silence_ends_at_the_limits(leader, monkeypatch):
    monkeypatch.setattr(silence, "SILENT_SESSIONS_MAX", 2)
    monkeypatch.setattr(silence, "POLL_S", 0.01)
    first, second, third = await mounts(leader, 3)
    await second.fall_silent()
    await first.fall_silent()
    await restart(leader)
    await third.fall_silent()
    await wait_ended(third, second.session)
    assert await silent(third) == [first.session, third.session]
    monkeypatch.setattr(silence, "SILENT_SESSION_MS", 1)
    await wait_ended(third, third.session)


async def test_an_idle_leader_logs_the_time_for_its_successor(leader, monkeypatch):
    monkeypatch.setattr(trash_purger, "TICK_S", 0)
    [old] = await mounts(leader, 1)
    await old.fall_silent()
    before = await metric(old, "raft_applied_index")

    async def has_logged():
        return await metric(old, "raft_applied_index") > before

    await eventually(has_logged)


async def test_a_removed_volume_ends_with_the_session_that_holds_its_last_file(leader):
    old, admin = await mounts(leader, 2)
    root = (await admin.change(CreateVolume("v", ROOT, b"v", 0o777, 0, 0, Settings()))).root
    inode = await old.create("file", parent=root, opened=True)
    await old.write(inode, 7)
    await old.fall_silent()
    await admin.change(RemoveVolume(root, force=True))
    await wait_deleted(admin, root)
    assert (await listed(admin))[old.session].held_bytes == 7
    await admin.call(EvictClient(old.session))
    await wait_deleted(admin, inode)
    assert len((await admin.call(ListVolumes())).volumes) == 1


# --- space


async def holders(leader, *files):
    """A silent session for each (size, uid), and its unnamed file."""
    found = await mounts(leader, len(files))
    for one, file in zip(found, files, strict=True):
        one.file = await one.unnamed(*file)
        await one.fall_silent()
    return found


async def test_a_quota_ends_only_the_sessions_that_make_a_change_fit(leader):
    [writer] = await mounts(leader, 1)
    found = await holders(leader, (100, 7), (0, ANNA), *[(100, ANNA)] * 4)
    await writer.call(meta.Open(found[2].file, 0))
    await writer.change(SetQuota(ROOT, OwnerKind.USER, ANNA, 400, None))
    inode, sessions = await writer.unnamed(), [one.session for one in found]
    with pytest.raises(TideError, match="301 B"):
        await writer.write(inode, 301)
    assert await silent(writer) == sessions
    await writer.write(inode, 150)
    assert await silent(writer) == [*sessions[:3], sessions[5]]


@pytest.mark.parametrize("obstacle", ["second quota", "resumed upload"])
async def test_no_session_ends_in_vain(leader, obstacle):
    old, writer = await mounts(leader, 2)
    inode = await old.unnamed(100, uid=7)
    await writer.change(SetVolume(ROOT, Settings(bytes_max=100)))
    await old.call(meta.KeepUpload(inode))
    if obstacle == "resumed upload":
        await writer.call(meta.KeepUpload(inode))
    else:
        await writer.change(SetQuota(ROOT, OwnerKind.GROUP, ANNA, 10, None))
    await old.fall_silent()
    with pytest.raises(TideError, match="quota"):
        await writer.unnamed(50)
    assert await silent(writer) == [old.session]


@pytest.mark.parametrize("absence", ["silent", "ended", "closed"])
async def test_a_quota_deletes_only_the_interrupted_uploads_that_make_a_change_fit(leader, absence):
    await FakeChunkserver(leader, 1).start()
    writer, *uploaders = await mounts(leader, 4)
    await writer.change(SetVolume(ROOT, Settings(bytes_max=300)))
    uploads = [await one.unnamed(100) for one in uploaders]
    for one, upload in zip(uploaders, uploads, strict=True):
        await one.call(meta.KeepUpload(upload))
    assert (await writer.call(meta.GetSpace())).free_bytes == 0
    for one, upload in zip(uploaders[1:], uploads[1:], strict=True):
        if absence == "silent":
            await one.fall_silent()
        elif absence == "ended":
            await one.call(meta.CloseSession(one.session))
        else:
            await one.call(meta.Release([upload]))
    assert (await writer.call(meta.GetSpace())).free_bytes == 200
    inode = await writer.unnamed()
    with pytest.raises(TideError, match="quota"):
        await writer.write(inode, 201)
    await writer.write(inode, 100)
    found = [await error(writer, meta.GetAttributes(upload)) for upload in uploads]
    assert found == [None, Code.STALE_HANDLE, None]


async def test_a_file_that_is_deleted_later_counts_as_free_and_enters_the_trash(leader):
    for number in (1, 2):
        await FakeChunkserver(leader, number).start()
    old, writer = await mounts(leader, 2)
    await writer.change(SetTrash(0, 3_600))
    await writer.change(SetVolume(ROOT, Settings(bytes_max=100)))
    await old.write(await old.create("file", opened=True), 80)
    await old.fall_silent()
    assert (await writer.call(meta.GetSpace())).free_bytes == 20
    await writer.change(meta.Unlink(ROOT, b"file"))
    assert (await writer.call(meta.GetSpace())).free_bytes == 100
    await writer.call(EvictClient(old.session))

    async def is_in_trash():
        return (await writer.call(meta.GetStatus())).trash_bytes == 80

    await eventually(is_in_trash)


@pytest.mark.parametrize("is_upload", [False, True])
@pytest.mark.parametrize("way", ["concurrently", "transaction"])
async def test_changes_that_exceed_a_quota_only_together_get_space(leader, way, is_upload):
    [writer] = await mounts(leader, 1)
    for _ in range(2 * is_upload):
        await writer.call(meta.KeepUpload(upload := await writer.unnamed(1)))
        await writer.call(meta.Release([upload]))
    found = [] if is_upload else await holders(leader, (0, ANNA), (0, ANNA))
    await writer.change(SetQuota(ROOT, OwnerKind.USER, ANNA, None, 3))
    if way == "transaction":
        log = await writer.change(modlog.BeginLog(0))
        names = enumerate((b"a", b"b"), log.first)
        changes = [made(replace(create(ROOT), name=name), inode) for inode, name in names]
        assert not (await writer.change(modlog.Reintegrate(log.log, 1, changes, guards=[]))).refused
    else:
        async with trio.open_nursery() as nursery:
            for slot, name in enumerate((b"a", b"b")):
                nursery.start_soon(writer.change, replace(create(ROOT), name=name), (), slot)
    assert await silent(writer) == [one.session for one in found[1:]]


async def test_a_full_chunkserver_ends_only_a_session_that_frees_a_replica(tmp_path, nursery):
    leader = await Metaserver(tmp_path, nursery, session_lease=NEVER, replicas=1).start()
    disk, [inline] = await FakeChunkserver(leader, 1).start(), await holders(leader, (100, ANNA))
    in_snapshot, large, writer = await mounts(leader, 3)
    for one in (in_snapshot, large):
        inode = await one.create("file", opened=True)
        [place] = await one.layout(inode, write=True)
        disk.write(place)
        await one.commit(inode, [place], MIB, base=1)
        await one.fall_silent()
        if one is in_snapshot:
            await writer.change(CreateSnapshot(ROOT, b"snapshot"))
        await writer.change(meta.Unlink(ROOT, b"file"))

    async def grows_soon():
        return (await writer.call(meta.GetSpace(was_refused=True))).grows_soon

    assert not await grows_soon()
    disk.free_bytes = 0
    await eventually(grows_soon)
    await wait_deleted(writer, inode)
    assert await silent(writer) == [inline.session, in_snapshot.session]


# --- limited machines


@pytest.mark.parametrize("is_silent", [False, True])
async def test_a_limited_machine_cannot_use_the_session_of_another(tree, is_silent):  # noqa: F811
    [unlimited], limited = await mounts(tree.server, 1), await tree.machine(kind=Mount)
    other = await tree.machine(replace(USER, number=21, name="other"), Mount)
    for one, inode in ((unlimited, tree.file), (limited, tree.outside)):
        await one.change(lock(inode))
        if is_silent:
            await retried(one.call, meta.GetReply(one.session, 0, 1))
        assert not (await other.call(meta.GetReply(one.session, 0, 1))).is_known
        assert await other.reclaim(one) == []
        for request in (meta.CloseSession(one.session), ReclaimSession(one.session, other.session)):
            assert await error(other, request) is Code.SESSION_EXPIRED
        found = (await listed(tree.owner))[one.session]
        assert (found.locks, found.silent, found.ending) == (1, is_silent, False)


@pytest.mark.parametrize("failover", [False, True])
async def test_reclaiming_gives_no_path_to_a_file_named_as_open(tree, failover):  # noqa: F811
    old = await tree.machine(kind=Mount)
    unnamed = await old.unnamed(parent=tree.inner)
    await tree.chmod(tree.top, 0o700)
    await old.resume([unnamed, tree.file])
    await old.fall_silent()
    if failover:
        await restart(tree.server)
    [new] = await mounts(tree.server, 1)
    await new.reclaim(old)
    assert await error(new, read(unnamed)) is None
    assert await error(new, read(tree.file)) is Code.STALE_HANDLE


async def test_a_silent_session_ends_with_its_access(tree):  # noqa: F811
    old = await tree.machine(kind=Mount)
    await old.fall_silent()
    assert await silent(tree.owner) == [old.session]
    await tree.owner.change(RemoveAccess(USER.name))
    await wait_ended(tree.owner, old.session)


async def test_a_reported_file_without_a_lease_is_not_retained(leader):
    old, other = await mounts(leader, 2)
    inode = await other.create("file")
    await old.call(meta.KeepAlive(old.session, opened=(inode, 0, 2**63)))
    await old.fall_silent()
    await other.change(meta.Unlink(ROOT, b"file"))
    await wait_deleted(other, inode)
