"""After an outage, a conflict costs only its own file: the rule of `docs/design/outages.md`."""

import errno
import os
from itertools import product

import pytest
import trio
from tidefs.client.client import open_client
from tidefs.client.salvage import Outcome
from tidefs.client.salvage_store import SalvageStore
from tidefs.client.vfs.interface import NewAttributes
from tidefs.client.wholefile.cache_dir import LOST_PREFIX
from tidefs.fs.errors import Code, TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import GIB, KIB, PARKED_RETRY_MS

from ..harness import compose
from ..harness.fuse_threads import processes
from ..harness.stage import play
from ..harness.user import CALLER, settled
from .outage_scenes import (
    APPEND,
    LOCK,
    SIZES,
    WHOLE,
    A,
    B,
    buffering,
    contents,
    error_of,
    line,
    outage,
    save,
    tree_of,
    write,
)

OLD = b"o" * 10
OUT = (b"out",)
BUFFERING_MODES = ["strict", "afs"]
REWRITE = os.O_WRONLY | os.O_TRUNC


class Store(SalvageStore):
    """The real store, which also lists what it receives. Its disk can be slow or full."""

    def __init__(self, ports):
        super().__init__(ports, lambda: "/")
        self.changes, self.disk = [], ports.disk
        self.may_write, self.is_full = trio.Event(), False
        self.may_write.set()

    def add(self, tasks, change):
        self.changes.append(change)
        super().add(tasks, change)

    async def _write(self, *arguments):
        await self.may_write.wait()
        if self.is_full:
            raise TideError(Code.NO_SPACE)
        return await super()._write(*arguments)

    def listed(self):
        return [(change.outcome, change.what) for change in self.changes]

    def files(self):
        directory = os.path.dirname(LOST_PREFIX)
        return self.disk.names(directory) if self.disk.exists(directory) else []


@pytest.fixture(autouse=True)
def stores(monkeypatch):
    """The store of each mount, in the order of the mounts."""
    found = []

    def opened(ports, *arguments, **options):
        found.append(Store(ports))
        return open_client(ports, *arguments, **options, salvage=found[-1])

    monkeypatch.setattr(compose, "open_client", opened)
    return found


async def two_mounts(stage, mode="strict", size=10, end=b""):
    return await buffering(stage, mode, size, end), await stage.mount("c1")


async def agreed(stage, *users):
    """The tree, which these mounts and a new one must all see."""
    await users[0].vfs.core.write_back.flush()
    trees = [await tree_of(user) for user in (*users, await stage.mount("c2", "uncached"))]
    assert all(tree == trees[0] for tree in trees)
    return trees[0]


def copies(tree):
    return {path: data for path, data in tree.items() if b"conflict" in path[-1]}


async def mode_of(user, path):
    return (await user.look(path)).mode & 0o777


async def take_lock(other):
    await (await other.open(LOCK)).lock(2, WHOLE, wait=True, flock=False)


def fill_disks(stage):
    disk = stage.cluster.chunkservers[0].disk
    disk.capacity_bytes -= disk.space().free_bytes


# --- isolation


@pytest.mark.smoke
@pytest.mark.parametrize("mode", BUFFERING_MODES)
def test_a_lost_lock_costs_other_programs_nothing(mode, stores):
    async def scene(stage):
        user, other = await two_mounts(stage, mode)
        holder, _ = processes(user)
        await holder.lock(await holder.open(b"lock"))
        async with outage(stage):
            await holder.unlink(b"a")
            await user.mkdir((b"index.lock",), 0o755)
            await save(user, (b"b.new",), b"new")
            await user.rename((b"b.new",), B, 0)
            await user.rmdir((b"index.lock",))
            await take_lock(other)
        tree = await agreed(stage, user, other)
        assert (tree[A], tree[B]) == (OLD, b"new")
        assert not {(b"b.new",), (b"index.lock",)} & tree.keys()
        assert stores[0].listed() == [(Outcome.LOCK_LOST, "lock"), (Outcome.LOST, "unlink")]

    play(scene)


def test_a_directory_of_a_crashed_process_stays_for_another_program():
    async def scene(stage):
        user, other = await two_mounts(stage)
        holder, _ = processes(user)
        await holder.lock(await holder.open(b"lock"))
        async with outage(stage):
            await holder.mkdir(b"out")
            await holder.mkdir(b"unused")
            await save(user, (b"out", b"result"), b"data")
            await take_lock(other)
        tree = await agreed(stage, user, other)
        assert tree[b"out", b"result"] == b"data"
        assert (b"unused",) not in tree

    play(scene)


def test_the_changes_after_a_released_lock_do_not_outlive_those_under_it():
    async def scene(stage):
        user, other = await two_mounts(stage)
        holder, bystander = processes(user)
        held, data = await holder.open(b"lock"), await holder.open(b"b")
        await holder.lock(held)
        async with outage(stage):
            await holder.write(data, b"new")
            await holder.unlock(held)
            await holder.mkdir(b"done")
            await bystander.mkdir(b"unrelated")
            await take_lock(other)
        tree = await agreed(stage, user, other)
        assert (tree[B], (b"done",) in tree, (b"unrelated",) in tree) == (OLD, False, True)
        assert not user.vfs.locking_processes.by_pid

    play(scene)


# --- nothing is discarded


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


@pytest.mark.parametrize("is_waiting", [False, True])
def test_the_release_of_a_lock_directory_spares_that_of_another_machine(is_waiting):
    async def scene(stage):
        user, other = await two_mounts(stage)

        async def release():
            if is_waiting:
                await trio.sleep(3)
                assert await error_of(user.rmdir(OUT)) is Code.DEVICE_ERROR
            else:
                await user.rmdir(OUT)

        async with trio.open_nursery() as nursery, outage(stage):
            await user.mkdir(OUT, 0o755)
            nursery.start_soon(release)
            theirs = await other.mkdir(OUT, 0o755)
        assert not copies(await agreed(stage, user, other))
        assert (await user.look(OUT)).inode == theirs.inode

    play(scene)


INDEX, INDEX_LOCK = A, (b"a.lock",)
CONTESTED = Outcome.CONTESTED, "new names"


async def update_like_git(user, path=INDEX):
    await save(user, INDEX_LOCK, b"theirs")
    await user.rename(INDEX_LOCK, path, 0)


@pytest.mark.parametrize("is_waiting", [False, True])
@pytest.mark.parametrize("path", [INDEX, (b"absent",)])
@pytest.mark.parametrize("mode", BUFFERING_MODES)
def test_a_lock_with_two_owners_does_not_replace_the_other_update(mode, path, is_waiting, stores):
    """The rename waits through the outage, or follows it."""

    async def scene(stage):
        user, other = await two_mounts(stage, mode)

        async def commit():
            await trio.sleep(3)
            assert await error_of(user.rename(INDEX_LOCK, path, 0)) is Code.DEVICE_ERROR

        async with trio.open_nursery() as nursery, outage(stage):
            await save(user, INDEX_LOCK, b"ours")
            if is_waiting:
                nursery.start_soon(commit)
            await update_like_git(other, path)
        if not is_waiting:
            await agreed(stage, user)
            await commit()
        assert await contents(other, path) == b"theirs"
        assert stores[0].listed() == [CONTESTED]
        assert "a.lock" in stores[0].changes[0].cause.detail
        await user.rename(INDEX_LOCK, path, 0)
        assert await contents(other, path) == b"ours"

    play(scene)


def test_a_lock_with_two_owners_does_not_replace_an_update_in_place():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await save(user, INDEX_LOCK, b"ours")
            await save(other, INDEX_LOCK, b"")
            await write(other, INDEX, b"theirs", REWRITE)
            await other.unlink(INDEX_LOCK)
        assert await error_of(user.rename(INDEX_LOCK, INDEX, 0)) is Code.DEVICE_ERROR
        assert await contents(other, INDEX) == b"theirs"

    play(scene)


def test_the_lock_of_another_machine_is_not_renamed_in_place_of_a_conflict_copy():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await save(user, INDEX_LOCK, b"ours")
            await save(other, INDEX_LOCK, b"half")
        await agreed(stage, user)
        assert await error_of(user.rename(INDEX_LOCK, INDEX, 0)) is Code.DEVICE_ERROR
        assert await contents(other, INDEX) == OLD

    play(scene)


def test_a_buffered_rename_of_a_lock_with_two_owners_keeps_both_versions(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await save(user, INDEX_LOCK, b"ours")
            await user.rename(INDEX_LOCK, INDEX, 0)
            await update_like_git(other)
        tree = await agreed(stage, user, other)
        assert (tree[INDEX], *copies(tree).values()) == (b"theirs", b"ours")
        assert stores[0].listed() == [(Outcome.COPIED, "conflict copy")]

    play(scene)


@pytest.mark.parametrize("other_releases", [False, True])
def test_a_released_lock_with_two_owners_is_listed(other_releases, stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await user.mkdir(OUT, 0o755)
            await user.rmdir(OUT)
            await other.mkdir(OUT, 0o755)
            if other_releases:
                await other.rmdir(OUT)
        await agreed(stage, user, other)
        assert stores[0].listed() == [CONTESTED]

    play(scene)


@pytest.mark.parametrize("other_removes", [False, True])
def test_temporary_files_beside_unrelated_work_cost_at_most_one_entry(other_removes, stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            for number in range(8):
                await save(user, (b"tmp%d" % number,), b"ours")
            await user.unlink((b"tmp1",))
            await user.rename((b"tmp2",), LOCK, 0)
            await save(other, (b"unrelated",), b"theirs")
            if other_removes:
                await update_like_git(other)
        await user.rename((b"tmp0",), B, 0)
        assert (await agreed(stage, user, other))[B] == b"ours"
        assert stores[0].listed() == [CONTESTED] * other_removes

    play(scene)


def test_a_lock_that_is_taken_again_after_the_outage_is_not_stale():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await save(user, INDEX_LOCK, b"stale")
            await update_like_git(other)
        await agreed(stage, user)
        await other.unlink(INDEX_LOCK)
        await save(user, INDEX_LOCK, b"ours")
        await user.rename(INDEX_LOCK, INDEX, 0)
        assert await contents(other, INDEX) == b"ours"

    play(scene)


def test_a_creation_without_o_excl_takes_no_lock(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            flags = os.O_CREAT | os.O_RDWR
            _, opened = await settled(user.vfs.create(ROOT, b"plain", 0o644, flags, CALLER))
            await settled(user.vfs.release(opened.handle))
            await update_like_git(other)
        await agreed(stage, user, other)
        assert stores[0].listed() == []

    play(scene)


async def create_anew(user, data):
    await save(user, (b"new",), data)
    return (b"new",)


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
    own = b"m" * (10 if mine is rewrite else size)  # a larger rewrite is not buffered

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


# --- a change applies only when the data before it is durable


async def lose_a_copy(stage, user, other):
    """``flock lock cp a b; rm a``, and the lock is lost."""
    copier, remover = processes(user)
    held, copy = await copier.open(b"lock"), await copier.open(b"b")
    await copier.lock(held)
    async with outage(stage):
        await copier.write(copy, b"copy")
        await remover.unlink(b"a")
        await take_lock(other)


def test_a_removal_waits_until_a_lost_copy_is_saved(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        stores[0].may_write = trio.Event()
        await lose_a_copy(stage, user, other)
        await trio.sleep(30)
        assert await contents(other, A) == OLD
        stores[0].may_write.set()
        assert A not in await agreed(stage, user, other)
        assert stores[0].files()

    play(scene)


def test_a_file_keeps_its_name_if_its_other_link_is_lost(stores):
    async def scene(stage):
        user, other = await with_directory(stage, 0o755)
        async with outage(stage):
            await user.link(A, (b"out", b"a"))
            await user.unlink(A)
            await other.unlink((b"out", b"file"))
            await other.rmdir(OUT)
        assert (await agreed(stage, user, other))[A] == OLD
        assert stores[0].listed() == [(Outcome.LOST, "link"), (Outcome.LOST, "unlink")]

    play(scene)


def test_all_later_changes_are_given_up_if_a_loss_cannot_be_saved(stores):
    async def scene(stage):
        user, other = await two_mounts(stage)
        stores[0].is_full = True
        await lose_a_copy(stage, user, other)
        assert (await agreed(stage, user, other))[A] == OLD
        await user.unlink(A)  # a new call is applied
        assert A not in await tree_of(other)

    play(scene)


@pytest.mark.parametrize("mode", BUFFERING_MODES)
def test_a_save_with_a_backup_leaves_a_file_on_full_disks(mode, stores):
    async def scene(stage):
        user, new = await buffering(stage, mode), b"n" * 40 * KIB
        fill_disks(stage)
        await trio.sleep(1)  # a chunkserver caches its free space
        await save(user, (b"a.new",), new)
        await user.rename(A, (b"a.bak",), 0)
        await user.rename((b"a.new",), A, 0)
        await user.unlink(B)
        await user.vfs.core.write_back.flush()
        waiting, *lost = stores[0].changes
        assert (waiting.outcome, list(waiting.pieces)) == (Outcome.WAITING, [(0, new)])
        assert [change.what for change in lost] == ["rename", "rename"]
        files = len(stores[0].files())
        stage.cluster.chunkservers[0].disk.capacity_bytes += 2 * GIB
        await trio.sleep(4 * PARKED_RETRY_MS / 1000)
        tree = await agreed(stage, user)
        assert (tree[A], tree[(b"a.new",)], B in tree) == (OLD, new, False)
        assert len(stores[0].files()) == files - 1, "the data that waited is withdrawn"

    play(scene)


@pytest.mark.parametrize("phase_s", [0, 2])
def test_only_about_a_second_is_acknowledged_in_an_outage(phase_s):
    async def scene(stage):
        user, acknowledged = await buffering(stage), []
        await trio.sleep(phase_s)
        began_s = trio.current_time()
        async with outage(stage):
            with trio.move_on_after(20):
                for number in range(200):
                    await save(user, (b"f%d" % number,), b"x")
                    acknowledged.append(trio.current_time() - began_s)
                    await trio.sleep(0.1)
        assert 1 <= acknowledged[-1] < 1.7

    play(scene)


def test_a_lost_change_of_a_name_is_reported_as_eio():
    async def scene(stage):
        user, other = await two_mounts(stage)
        await user.mkdir(OUT, 0o755)
        await user.sync_directory(())
        async with outage(stage):
            file = await user.create((b"out", b"mine"), 0o644)
            await other.rmdir(OUT)
        with pytest.raises(TideError) as caught:
            await file.fsync()
        assert caught.value.errno == errno.EIO

    play(scene)


def test_the_sync_of_a_directory_fails_if_another_mount_has_taken_a_new_name():
    async def scene(stage):
        user, other = await two_mounts(stage)
        async with outage(stage):
            await create_anew(user, b"mine")
            await create_anew(other, b"theirs")
        assert await error_of(user.sync_directory(())) is Code.DEVICE_ERROR
        await user.sync_directory(())

    play(scene)


# --- nothing gets more readers


async def with_directory(stage, mode):
    user, other = await two_mounts(stage)
    await user.mkdir(OUT, mode)
    await save(user, (b"out", b"file"), OLD)
    await user.sync_directory(())
    return user, other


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


@pytest.mark.smoke
def test_a_recall_waits_for_the_file_that_a_late_log_is_writing(caplog):
    async def scene(stage):
        user, colleague = await buffering(stage, size=40 * KIB), await stage.mount("c1")
        write_back, found = user.vfs.core.write_back, []
        inode = (await user.look(A)).inode

        async def read():
            found.append(await contents(colleague, A))

        async with outage(stage):
            await write(user, A, b"new")
        async with trio.open_nursery() as nursery:
            with stage.kept_back("c0", stage.cluster.chunkservers[0].host):
                while write_back.replay_lease_among([inode]) is None:  # noqa: ASYNC110
                    await trio.sleep(0.001)
                nursery.start_soon(read)
                await trio.sleep(1)
                assert not found
        assert found[0][:4] == b"newo"

    play(scene)
    assert not [record for record in caplog.records if record.levelname == "ERROR"]
