"""A mount preserves the cached files that a restore has removed from the servers."""

import trio
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.coda.reintegration.lost_history import LostHistory
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import GetAttributes
from tidefs.tests.client.conftest import FakeMeta


def watch(laptop, history):
    """Let the laptop's sessions report ``history``."""
    parts = laptop.local, laptop.servers, laptop.containers, laptop._courier
    lost = LostHistory(*parts, lambda: history, laptop.disk)
    laptop.parts = laptop.parts._replace(must_stay_offline=lost.is_pending)
    laptop._tasks.start_soon(lost.run)
    return lost


async def preserved(laptop):
    found = {}
    for one in laptop.conflicts():
        file = laptop.disk.open(one.kept)
        found[one.path] = bytes(await file.read(0, file.size()))
        file.close()
    return found


async def test_files_that_the_servers_lack_are_preserved_once(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.mkdir("/d")
        for path in ("/same", "/chmod", "/older", "/d/lost"):
            await anna.put(path, path.encode())
        await anna.leave()
        await anna.put("/unsent", b"unsent")
        await anna.chmod("/chmod", 0o600)
        await bert.remove("/d")
        await bert.put("/older", b"OLD")
        watch(anna, 7)
        await trio.sleep(10)
        assert await anna.get("/d/lost") == b"/d/lost", "the user has not reconnected"
        await anna.come_back()
        assert await preserved(anna) == {"/older": b"/older", "/d/lost": b"/d/lost"}
        assert sorted(one.entry.name for one in anna.conflicts()) == [b"d/lost", b"older"]
        assert await anna.tree() == await bert.tree()
        await anna.local.journal.sync()
        anna.kill()
        await anna.start()
        assert not watch(anna, 7).is_pending()
        assert len(await preserved(anna)) == 2


async def test_equal_size_and_mtime_prove_nothing(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put("/file", b"new")
        mtime_ns = (await anna.look("/file")).mtime_ns
        await anna.leave()
        await bert.put("/file", b"old")
        await bert.user.change((b"file",), NewAttributes(mtime_ns=mtime_ns))
        watch(anna, 7)
        await anna.come_back()
        assert await preserved(anna) == {"/file": b"new"}


async def test_an_open_file_is_preserved_at_its_close(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put("/open", b"only copy")
        file = await anna.user.open((b"open",))
        await anna.leave()
        await bert.put("/open", b"restored version")
        watch(anna, 7)
        await anna.come_back()
        await file.close()
        assert await preserved(anna) == {"/open": b"only copy"}
        assert await anna.get("/open") == b"restored version"


async def test_a_connected_mount_stays_offline_until_it_has_compared(
    autojump_clock, two, monkeypatch
):
    codes, answer = [Code.DEVICE_ERROR], FakeMeta.answer

    def fail(self, request, payload):
        if self is not anna.remote and isinstance(request, GetAttributes):
            raise TideError(codes[0], "no reply")
        return answer(self, request, payload)

    async with two() as (anna, _):
        await anna.put("/file", b"data")
        monkeypatch.setattr(FakeMeta, "answer", fail)
        lost = watch(anna, 7)
        anna.remote.events.linked()
        assert anna.servers.state is State.DISCONNECTED
        await trio.sleep(60)
        assert (anna.servers.state, "no reply" in lost.obstacle) == (State.DISCONNECTED, True)
        codes[0] = Code.ACCESS_DENIED  # the file is out of this machine's reach
        await anna.come_back()
        assert await preserved(anna) == {"/file": b"data"}
