"""After an outage, a conflict discards nothing: the rule of `docs/design/outages.md`."""

import errno
from itertools import product

import pytest
import trio
from tidefs.client.salvage.changes import Outcome
from tidefs.client.vfs.interface import NewAttributes
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KIB

from ..harness.stage import play
from ..harness.user import CALLER
from .outage_scenes import APPEND, SIZES, A, B, error_of, line, outage, save, write
from .replay_scenes import (
    BUFFERING_MODES,
    OUT,
    REWRITE,
    agreed,
    copies,
    create_anew,
    mode_of,
    stores,
    two_mounts,
)

__all__ = ["stores"]


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("mode", BUFFERING_MODES)
def test_directories_of_the_same_name_merge(mode, size, stores):
    async def scene(stage):
        user, other = await two_mounts(stage, mode)
        async with outage(stage):
            await user.mkdir(OUT, 0o755)
            await user.mkdir((b"out", b"logs"), 0o755)
            await save(user, (b"out", b"logs", b"mine"), b"m" * size)
            await save(user, (b"done",), b"")
            await other.mkdir(OUT, 0o755)
            await other.mkdir((b"out", b"logs"), 0o755)
            await save(other, (b"out", b"logs", b"theirs"), b"t")
        tree = await agreed(stage, user, other)
        assert tree[b"out", b"logs", b"mine"] == b"m" * size
        assert {(b"out", b"logs", b"theirs"), (b"done",)} <= tree.keys()
        assert stores[0].listed() == [(Outcome.MERGED, "merge")] * 2
        await user.vfs.close()  # it reports no loss

    play(scene)


def test_a_call_that_waits_in_a_merged_directory_makes_the_kernel_look_again():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with trio.open_nursery() as nursery, outage(stage):
            await user.mkdir(OUT, 0o755)

            async def create():
                await trio.sleep(3)
                with pytest.raises(TideError) as caught:
                    await user.create((b"out", b"mine"), 0o644)
                assert caught.value.errno == errno.ESTALE
                await save(user, (b"out", b"mine"), b"m")

            nursery.start_soon(create)
            await other.mkdir(OUT, 0o755)
        assert (await agreed(stage, user, other))[b"out", b"mine"] == b"m"

    play(scene)


async def rewrite(user, data):
    await write(user, A, data, REWRITE)
    return A


async def replace_by_rename(user, data):
    await save(user, (b"a.new",), data)
    await user.rename((b"a.new",), A, 0)
    return A


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(
    ("mine", "theirs"),
    [(create_anew, create_anew), *product([rewrite, replace_by_rename], repeat=2)],
)
@pytest.mark.parametrize("mode", BUFFERING_MODES)
def test_a_conflict_keeps_both_versions(mode, mine, theirs, size, stores):
    own = b"m" * (size if mine is create_anew else 10)  # a larger replacement is not buffered

    async def scene(stage):
        user, other = await two_mounts(stage, mode)
        async with outage(stage):
            path = await mine(user, own)
            await theirs(other, b"t" * size)
        tree = await agreed(stage, user, other)
        assert tree[path] == b"t" * size
        assert list(copies(tree).values()) == [own]
        assert (b"a.new",) not in tree
        assert stores[0].listed() == [(Outcome.COPIED, "conflict copy")]
        assert stores[0].changes[0].entry[1] == next(iter(copies(tree)))[-1]
        await user.vfs.close()  # a conflict copy is no loss

    play(scene)


def test_a_large_file_that_was_overwritten_whole_becomes_a_copy():
    async def scene(stage):
        user, other = await two_mounts(stage, size=40 * KIB)
        mine = await user.open(A)
        async with outage(stage):
            await mine.write(0, b"m" * 50 * KIB)
            await user.change(A, NewAttributes(mode=0o600))
            await write(other, A, b"t")
        tree = await agreed(stage, user, other)
        assert tree[A] == b"t" + b"o" * (40 * KIB - 1)
        ((path, data),) = copies(tree).items()
        assert data == b"m" * 50 * KIB
        assert (await mode_of(other, path), await mode_of(other, A)) == (0o600, 0o644)
        assert await error_of(mine.write(0, b"more")) is Code.DEVICE_ERROR

    play(scene)


@pytest.mark.parametrize(("group", "mode_of_copy"), [(CALLER.gid, 0o640), (CALLER.gid + 1, 0o600)])
def test_a_copy_is_not_readable_by_another_group_of_its_directory(group, mode_of_copy):
    async def scene(stage):
        user, other = await two_mounts(stage)
        await user.change(A, NewAttributes(mode=0o640))
        await user.change((), NewAttributes(mode=0o2777, gid=group))
        async with outage(stage):
            await rewrite(user, b"mine")
            await rewrite(other, b"theirs")
        (path,) = copies(await agreed(stage, user, other))
        assert ((await other.look(path)).gid, await mode_of(other, path)) == (group, mode_of_copy)

    play(scene)


@pytest.mark.parametrize("mode", BUFFERING_MODES)
def test_a_rewritten_file_that_another_mount_has_removed_returns(mode):
    async def scene(stage):
        user, other = await two_mounts(stage, mode)
        async with outage(stage):
            await rewrite(user, b"mine")
            await other.unlink(A)
        assert (await agreed(stage, user, other))[A] == b"mine"

    play(scene)


@pytest.mark.parametrize("size", SIZES)
def test_a_partial_overwrite_goes_to_salvage(size, stores):
    async def scene(stage):
        user, other = await two_mounts(stage, size=size)
        async with outage(stage):
            await write(user, A, b"mine", offset=2)
            await user.unlink(B)
            await write(other, A, b"t")
        tree = await agreed(stage, user, other)
        assert (tree[A], B in tree) == (b"t" + b"o" * (size - 1), False)
        assert [list(change.pieces) for change in stores[0].changes] == [[(2, b"mine")]]

    play(scene)


def test_appends_after_a_truncation_stay_in_the_shared_log(stores):
    """As with ``copytruncate`` of logrotate(8)."""

    async def scene(stage):
        user, other = await two_mounts(stage, end=b"\n")
        async with outage(stage):
            await write(user, A, b"", REWRITE)
            await write(user, A, b"mine\n", APPEND)
            await write(other, A, b"theirs\n", APPEND)
        tree = await agreed(stage, user, other)
        assert (tree[A], copies(tree)) == (line(b"o", 10) + b"theirs\nmine\n", {})
        assert stores[0].listed() == [(Outcome.LOST, "setattr")]

    play(scene)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(
    ("end", "mine", "theirs"),
    [
        (b"\n", b"mi\0ne\n", b"theirs\n"),
        (b"\n", b"mine\n", b"\0theirs\n"),
        (b"\n", b"mine", b"theirs\n"),
        (b"\n", b"mine\n", b"theirs"),
        (b"o", b"mine\n", b"theirs\n"),
    ],
)
def test_only_lines_of_text_follow_another_append(stores, size, end, mine, theirs):
    async def scene(stage):
        user, other = await two_mounts(stage, size=size, end=end)
        log = await user.open(A, APPEND)
        async with outage(stage):
            await log.write(0, mine)
            await write(other, A, theirs, APPEND)
        tree = await agreed(stage, user, other)
        assert tree[A] == end.rjust(size, b"o") + theirs
        (saved,) = stores[0].changes
        assert (saved.outcome, saved.pieces) == (Outcome.LOST, [(size, mine)])
        await error_of(log.fsync())

    play(scene)


@pytest.mark.parametrize("mode", BUFFERING_MODES)
def test_binary_appends_to_an_empty_file_keep_both_versions(mode):
    async def scene(stage):
        user, other = await two_mounts(stage, mode, 0)
        log = await user.open(A, APPEND)
        async with outage(stage):
            await log.write(0, b"\0\1")
            await log.write(0, b"\0\2")
            await write(other, A, b"\0\3", APPEND)
        tree = await agreed(stage, user, other)
        assert (tree[A], [*copies(tree).values()]) == (b"\0\3", [b"\0\1\0\2"])

    play(scene)


def test_a_line_of_several_calls_follows_another_append(stores):
    async def scene(stage):
        user, other = await two_mounts(stage, end=b"\n")
        log = await user.open(A, APPEND)
        async with outage(stage):
            for part in (b"m", b"in", b"e\n"):
                await log.write(0, part)
            await write(other, A, b"theirs\n", APPEND)
        assert (await agreed(stage, user, other))[A] == line(b"o", 10) + b"theirs\nmine\n"
        assert not stores[0].changes

    play(scene)


@pytest.mark.parametrize(
    ("rotated", "mine"), [(b"", b"\0"), (b"", b"mine\n"), (b"new\n", b"mine\n")]
)
def test_an_append_follows_the_truncation_by_another_client(stores, rotated, mine):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await write(user, A, mine, APPEND)
            await write(other, A, rotated, REWRITE)
        assert (await agreed(stage, user, other))[A] == rotated + mine
        assert not stores[0].changes

    play(scene)


def test_a_copy_is_listed_if_the_change_that_would_remove_it_is_lost(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await rewrite(user, b"mine")
            await user.rename(B, A, 0)
            await other.rename(B, A, 0)
        ((path, data),) = copies(await agreed(stage, user, other)).items()
        listed = [one.entry[1] for one in stores[0].changes if one.outcome is Outcome.COPIED]
        assert (data, listed) == (b"mine", [path[-1]])

    play(scene)


def test_a_file_that_outlives_the_removal_of_its_conflict_copy_is_listed(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await rewrite(user, b"mine")
            await user.rename(A, (b"moved",), 0)
            await rewrite(other, b"theirs")
        tree = await agreed(stage, user, other)
        assert (tree[A], tree[(b"moved",)]) == (b"theirs", b"mine")
        assert stores[0].listed() == [(Outcome.LOST, "unlink")]

    play(scene)


def test_a_copy_is_named_after_the_name_that_the_file_had_when_it_was_written():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await rewrite(user, b"mine")
            await user.link(A, (b"backup",))
            await rewrite(other, b"theirs")
        tree = await agreed(stage, user, other)
        (((name,), data),) = copies(tree).items()
        assert name.startswith(b"a (conflict")
        assert (data, tree[(b"backup",)], tree[A]) == (b"mine", b"mine", b"theirs")

    play(scene)


def test_a_copy_stays_if_the_log_expects_another_name_to_keep_its_data():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await user.link(A, (b"backup",))
            await rewrite(user, b"mine")
            await user.unlink(A)
            await rewrite(other, b"theirs")
        assert list(copies(await agreed(stage, user, other)).values()) == [b"mine"]

    play(scene)


def test_many_conflicts_take_a_linear_number_of_changes():
    names = [(b"%d.txt" % number,) for number in range(60)]

    async def scene(stage):
        user, other = await two_mounts(stage)
        sent, sender = [], user.vfs.core.write_back._sender
        request = sender.request
        sender.request = lambda changes, *more: sent.extend(changes) or request(changes, *more)
        async with outage(stage):
            for who in (user, other):
                for name in names:
                    await save(who, name, b"m" if who is user else b"t")
        assert list(copies(await agreed(stage, user, other)).values()) == [b"m"] * len(names)
        assert len(sent) < 16 * len(names)

    play(scene)
