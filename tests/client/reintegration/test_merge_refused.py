"""A change that the servers refuse is listed with its reason, and its data is quarantined."""

import pytest
import trio
from tidefs.fs.errors import Code, TideError
from tidefs.fs.messages.meta import CreateUnnamed
from tidefs.fs.messages.volumes import CreateVolume, RemoveVolume, Settings
from tidefs.tests.client.conftest import FakeMeta
from tidefs.tests.client.reintegration.merge_table import D, F

from .conflict_records import kept
from .interference import LARGE


async def test_data_that_the_servers_do_not_accept(autojump_clock, two, is_refused):
    async with two() as (anna, bert):
        await anna.put(F, b"old")
        await anna.leave()
        await anna.put(F, LARGE)
        await anna.put("/new", LARGE)
        await anna.put("/small", b"")
        if await is_refused(anna, bert, {F: b"old", "/small": b""}, {F: b"old"}, bytes_max=5_000):
            listed = {conflict.path: conflict for conflict in anna.conflicts()}
            assert listed.keys() == {F, "/new"}
            for conflict in listed.values():
                assert conflict.kind == "refused"
                assert "denied" in conflict.detail
                assert kept(anna, conflict) == LARGE


async def test_a_volume_that_was_removed(autojump_clock, two):
    """The volume's directory is recreated to hold the files written offline."""
    async with two() as (anna, bert):
        root = anna.cluster.apply(CreateVolume("v", 1, b"v", 0o755, 0, 0, Settings())).root
        await anna.put("/v/a", b"old")
        await anna.put("/v/b", b"old")
        await anna.leave()
        await anna.put("/v/a", b"anna")
        await anna.put("/v/c", b"anna")
        for path in ("/v/a", "/v/b"):  # as the leader does
            await bert.remove(path)
        anna.cluster.apply(RemoveVolume(root))
        await anna.come_back()
        assert await bert.tree() == {"/v": None, "/v/a": b"anna", "/v/c": b"anna"}
        assert "/v" in [conflict.path for conflict in anna.conflicts()]


@pytest.mark.parametrize("path", [F, f"{D}/a"])
async def test_permissions_that_were_revoked(autojump_clock, two, path):
    """For a file, both versions are preserved. In a directory, no new entry is created."""
    async with two() as (anna, bert):
        await anna.mkdir(D)
        await anna.put(path, b"old")
        await anna.leave()
        await anna.put(path, b"anna")
        await anna.put(f"{D}/new", b"new")
        await bert.chmod(path, 0o444)
        await bert.chmod(D, 0o555)
        before = await bert.tree()
        await anna.come_back()
        listed = {conflict.path: conflict for conflict in anna.conflicts()}
        assert listed.keys() == {path, f"{D}/new"}, listed
        assert all("permission" in conflict.detail for conflict in listed.values())
        assert kept(anna, listed[f"{D}/new"]) == b"new"
        beside = {listed[path].ours: b"anna"} if path == F else {}
        assert await bert.tree() == before | beside
        assert await anna.tree() == before | beside
        if path != F:
            assert kept(anna, listed[path]) == b"anna"


async def test_servers_that_have_no_space_for_a_while(autojump_clock, two, monkeypatch):
    """The space of deleted files is freed with a delay, so the changes wait for it."""
    exchange, refused = FakeMeta.exchange, []

    async def exchanged(self, request, payload=(), *, session=None):
        if isinstance(request, CreateUnnamed) and trio.current_time() < until:
            refused.append(request)
            raise TideError(Code.NO_SPACE, "no chunkserver has room")
        return await exchange(self, request, payload, session=session)

    async with two() as (anna, bert):
        await anna.leave()
        await anna.put("/new", LARGE)
        until = trio.current_time() + 10
        monkeypatch.setattr(FakeMeta, "exchange", exchanged)
        await anna.come_back()
        assert refused
        assert await bert.tree() == {"/new": LARGE}
        assert not anna.conflicts()
