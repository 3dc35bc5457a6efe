"""After an outage, no data gets more readers: the rule of `docs/design/outages.md`."""

import pytest
from tidefs.client.vfs.interface import NewAttributes

from ..harness.stage import play
from .outage_scenes import APPEND, A, outage, save, write
from .replay_scenes import (
    OLD,
    OUT,
    REWRITE,
    agreed,
    copies,
    mode_of,
    stores,
    two_mounts,
    with_directory,
)

__all__ = ["stores"]


@pytest.mark.parametrize(
    "theirs", [NewAttributes(mtime_ns=10**18), NewAttributes(mode=0o775)], ids=["touch", "chmod"]
)
def test_a_restriction_precedes_the_data_that_it_hides(theirs):
    async def scene(stage):
        user, other = await with_directory(stage, 0o755)
        async with outage(stage):
            await user.change(OUT, NewAttributes(mode=0o700))
            await save(user, (b"out", b"secret"), b"secret")
            await other.change(OUT, theirs)
        assert (await agreed(stage, user, other))[b"out", b"secret"] == b"secret"
        assert await mode_of(other, OUT) == 0o700

    play(scene)


def test_attributes_merge_field_by_field(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await user.change(A, NewAttributes(mode=0o755, mtime_ns=10**17))
            await other.change(A, NewAttributes(mtime_ns=10**18))
        await agreed(stage, user, other)
        for reader in (user, other):
            assert (await mode_of(reader, A), (await reader.look(A)).mtime_ns) == (0o755, 10**18)
        assert not stores[0].changes

    play(scene)


def test_a_private_directory_is_not_merged_with_a_public_one():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await user.mkdir(OUT, 0o755)
            await user.change(OUT, NewAttributes(mode=0o700))
            await save(user, (b"out", b"secret"), b"secret")
            await other.mkdir(OUT, 0o755)
        tree = await agreed(stage, user, other)
        (path,) = copies(tree)
        assert tree[(*path, b"secret")] == b"secret"
        assert (await mode_of(other, path), await mode_of(other, OUT)) == (0o700, 0o755)

    play(scene)


def test_a_new_file_stays_private_in_a_directory_that_another_mount_has_opened():
    async def scene(stage):
        user, other = await with_directory(stage, 0o700)
        async with outage(stage):
            await save(user, (b"out", b"secret"), b"secret")
            await user.change((b"out", b"secret"), NewAttributes(mode=0o664))
            await other.change(OUT, NewAttributes(mode=0o755))
        assert (await agreed(stage, user, other))[b"out", b"secret"] == b"secret"
        assert await mode_of(other, (b"out", b"secret")) == 0o600

    play(scene)


INNER = (b"out", b"inner")
DISCLOSURES = {
    "chmod": lambda other: other.change(OUT, NewAttributes(mode=0o755)),
    "move the directory": lambda other: other.rename(INNER, (b"public",), 0),
    "move": lambda other: other.rename((*INNER, b"file"), (b"public",), 0),
    "link": lambda other: other.link((*INNER, b"file"), (b"public",)),
}


async def with_inner_file(stage):
    user, other = await with_directory(stage, 0o700)
    await user.mkdir(INNER, 0o755)
    await save(user, (*INNER, b"file"), OLD)
    await user.sync_directory(())
    return user, other


@pytest.mark.parametrize("disclosure", DISCLOSURES)
def test_data_stays_private_if_another_mount_discloses_its_place(disclosure):
    async def scene(stage):
        user, other = await with_inner_file(stage)
        async with outage(stage):
            await write(user, (*INNER, b"file"), b"secret", REWRITE)
            await save(user, (*INNER, b"new"), b"secret")
            await DISCLOSURES[disclosure](other)
        tree = await agreed(stage, user, other)
        secrets = [path for path, data in tree.items() if data == b"secret"]
        assert len(secrets) == 2
        for path in secrets:
            assert 0 in [await mode_of(other, path[:at]) & 0o044 for at in (1, len(path))]

    play(scene)


def test_an_append_follows_a_file_that_is_moved_within_its_private_directory(stores):
    async def scene(stage):
        user, other = await with_inner_file(stage)
        async with outage(stage):
            await write(user, (*INNER, b"file"), b"line", APPEND)
            await other.rename((*INNER, b"file"), (b"out", b"rotated"), 0)
        assert (await agreed(stage, user, other))[b"out", b"rotated"] == OLD + b"line"
        assert not stores[0].changes

    play(scene)


def test_a_directory_stays_private_if_a_removal_below_it_is_lost():
    async def scene(stage):
        user, other = await with_inner_file(stage)
        async with outage(stage):
            await user.unlink((*INNER, b"file"))
            await user.change(OUT, NewAttributes(mode=0o755))
            await other.change((*INNER, b"file"), NewAttributes(mtime_ns=10**18))
        assert (*INNER, b"file") in await agreed(stage, user, other)
        assert await mode_of(other, OUT) == 0o700

    play(scene)


@pytest.mark.parametrize("mode", [0o700, 0o755])
@pytest.mark.parametrize("call", ["chmod", "rename", "link"])
def test_the_data_of_another_mount_gets_no_more_readers(call, mode):
    async def scene(stage):
        user, other = await with_directory(stage, mode)
        file, public = (b"out", b"file"), (b"public",)
        async with outage(stage):
            if call == "chmod":
                await user.change(OUT, NewAttributes(mode=0o755))
                await save(other, (b"out", b"secret"), b"secret")
            else:
                await (user.link(file, public) if call == "link" else user.rename(file, public, 0))
                await write(other, file, b"secret")
        tree = await agreed(stage, user, other)
        assert await mode_of(other, OUT) == mode
        assert (public in tree) == (call != "chmod" and mode == 0o755)

    play(scene)
