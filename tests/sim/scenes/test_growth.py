"""Ten times the locks, levels, entries or appenders cost about ten times the lines of code.

``pytest -s`` prints the counts.
"""

import os
from contextlib import contextmanager
from functools import partial
from itertools import pairwise

import pytest
import trio
from tidefs.client.cache.dentries import DentryCache
from tidefs.client.modlog import tails
from tidefs.client.vfs import metadata
from tidefs.client.vfs.interface import LockRange
from tidefs.fs.errors import TideError
from tidefs.fs.ids import ROOT
from tidefs.fs.limits import BUFFERED_DELETION_DEPTH_MAX, INLINE_MAX_BYTES, LOCK_END
from tidefs.fs.messages.quotas import OwnerKind, SetQuota
from tidefs.fs.messages.snapshots import CreateSnapshot, SetTrash
from tidefs.fs.messages.trash import INDEX_XATTR
from tidefs.fs.rpc.frames import FrameReader
from tidefs.metaserver.service import size_propagation
from tidefs.metaserver.state.locks.table import Locks
from tidefs.metaserver.state.snapshots import reach
from tidefs.tests.bench.call_counts import counted_lines
from tidefs.tests.sim.harness.checkers.lock_watch import LockWatch
from tidefs.tests.sim.harness.stage import play
from tidefs.tests.sim.harness.user import CALLER, OpenFile, settled
from tidefs.tests.sim.scenes.synced_files import PATH, synced_file

GROWTH_MAX = 20
"""Linear growth is 10, and quadratic growth 100."""
TOTAL_GROWTH_MAX = 14
SPLIT_FRAMES = FrameReader._frames.__qualname__
"""It runs only if frames happen to arrive together."""


def lines_of(scene, size, **arguments):
    """The lines that the product runs in each step of a scene, by function."""
    steps = {}

    @contextmanager
    def counted(step):
        with counted_lines() as steps[step]:
            yield

    play(partial(scene, size=size, counted=counted, **arguments), checkpoint_entries=10**6)
    return steps


def check_linear(scene, size, **arguments):
    """Each function is also checked alone: the total would hide a small quadratic term."""
    few, many = lines_of(scene, size, **arguments), lines_of(scene, 10 * size, **arguments)
    negligible = (10 * size) ** 2 / 4  # half of a loop over all earlier elements
    excessive = {}
    for step, lines in many.items():
        print(f"{step}: {few[step].total():,} and {lines.total():,} lines")  # noqa: T201
        if lines.total() > TOTAL_GROWTH_MAX * few[step].total():
            excessive[step, "total"] = few[step].total(), lines.total()
        excessive |= {
            (step, function): (few[step][function], count)
            for function, count in lines.items()
            if count > max(GROWTH_MAX * few[step][function], negligible)
            and function != SPLIT_FRAMES
        }
    assert not excessive, "\n".join(map(str, excessive.items()))


@pytest.fixture(autouse=True)
def _without_other_work(monkeypatch):
    """The simulator's checker reads all locks after each change. Directory sizes are propagated at
    a limited rate, in whichever step the timer ends."""
    monkeypatch.setattr(Locks, "all_held", lambda _: ())
    monkeypatch.setattr(LockWatch, "compare", lambda *_: None)
    monkeypatch.setattr(size_propagation, "PROPAGATIONS_PER_ROUND", 0)


def byte(offset, *, exclusive=True):
    return LockRange(exclusive, offset, offset + 1, 1)


async def locks_of_one_process(stage, size, counted, mode):
    _, file = await synced_file(stage, mode)
    other = await (await stage.mount("c1", mode)).open(PATH)
    lock = partial(file.lock, 1, wait=False, flock=False)
    evens = range(0, 2 * size, 2)

    async def lock_all():
        for offset in evens:
            await lock(byte(offset))

    with counted("set"):
        await lock_all()
    with counted("unlock and set again"):
        for offset in evens:
            await file.unlock(1, offset, offset + 1, flock=False)
            await lock(byte(offset))
    with counted("unlock and test"):
        for offset in evens:
            await file.unlock(1, offset, offset + 1, flock=False)
            assert await file.in_the_way(2, byte(offset)) is None
    await lock_all()
    with counted("unlock and recall"):
        for offset in evens:
            await file.unlock(1, offset, offset + 1, flock=False)
        assert await other.in_the_way(2, LockRange(True, 0, LOCK_END, 2)) is None
    await lock_all()
    with counted("test"):
        for offset in evens:
            assert (await other.in_the_way(2, byte(offset))).start == offset
    with counted("test the rest of the file"):
        for offset in evens:
            assert (await other.in_the_way(2, LockRange(True, offset, LOCK_END, 2))).start == offset
    with counted("wait"):
        for offset in evens:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(other.lock, 2, byte(offset), wait=True, flock=False))
                await trio.sleep(0.02)
                await file.unlock(1, offset, offset + 1, flock=False)
    with counted("close"):
        await other.close()
    await lock_all()
    with counted("merge"):
        for offset in evens:
            await lock(byte(offset + 1))
    with counted("split"):
        for offset in evens:
            await lock(byte(offset, exclusive=False))
    other = await (await stage.mount("c2", mode)).open(PATH)
    with counted("end of the session"):
        stage.kill("c0")
        await other.lock(2, LockRange(True, 0, LOCK_END, 2), wait=True, flock=False)


async def locks_of_many_processes(stage, size, counted, mode):
    user, _ = await synced_file(stage, mode)
    files = dict(enumerate([await user.open(PATH) for _ in range(size)], 1))

    async def lock_all():
        for pid, file in files.items():
            await file.lock(pid, LockRange(True, pid, pid + 1, pid), wait=False, flock=False)

    with counted("set"):
        await lock_all()
    with counted("test"):
        for pid, file in files.items():
            assert await file.in_the_way(0, byte(pid))
    with counted("unlock"):
        for pid, file in files.items():
            await file.unlock(pid, pid, pid + 1, flock=False)
    await lock_all()
    with counted("close"):
        for file in files.values():
            await file.close()
    files = dict(enumerate([await user.open(PATH) for _ in range(size)], 1))
    with counted("share"):
        for pid, file in files.items():
            await file.lock(pid, LockRange(False, 0, 1, pid), wait=False, flock=False)
    with counted("close shared"):
        for file in files.values():
            await file.close()


@pytest.mark.parametrize("mode", ["strict", "nfs"])
@pytest.mark.parametrize("scene", [locks_of_one_process, locks_of_many_processes])
def test_locks(scene, mode):
    check_linear(scene, 10, mode=mode)


async def chain(stage, size, counted, has_extras):
    user = await stage.mount("c0")
    vfs = user.vfs
    await vfs.core.meta.call(SetTrash(ROOT, 86_400))
    if has_extras:
        await vfs.core.meta.call(SetQuota(ROOT, OwnerKind.USER, CALLER.uid, 10**9, 10**6))
    levels = [ROOT]

    async def sent():
        await vfs.core.write_back.flush()

    for _ in range(BUFFERED_DELETION_DEPTH_MAX):  # above this depth, the costs are lower
        levels = [(await settled(vfs.mkdir(levels[0], b"d", 0o755, CALLER))).attributes.inode]
    await sent()
    with counted("create"):
        for _ in range(size):
            made = await settled(vfs.mkdir(levels[-1], b"d", 0o755, CALLER))
            levels.append(made.attributes.inode)
            new, opened = await settled(vfs.create(levels[-1], b"f", 0o644, os.O_RDWR, CALLER))
            file = OpenFile(vfs, new.attributes.inode, opened.handle)
            await file.write(0, b"data")
            await file.close()
        await sent()
    if has_extras:
        await vfs.core.meta.call(CreateSnapshot(ROOT, b"then"))
    with counted("rename"):
        for level in levels[:-1]:
            await settled(vfs.rename(level, b"d", level, b"e", 0))
        await sent()
    with counted("move up and back"):
        for above, parent in pairwise(levels[:-1]):
            await settled(vfs.rename(parent, b"e", above, b"moved", 0))
            await settled(vfs.rename(above, b"moved", parent, b"e", 0))
        await sent()
    with counted("remove"):
        for parent, level in reversed([*pairwise(levels)]):
            await settled(vfs.unlink(level, b"f"))
            await settled(vfs.rmdir(parent, b"e"))
        await sent()
    trashed = [(await settled(vfs.lookup(ROOT, b".trash"))).attributes.inode]
    hour = (await user.entries((b".trash",)))[-1].name
    names = [hour, *BUFFERED_DELETION_DEPTH_MAX * [b"d"], *size * [b"e"]]
    with counted("walk the trash"):
        for name in names:
            trashed.append((await settled(vfs.lookup(trashed[-1], name))).attributes.inode)
            await settled(vfs.getxattr(trashed[-1], INDEX_XATTR + b"0"))
    with counted("purge by hand"):
        for parent, level in [*pairwise(trashed)][: -size // 2 : -1]:
            await settled(vfs.unlink(level, b"f"))
            await settled(vfs.rmdir(parent, b"e"))
    with counted("restore"):
        await settled(vfs.rename(trashed[-size - 1], b"e", levels[0], b"e", 0))
    await settled(vfs.unlink((await settled(vfs.lookup(levels[0], b"e"))).attributes.inode, b"f"))
    with counted("purge"):
        await vfs.core.meta.call(SetTrash(ROOT, 0))
        await trio.sleep(10)


@pytest.mark.parametrize("has_extras", [False, True], ids=["plain", "quota and snapshot"])
def test_depth(monkeypatch, has_extras):
    monkeypatch.setattr(reach, "REACH_STEPS_MAX", 16)  # the cost of a file rises up to this depth
    check_linear(chain, 15, has_extras=has_extras)


async def creations(stage, size, counted):
    """As the kernel does, it looks up each name first."""
    user = await stage.mount("c0")
    await user.mkdir((b"large",), 0o755)
    directory = (await user.look((b"large",))).inode
    with counted("create"):
        for name in (b"%d" % number for number in range(size)):
            with pytest.raises(TideError):
                await settled(user.vfs.lookup(directory, name))
            await settled(user.vfs.symlink(directory, name, b"target", CALLER))
        await user.vfs.core.write_back.flush()
    for name in (b"%d" % number for number in range(size)):
        assert await settled(user.vfs.lookup(directory, name))


def test_entries_beyond_the_cache_of_names(monkeypatch):
    monkeypatch.setattr(metadata, "DentryCache", partial(DentryCache, capacity=64))
    check_linear(creations, 50)


async def appenders(stage, size, counted, mode, syncs, is_one_file, at_once):
    user = await stage.mount("c0", mode)
    await trio.sleep(10)
    await user.mkdir((b"logs",), 0o755)
    paths = [(b"logs", b"%d" % (0 if is_one_file else number)) for number in range(size)]
    with counted("open"):
        for path in dict.fromkeys(paths):
            file = await user.create(path, 0o644)
            await file.write(0, bytes(INLINE_MAX_BYTES + 1))
            await file.fsync()
            await file.close()
        files = [await user.open(path, os.O_WRONLY | os.O_APPEND) for path in paths]

    async def append(file):
        await settled(user.vfs.write(file.handle, 0, 100 * b"a"))
        if syncs:
            await file.fsync()

    for turn in ("first", "second", "third"):
        with counted(f"{turn} append"):
            async with trio.open_nursery() as nursery:
                for file in files:
                    if at_once:
                        nursery.start_soon(append, file)
                    else:
                        await append(file)
            await trio.sleep(1.5)
    with counted("close"):
        for file in files:
            await file.close()
        await trio.sleep(3)


@pytest.mark.parametrize(
    ("mode", "syncs", "is_one_file", "at_once"),
    [
        ("strict", False, False, False),
        ("strict", True, False, False),
        ("strict", True, False, True),
        ("strict", False, True, False),
        ("strict", True, True, False),
        ("nfs", False, False, False),
        ("nfs", True, True, True),
    ],
)
def test_appenders(monkeypatch, mode, syncs, is_one_file, at_once):
    """The files have chunks. A small file costs less, and its move to a chunk more."""
    monkeypatch.setattr(tails, "OPEN_TAILS_PER_SESSION_MAX", 4)  # an fsync examines each tail
    check_linear(appenders, 10, mode=mode, syncs=syncs, is_one_file=is_one_file, at_once=at_once)
