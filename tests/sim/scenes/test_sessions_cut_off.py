"""An ``afs`` mount that loses its session, or is killed, before a close has returned."""

import pytest
import trio
from tidefs.client.vfs.interface import NewAttributes
from tidefs.client.wholefile.connected import ConnectedPublisher
from tidefs.client.wholefile.transfer import Transfers
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import SESSION_LEASE_MS
from tidefs.fs.messages.clients import EvictClient
from tidefs.metaserver.state.tables.sessions import Sessions

from ..harness.stage import Stage, play
from ..harness.user import User, settled

PATH = (b"file",)
LEASE_S = SESSION_LEASE_MS / 1000
SOON_S = 1.0


async def put(user: User, data: bytes) -> None:
    file = await user.open(PATH)
    await file.truncate(0)
    await file.write(0, data)
    await file.close()


async def content(user: User) -> bytes:
    return (await user.read_all(PATH))[1]


@pytest.mark.parametrize("length", [100, 100_000])
@pytest.mark.parametrize("replaced", [False, True])
@pytest.mark.parametrize("is_retained", [False, True])
def test_published_data_that_was_replaced_does_not_reappear(
    length, replaced, is_retained, monkeypatch
):
    """The reply is lost, so the publication is in doubt, but another mount has already seen it."""
    mine, theirs = b"m" * length, b"t" * length
    if not is_retained:
        monkeypatch.setattr(Sessions, "retain", lambda self, session: None)

    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", "afs"), await stage.mount("c1", "afs")
        await (await user.create(PATH, 0o644)).close()
        await put(other, b"old")
        errors: list[Code] = []

        async def close() -> None:
            try:
                await put(user, mine)
            except TideError as error:
                errors.append(error.code)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(close)
            await stage.seen("c0>m1", "Publish#")
            with stage.kept_back("m1", "c0"):
                await trio.sleep(SOON_S)
                assert await content(other) == mine
                if replaced:
                    await put(other, theirs)
                if not is_retained:
                    await other.vfs.core.meta.call(EvictClient(user.vfs.core.meta.session))
                await trio.sleep(2 * LEASE_S)
        assert errors == [Code.SESSION_EXPIRED] * (not is_retained)
        for each in (user, other):
            assert await content(each) == (theirs if replaced else mine)

    play(scene)


@pytest.mark.parametrize("length", [100, 100_000])
def test_a_version_of_the_same_size_and_time_is_not_taken_for_a_lost_one(length, monkeypatch):
    is_cut, send = trio.Event(), Transfers._replace

    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", "afs"), await stage.mount("c1", "afs")
        await (await user.create(PATH, 0o644)).close()
        await put(other, b"old")

        async def lose_the_first(self, request, *rest):
            if not is_cut.is_set():
                stage.cluster.network.block("c0", "m1", hold=False)
                is_cut.set()
            return await send(self, request, *rest)

        async def put_with_time(writer: User, data: bytes) -> None:
            file = await writer.open(PATH)
            await file.write(0, data)
            await settled(writer.vfs.setattr(file.inode, NewAttributes(mtime_ns=1), None))
            await file.close()

        monkeypatch.setattr(Transfers, "_replace", lose_the_first)
        monkeypatch.setattr(ConnectedPublisher, "_replace_locally", lambda *_: False)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(put_with_time, user, b"m" * length)
            await is_cut.wait()
            await trio.sleep(2 * LEASE_S)
            await put_with_time(other, b"t" * length)
            stage.cluster.network.open("c0", "m1")
        for each in (user, other):
            assert await content(each) == b"m" * length  # the last close wins

    play(scene)


@pytest.mark.parametrize("theirs", [b"mine", b"ours", bytes(4)])
def test_synced_data_is_quarantined_unless_the_servers_have_the_same(theirs, caplog):
    async def scene(stage: Stage) -> None:
        user, other = await stage.mount("c0", "afs"), await stage.mount("c1", "afs")
        file = await user.create(PATH, 0o644)
        await file.write(0, b"mine")
        await file.fsync()
        stage.kill("c0")
        await put(other, theirs)
        assert await content(await stage.mount("c0", "afs", keeps_disk=True)) == theirs
        assert ("aside/" in caplog.text) == (theirs != b"mine")

    play(scene, syncs_locally=True)
