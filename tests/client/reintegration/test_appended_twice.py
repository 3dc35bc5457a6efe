"""A local append is applied exactly once, despite lost replies and appends by other clients."""

import os

import pytest
import trio
from tidefs.client.coda.disconnected.connectivity import Order
from tidefs.client.coda.disconnected.logged import request_of
from tidefs.client.coda.reintegration.batch import Batches
from tidefs.client.coda.reintegration.merge import Merger
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import CONTAINER_PIECE_BYTES, MERGED_MAX_BYTES, WRITE_BEHIND_AGE_MS
from tidefs.fs.messages.meta import Commit, Publish, Unlink
from tidefs.fs.messages.modlog import Reintegrate
from tidefs.tests.client.conftest import FakeMeta

F = "/f.txt"


@pytest.fixture
def lost(monkeypatch):
    """Actions to run right after the next ``Publish``, whose reply is then lost."""
    actions, exchange = [], FakeMeta.exchange

    async def exchanged(self, request, payload=(), *, session=None):
        reply = await exchange(self, request, payload, session=session)
        if isinstance(request, Publish) and actions:
            await actions.pop()()
            raise TideError(Code.NOT_CACHED, "the answer is lost")
        return reply

    monkeypatch.setattr(FakeMeta, "exchange", exchanged)
    return actions


async def save(laptop, way, data):
    """Save as editors do: in place, or by renaming a new file over the old one."""
    await laptop.put(F if way == "in place" else "/new", data)
    if way != "in place":
        await laptop.move("/new", F)


@pytest.mark.parametrize(
    ("others_way", "way"),
    [("in place", "in place"), ("in place", "replaced"), ("replaced", "replaced")],
)
async def test_the_reply_was_lost_when_the_link_broke(autojump_clock, two, way, others_way):
    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        store = anna.servers.store
        anna.servers.store = lambda *args, **more: store(*args, **(more | {"was_sent": True}))
        await anna.put(F, b"1\n2\n")
        del anna.servers.store
        ((_, change),) = anna.local.log.all()
        assert change.is_in_doubt
        await bert.remote.call(request_of(change), [b"1\n2\n"])
        await save(bert, others_way, b"1\n2\n3\n")
        await save(anna, way, b"1\n2\n4\n")
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {F: b"1\n2\n3\n4\n"}
        assert not anna.conflicts()


async def open_to_append(laptop):
    return await laptop.user.open((b"f.txt",), os.O_WRONLY | os.O_APPEND)


@pytest.mark.parametrize("is_applied", [True, False], ids=["applied", "not applied"])
async def test_the_link_broke_while_a_tail_was_sent_after_the_text_of_others(
    autojump_clock, two, monkeypatch, is_applied
):
    exchange = FakeMeta.exchange

    async def exchanged(self, request, payload=(), *, session=None):
        if self is not anna.remote or not isinstance(request, Commit):
            return await exchange(self, request, payload, session=session)
        monkeypatch.setattr(FakeMeta, "exchange", exchange)
        if is_applied:
            await exchange(self, request, payload, session=session)
        anna.servers.connectivity.order = Order.DISCONNECT
        anna.servers.decide()
        raise TideError(Code.NOT_CACHED, "the answer is lost")

    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await trio.sleep(1)  # sends the write-back log
        file = await open_to_append(anna)
        await bert.put(F, b"1\n2\n")
        await trio.sleep(1)
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        await file.write(0, b"3\n")
        await file.fsync()
        await file.close()
        assert anna.local.log.stores(file.inode)
        await append_directly(bert, file.inode, b"4\n")
        await anna.come_back()
        merged = b"1\n2\n3\n4\n" if is_applied else b"1\n2\n4\n3\n"
        assert await anna.tree() == await bert.tree() == {F: merged}
        assert not anna.conflicts()


async def append_slowly_until_the_first_commit(anna, bert, monkeypatch, tail):
    """Append after another client's two bytes, so slowly that the write-behind timer fires. The
    link breaks after the first commit."""
    exchange = FakeMeta.exchange

    async def exchanged(self, request, payload=(), *, session=None):
        reply = await exchange(self, request, payload, session=session)
        if self is anna.remote and isinstance(request, Commit):
            monkeypatch.setattr(FakeMeta, "exchange", exchange)
            anna.servers.connectivity.order = Order.DISCONNECT
            anna.servers.decide()
            raise TideError(Code.NOT_CACHED, "the answer is lost")
        return reply

    async def wait_space(size):
        await trio.sleep(3 * WRITE_BEHIND_AGE_MS / 1000)

    await anna.put(F, b"1\n")
    await trio.sleep(1)  # sends the write-back log
    file = await open_to_append(anna)
    await bert.put(F, b"1\n2\n")
    await trio.sleep(1)
    monkeypatch.setattr(FakeMeta, "exchange", exchanged)
    with monkeypatch.context() as slow:
        slow.setattr(anna.vfs.core.writer, "has_space", lambda size: False)
        slow.setattr(anna.vfs.core.writer, "wait_space", wait_space)
        await file.write(0, tail)
        await file.fsync()
    await file.close()
    assert anna.local.log.stores(file.inode)


async def test_a_tail_that_can_be_merged_is_committed_whole(autojump_clock, two, monkeypatch):
    tail = b"3" * CONTAINER_PIECE_BYTES
    async with two() as (anna, bert):
        await append_slowly_until_the_first_commit(anna, bert, monkeypatch, tail)
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {F: b"1\n2\n" + tail}
        assert not anna.conflicts()


async def test_a_partly_committed_tail_is_a_conflict_although_the_sizes_are_equal(
    autojump_clock, two, monkeypatch
):
    tail = b"3" * (MERGED_MAX_BYTES + 2)
    async with two() as (anna, bert):
        await append_slowly_until_the_first_commit(anna, bert, monkeypatch, tail)
        await anna.come_back()
        assert set((await anna.tree()).values()) == {b"1\n2\n" + tail[:-2], b"1\n" + tail}
        assert len(anna.conflicts()) == 1


async def append_directly(laptop, inode, text):
    """Append without the append lock, which this cluster never expires."""
    laptop.vfs.core.metadata.forget([inode])
    content = await laptop.get(F) + text
    await laptop.remote.exchange(Publish(inode, 0, len(content), None, 0), [content])
    laptop.vfs.core.metadata.forget([inode])


async def append_across_a_reconnection(anna, bert):
    """Return a file whose tail was written offline, and must go after another client's text."""
    await anna.put(F, b"1\n")
    await trio.sleep(1)  # sends the write-back log
    await anna.leave()
    file = await open_to_append(anna)
    await file.write(0, b"3\n")
    await anna.come_back()
    await bert.put(F, b"1\n2\n")
    await trio.sleep(1)
    return file


@pytest.mark.parametrize("is_applied", [True, False], ids=["applied", "not applied"])
async def test_the_mount_is_killed_while_it_sends_a_tail_that_was_written_offline(
    autojump_clock, two, monkeypatch, is_applied
):
    exchange, sending = FakeMeta.exchange, trio.Event()

    async def exchanged(self, request, payload=(), *, session=None):
        if self is not anna.remote or not isinstance(request, Commit):
            return await exchange(self, request, payload, session=session)
        monkeypatch.setattr(FakeMeta, "exchange", exchange)
        if is_applied:
            await exchange(self, request, payload, session=session)
        sending.set()
        return await trio.sleep_forever()

    async with two() as (anna, bert):
        file = await append_across_a_reconnection(anna, bert)
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(file.fsync)
            await sending.wait()
            anna.kill()
            nursery.cancel_scope.cancel()
        await append_directly(bert, file.inode, b"4\n")
        await anna.start()
        assert not anna.containers.sent_tails.load()
        await anna.come_back()
        merged = b"1\n2\n3\n4\n" if is_applied else b"1\n2\n4\n3\n"
        assert await anna.tree() == await bert.tree() == {F: merged}
        assert not anna.conflicts()


@pytest.mark.parametrize("is_full", [False, True], ids=["with space", "cache disk full"])
async def test_a_tail_that_was_written_offline_is_sent_and_leaves_no_record(
    autojump_clock, two, monkeypatch, is_full
):
    def refuse(path):
        raise TideError(Code.NO_SPACE, path)

    async with two() as (anna, bert):
        file = await append_across_a_reconnection(anna, bert)
        if is_full:
            monkeypatch.setattr(anna.disk, "make_directory", refuse)
        await file.close()
        assert await anna.tree() == await bert.tree() == {F: b"1\n2\n3\n"}
        assert not anna.containers.sent_tails.load()


@pytest.mark.parametrize("theirs", [b"", b"0\n"], ids=["alone", "merged"])
async def test_the_reply_was_lost_during_reintegration(
    autojump_clock, two, lost, monkeypatch, theirs
):
    async def nothing(self, is_due):
        return 0

    monkeypatch.setattr(Batches, "send", nothing)
    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        await anna.put(F, b"1\n2\n")
        if theirs:
            await bert.put(F, b"1\n" + theirs)

        async def append():
            bert.vfs.core.metadata.forget([(await bert.look(F)).inode])
            await bert.put(F, b"1\n" + theirs + b"2\n3\n")

        lost.append(append)
        await anna.come_back()
        assert not lost
        assert await anna.tree() == await bert.tree() == {F: b"1\n" + theirs + b"2\n3\n"}
        assert not anna.conflicts()


async def test_the_servers_have_forgotten_the_batch(autojump_clock, two, monkeypatch):
    exchange = FakeMeta.exchange

    async def exchanged(self, request, payload=(), *, session=None):
        if isinstance(request, Reintegrate) and not request.changes:
            monkeypatch.setattr(FakeMeta, "exchange", exchange)
            await bert.put(F, b"1\n2\n3\n")
        reply = await exchange(self, request, payload, session=session)
        if isinstance(request, Reintegrate) and request.changes:
            self.cluster.state.tables.write_back_logs.drop(request.log)
            raise TideError(Code.NOT_CACHED, "the answer is lost")
        return reply

    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        await anna.put(F, b"1\n2\n")
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        await anna.come_back()
        assert FakeMeta.exchange is exchange, "they were asked for the outcome"
        assert await anna.tree() == await bert.tree() == {F: b"1\n2\n3\n"}
        assert not anna.conflicts()


async def test_a_new_file_is_changed_and_removed_before_the_outcome_is_known(
    autojump_clock, two, monkeypatch
):
    """Another client has changed the file, so the file is preserved."""
    exchange = FakeMeta.exchange

    async def exchanged(self, request, payload=(), *, session=None):
        if isinstance(request, Reintegrate) and not request.changes:
            monkeypatch.setattr(FakeMeta, "exchange", exchange)
            await bert.put(F, b"1\n2\n")
            await anna.remove(F)
        reply = await exchange(self, request, payload, session=session)
        if isinstance(request, Reintegrate) and request.changes:
            raise TideError(Code.NOT_CACHED, "the answer is lost")
        return reply

    async with two() as (anna, bert):
        await anna.leave()
        await anna.put(F, b"1\n")
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        await anna.come_back()
        assert FakeMeta.exchange is exchange, "they were asked for the outcome"
        assert await anna.tree() == await bert.tree() == {F: b"1\n2\n"}
        assert [conflict.kind for conflict in anna.conflicts()] == ["remove/update"]


async def test_others_append_between_two_changes_that_carry_the_same_data(
    autojump_clock, two, monkeypatch
):
    """The first change sends the newest data, because the client has no older version."""

    async def nothing(self, is_due):
        return 0

    monkeypatch.setattr(Batches, "send", nothing)
    carry_out, changes = Merger.apply, []
    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        emulator = anna.servers._emulator
        store = emulator.store
        emulator.store = lambda *args, **more: store(*args, **(more | {"is_in_doubt": True}))
        await anna.put(F, b"1\n2\n")
        await anna.put(F, b"1\n2\n3\n")
        del emulator.store

        async def carried_out(self, change):
            is_done = await carry_out(self, change)
            if not changes:
                await bert.put(F, b"1\n2\n3\n4\n")
            changes.append(change)
            return is_done

        monkeypatch.setattr(Merger, "apply", carried_out)
        await anna.come_back()
        assert len(changes) == 2
        assert await anna.tree() == await bert.tree() == {F: b"1\n2\n3\n4\n"}
        assert not anna.conflicts()


async def test_the_mount_was_killed_after_sending_the_data(autojump_clock, two):
    """The mount is killed again after it has recovered the data from its disk."""
    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await trio.sleep(1)  # lets the client record the servers' version
        file = await anna.user.open((b"f.txt",))
        await file.write(2, b"2\n")
        await file.fsync()
        anna.kill()
        await bert.remote.exchange(Publish(file.inode, 0, 4, None, 0), [b"1\n2\n"])
        await bert.put(F, b"1\n2\n3\n")
        for _ in range(2):
            await anna.start()
            assert anna.local.log.stores(file.inode)
            anna.kill()
        await anna.start()
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {F: b"1\n2\n3\n"}
        assert not anna.conflicts()


async def test_merged_contents_are_readable_before_reintegration_ends(
    autojump_clock, two, monkeypatch
):
    async def nothing(self, is_due):
        return 0

    monkeypatch.setattr(Batches, "send", nothing)
    found, carry_out = [], Merger.apply
    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        await anna.put(F, b"1\n2\n")
        await anna.link(F, "/g")
        await bert.put(F, b"1\n3\n")
        assert await anna.get(F) == b"1\n2\n"

        async def looked(self, change):
            found.append(await anna.get(F))
            return await carry_out(self, change)

        monkeypatch.setattr(Merger, "apply", looked)
        await anna.come_back()
        assert found == [b"1\n2\n", b"1\n3\n2\n"]


async def test_two_consecutive_replies_are_lost(autojump_clock, two, lost, monkeypatch):
    """The first reply is lost when the link breaks, before the servers received the data. The
    second is lost after the data was merged with another client's."""

    async def nothing(self, is_due):
        return 0

    monkeypatch.setattr(Batches, "send", nothing)
    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        emulator = anna.servers._emulator
        store = emulator.store
        emulator.store = lambda *args, **more: store(*args, **(more | {"is_in_doubt": True}))
        await anna.put(F, b"1\n2\n")
        del emulator.store
        await anna.put(F, b"1\n2\n3\n")
        await bert.put(F, b"1\n0\n")

        async def append():
            await anna.put(F, b"1\n2\n3\n4\n")

        lost.append(append)
        await anna.come_back()
        assert not lost
        assert await anna.tree() == await bert.tree() == {F: b"1\n0\n2\n3\n4\n"}
        assert not anna.conflicts()


async def test_more_is_appended_locally_while_the_merged_text_is_sent(
    autojump_clock, two, monkeypatch
):
    exchange, written = FakeMeta.exchange, []

    async def nothing(self, is_due):
        return 0

    async def exchanged(self, request, payload=(), *, session=None):
        if isinstance(request, Publish) and not written:
            written.append(request)
            await anna.put(F, b"1\n2\n4\n")
        return await exchange(self, request, payload, session=session)

    monkeypatch.setattr(Batches, "send", nothing)
    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        await anna.put(F, b"1\n2\n")
        await bert.put(F, b"1\n3\n")
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        await anna.come_back()
        assert written
        assert await anna.tree() == await bert.tree() == {F: b"1\n3\n2\n4\n"}
        assert not anna.conflicts()


@pytest.mark.parametrize("is_lost", [False, True], ids=["answered", "unanswered"])
async def test_both_sides_append_during_each_of_several_uploads(
    autojump_clock, two, monkeypatch, is_lost
):
    exchange, rounds = FakeMeta.exchange, [(b"4\n", b"c\n"), (b"3\n", b"b\n")]

    async def nothing(self, is_due):
        return 0

    async def exchanged(self, request, payload=(), *, session=None):
        reply = await exchange(self, request, payload, session=session)
        if isinstance(request, Publish) and self is not bert.remote and rounds:
            ours, theirs = rounds.pop()
            await anna.put(F, await anna.get(F) + ours)
            bert.vfs.core.metadata.forget([request.inode])
            await bert.put(F, await bert.get(F) + theirs)
            if is_lost:
                raise TideError(Code.NOT_CACHED, "the answer is lost")
        return reply

    monkeypatch.setattr(Batches, "send", nothing)
    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        await anna.put(F, b"1\n2\n")
        await bert.put(F, b"1\na\n")
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        await anna.come_back()
        assert not rounds
        assert await anna.tree() == await bert.tree() == {F: b"1\na\n2\nb\n3\nc\n4\n"}
        assert not anna.conflicts()


async def test_the_mount_is_killed_while_the_merged_text_is_sent(autojump_clock, two, monkeypatch):
    """The restarted mount has the local version, without any remote data."""
    exchange, sending = FakeMeta.exchange, trio.Event()

    async def nothing(self, is_due):
        return 0

    async def exchanged(self, request, payload=(), *, session=None):
        if isinstance(request, Publish) and not sending.is_set():
            sending.set()
            await trio.sleep_forever()
        return await exchange(self, request, payload, session=session)

    monkeypatch.setattr(Batches, "send", nothing)
    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        await anna.put(F, b"1\n2\n")
        await bert.put(F, b"1\n3\n")
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        anna.servers.connectivity.order = Order.NONE
        await sending.wait()
        anna.kill()
        await anna.start()
        assert await anna.get(F) == b"1\n2\n"
        await anna.come_back()
        assert await anna.tree() == await bert.tree() == {F: b"1\n3\n2\n"}
        assert not anna.conflicts()


async def test_a_file_is_saved_again_right_after_it_was_merged(autojump_clock, two, monkeypatch):
    exchange, found = FakeMeta.exchange, []

    async def exchanged(self, request, payload=(), *, session=None):
        if isinstance(request, Unlink) and not found:  # unlink of the editor's temporary name
            found.append(await anna.get(F))
            await anna.put("/newer", found[0] + b"4\n")
            await anna.move("/newer", F)
        return await exchange(self, request, payload, session=session)

    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        await save(anna, "replaced", b"1\n2\n")
        await bert.put(F, b"1\n3\n")
        assert await anna.get(F) == b"1\n2\n"
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        await anna.come_back()
        assert found == [b"1\n3\n2\n"]
        assert await anna.tree() == await bert.tree() == {F: b"1\n3\n2\n4\n"}
        assert not anna.conflicts()


async def test_the_merged_text_is_cached_though_its_reply_was_lost(autojump_clock, two, lost):
    async with two() as (anna, bert):
        await anna.put(F, b"1\n")
        await anna.leave()
        await anna.put(F, b"1\n2\n")
        await bert.put(F, b"1\n3\n")
        lost.append(trio.lowlevel.checkpoint)
        await anna.come_back()
        assert not lost
        assert await anna.tree() == await bert.tree() == {F: b"1\n3\n2\n"}
