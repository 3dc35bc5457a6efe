"""A file that stays open across a disconnection never overwrites what others wrote."""

import pytest
from tidefs.tests.client.reintegration.test_merge_table import BESIDE_F, F

COPY = BESIDE_F.replace("WHO", "anna")
NAME = (b"f.txt",)


def kinds(laptop):
    return [conflict.kind for conflict in laptop.conflicts()]


@pytest.mark.parametrize("opened", ["connected", "offline"])
@pytest.mark.parametrize("written", ["offline", "after the return"])
async def test_both_versions_are_preserved(autojump_clock, two, opened, written):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        if opened == "connected":
            file = await anna.user.open(NAME)
        await anna.leave()
        if opened == "offline":
            file = await anna.user.open(NAME)
        if written == "offline":
            await file.write(0, b"anna")
        await bert.put(F, b"bert")
        await anna.come_back()
        assert kinds(anna) == (["update/update"] if written == "offline" else [])
        assert await anna.get(F) == b"bert"
        await file.write(0, b"ANNA")
        await file.close()
        await anna.come_back()
        assert await bert.tree() == await anna.tree() == {F: b"bert", COPY: b"ANNA"}
        assert kinds(anna) == ["update/update"]


async def test_nothing_is_published_before_the_close_if_nobody_else_wrote(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        await anna.leave()
        file = await anna.user.open(NAME)
        await file.write(0, b"anna")
        await anna.come_back()
        assert await bert.tree() == {F: b"base"}
        await file.close()
        assert await bert.tree() == {F: b"anna"}
        assert not anna.conflicts()


async def test_others_write_between_the_reconnection_and_the_close(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        await anna.leave()
        file = await anna.user.open(NAME)
        await file.write(0, b"anna")
        await anna.come_back()
        await bert.put(F, b"bert")
        await file.close()
        await anna.come_back()
        assert await bert.tree() == {F: b"bert", COPY: b"anna"}


async def test_offline_writes_survive_a_removal_by_others(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        await anna.leave()
        file = await anna.user.open(NAME)
        await file.write(0, b"anna")
        await bert.remove(F)
        await anna.come_back()
        await file.close()
        assert await bert.tree() == {F: b"anna"}
        assert kinds(anna) == ["update/remove"]


async def test_a_file_that_this_machine_has_removed_is_in_no_conflict(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.leave()
        file = await anna.user.create(NAME, 0o644)
        await anna.remove(F)
        await anna.come_back()
        anna.vfs.core.metadata.forget([file.inode])
        await file.write(0, b"scratch")
        await file.close()
        assert await bert.tree() == {}
        assert not anna.conflicts()


async def test_the_last_close_wins_for_a_file_opened_after_reconnection(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        file = await anna.user.open(NAME)
        await anna.leave()
        await anna.come_back()
        await file.close()
        file = await anna.user.open(NAME)
        await bert.put(F, b"bert")
        await file.write(0, b"anna")
        await file.close()
        assert await bert.tree() == {F: b"anna"}


async def test_session_expiry_during_a_suspend_counts_as_a_disconnection(autojump_clock, two):
    async with two() as (anna, bert):
        await anna.put(F, b"base")
        file = await anna.user.open(NAME)
        await file.write(0, b"anna")
        anna.remote.forget_leases()
        await bert.put(F, b"bert")
        anna.remote.lose_session()
        await file.close()
        await anna.come_back()
        assert await bert.tree() == {F: b"bert", COPY: b"anna"}
