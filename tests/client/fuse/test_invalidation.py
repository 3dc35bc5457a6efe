"""Invalidation of the kernel's dentries, and the barrier at which threads wait meanwhile."""

import threading
from types import SimpleNamespace

import pytest
import trio
import trio.testing
from tidefs.client.fuse import invalidation
from tidefs.client.fuse.invalidation import KernelCoherence
from tidefs.client.fuse.nodeids import Nodes
from tidefs.client.fuse.notifications import linux_version
from tidefs.client.fuse.protocol import notify
from tidefs.client.vfs.interface import MIXED, Known
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import KERNEL_BARRIER_TIMEOUT_MS, KERNEL_UNCACHED_LOOKUPS_MIN

ROOT, DIRECTORY, FILE = 1, 7, 8
ONE, OTHER = 101, 102
"""Thread IDs."""


class Kernel:
    """Records notifications. A dentry notification blocks until the directory is free."""

    can_expire = True
    notifies_unordered = False

    def __init__(self) -> None:
        self.told: list[bytes] = []
        self.free = trio.Event()
        self.free.set()
        self.has_inode = True
        self.nodes = Nodes()

    def send(self, notice: bytes) -> bool:
        self.told.append(notice)
        return self.has_inode

    async def invalidate_inode_and_wait(self, inode) -> None:
        await self.send_from_thread([notify.invalidate_pages(inode)])

    async def send_from_thread(self, wanted) -> None:
        for notice in wanted:
            await self.free.wait()
            self.told.append(notice)


def known(inode: int) -> Known:
    return Known(Attributes(inode, Kind.FILE, 0o644, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1), 5_000, 9_000)


@pytest.fixture
async def kernel(monkeypatch):
    kernel = Kernel()
    monkeypatch.setattr(invalidation, "waits_for_lock", lambda sender: not kernel.free.is_set())
    monkeypatch.setattr(invalidation, "is_runnable", lambda thread: False)
    return kernel


@pytest.fixture
async def leases(kernel, nursery):
    leases = KernelCoherence(kernel)
    leases.nursery = nursery
    leases.cached.looked_up(ROOT, b"folder", known(DIRECTORY))
    leases.cached.looked_up(DIRECTORY, b"file", known(FILE))
    return leases


async def test_the_barrier_blocks_until_dentries_are_expired(kernel, leases, autojump_clock):
    kernel.free = trio.Event()
    assert leases.forget([DIRECTORY, FILE]) is None
    assert kernel.told == [
        notify.invalidate_attributes(DIRECTORY),
        notify.invalidate_attributes(FILE),
    ]
    assert not leases.may_cache_attributes(DIRECTORY, 1)
    with trio.move_on_after(0.01) as waited:
        await leases.enter(DIRECTORY, ONE)
    assert waited.cancelled_caught
    kernel.free.set()
    await leases.enter(DIRECTORY, ONE)
    assert kernel.told[2:] == [notify.expire_name(DIRECTORY, b"file")]
    assert leases.may_cache_attributes(DIRECTORY, 1)
    for _ in range(KERNEL_UNCACHED_LOOKUPS_MIN):
        assert leases.may_cache_names(DIRECTORY, listed=True)
        assert not leases.may_cache_names(DIRECTORY)
    assert leases.may_cache_names(DIRECTORY)


async def test_a_dentry_is_expired_after_revalidation_replies_are_processed(
    kernel, leases, monkeypatch
):
    """Otherwise a late reply could make the dentry valid again."""
    hears = trio.Event()
    monkeypatch.setattr(
        "tidefs.client.fuse.late_replies.wait_processed", lambda thread: hears.wait()
    )
    assert leases.looked_up(0, DIRECTORY, b"file", known(FILE)).entry_ttl_ms == 0
    assert leases.looked_up(OTHER, DIRECTORY, b"file", known(FILE)) == known(FILE)
    leases.begin_removal(ONE, [(DIRECTORY, b"file"), (ROOT, b"moved")])
    leases.forget([ROOT])
    leases.nursery.start_soon(leases.enter, ROOT, ONE)
    await trio.testing.wait_all_tasks_blocked()
    assert notify.expire_name(ROOT, b"moved") not in kernel.told
    hears.set()
    await trio.testing.wait_all_tasks_blocked()
    assert notify.expire_name(ROOT, b"moved") in kernel.told


async def test_unordered_notifications_wait_until_all_replies_are_processed(
    kernel, leases, monkeypatch
):
    hears = trio.Event()
    monkeypatch.setattr(
        "tidefs.client.fuse.late_replies.wait_processed", lambda thread: hears.wait()
    )
    leases.looked_up(ONE, ROOT, b"new", known(20))
    leases.forget([ROOT])
    assert await leases.enter(ROOT, ONE), "he holds the directory until then"
    kernel.notifies_unordered = True
    acts = [
        lambda: leases.looked_up(ONE, ROOT, b"found", known(21)),
        lambda: leases.created(ONE, ROOT, b"made", known(22)),
        lambda: leases.listed(ONE, ROOT, SimpleNamespace(inodes=[23], names=[b"listed"])),
    ]
    for act in acts:
        hears = trio.Event()
        act()
        leases.forget([ROOT])
        kernel.told.clear()
        leases.nursery.start_soon(leases.enter, ROOT, ONE)
        await trio.testing.wait_all_tasks_blocked()
        assert kernel.told == []
        hears.set()
        await trio.testing.wait_all_tasks_blocked()
        assert len(kernel.told) == 1
    assert leases.created(0, ROOT, b"unseen", known(24)).entry_ttl_ms == 0


def test_the_version_of_a_kernel():
    versions = {"6.18.44-fc": (6, 18), "7.0.0-15-generic": (7, 0), "6.6.87.2-WSL2": (6, 6)}
    assert {release: linux_version(release) for release in versions} == versions


async def test_attributes_of_a_new_inode_are_not_cached(kernel, leases):
    assert leases.created(ONE, ROOT, b"new", known(20)).attributes_ttl_ms == 0
    assert leases.cached.has_name(ROOT, b"new")
    leases.changing([20])
    assert kernel.told == []
    assert leases.admit_attributes(20, known(20))
    leases.changing([20, 20])
    assert kernel.told == [notify.invalidate_attributes(20)]


async def test_a_thread_that_may_wait_for_pages_gets_no_dentry_timeout(leases):
    leases.note_pages(FILE, 2)
    assert leases.looked_up(ONE, DIRECTORY, b"file", known(FILE)).entry_ttl_ms == 0


async def test_a_possible_holder_of_the_directory_gets_estale_once(kernel, leases, autojump_clock):
    kernel.free = trio.Event()
    leases.forget([DIRECTORY])
    with pytest.raises(TideError) as caught:
        await leases.enter(DIRECTORY, ONE)
    assert caught.value.code is Code.STALE_HANDLE
    assert not await leases.enter(DIRECTORY, ONE), (
        "he asks for each name now, and may hold it again"
    )
    leases.is_busy = lambda directory: directory == DIRECTORY
    with trio.move_on_after(60) as waited:
        await leases.enter(DIRECTORY, OTHER)
    assert waited.cancelled_caught, "somebody else holds it, and will be answered"


async def test_a_thread_can_get_estale_again_in_its_next_call(kernel, leases, autojump_clock):
    kernel.free = trio.Event()
    leases.forget([DIRECTORY])
    for timeouts in (2, 1, 1, 1, 1):  # the start of the first notification counts as progress
        began_s = trio.current_time()
        with pytest.raises(TideError):
            await leases.enter(DIRECTORY, ONE)
        assert trio.current_time() - began_s == pytest.approx(
            timeouts * KERNEL_BARRIER_TIMEOUT_MS / 1000
        )
        leases.change(ONE, lambda: None)


async def test_a_thread_that_is_not_asleep_yet_gets_no_estale(
    kernel, leases, autojump_clock, monkeypatch
):
    """Its call is unknown, and may be one that Linux does not restart."""
    monkeypatch.setattr(invalidation, "is_runnable", lambda thread: True)
    kernel.free = trio.Event()
    leases.forget([DIRECTORY])
    with trio.move_on_after(60) as waited:
        await leases.enter(DIRECTORY, ONE)
    assert waited.cancelled_caught


async def test_a_call_that_would_not_be_restarted_passes_the_barrier(
    kernel, leases, autojump_clock, monkeypatch
):
    monkeypatch.setattr(
        "tidefs.client.fuse.invalidation.restarts_after_estale", lambda thread: False
    )
    kernel.free = trio.Event()
    leases.forget([DIRECTORY])
    assert not await leases.enter(DIRECTORY, ONE)


async def test_a_known_holder_of_the_directory_passes_the_barrier_immediately(
    kernel, leases, autojump_clock, monkeypatch
):
    """The holder gets no ESTALE. A thread known not to be the holder waits without a time limit."""
    monkeypatch.setattr(leases, "_holders", SimpleNamespace(may_hold=lambda one: one == ONE))
    kernel.free = trio.Event()
    leases.forget([DIRECTORY])
    came = trio.Event()

    async def come():
        assert await leases.enter(DIRECTORY, OTHER)
        came.set()

    leases.nursery.start_soon(come)
    assert not await leases.enter(DIRECTORY, ONE)
    assert trio.current_time() == 0
    await trio.sleep(60)
    assert not came.is_set()
    kernel.free.set()
    await came.wait()
    assert notify.expire_name(DIRECTORY, b"file") in kernel.told


async def test_the_barrier_blocks_while_notifications_make_progress(
    kernel, leases, autojump_clock, monkeypatch
):
    """A directory may have many entries. No thread is suspected of holding it during progress."""

    async def slowly(wanted):
        for notice in wanted:
            await trio.sleep(KERNEL_BARRIER_TIMEOUT_MS / 2000)
            kernel.told.append(notice)

    monkeypatch.setattr(kernel, "send_from_thread", slowly)
    for number in range(100):
        leases.cached.add_names(DIRECTORY, [b"%d" % number])
    leases.forget([DIRECTORY])
    assert await leases.enter(DIRECTORY, ONE)
    assert len(kernel.told) == 102


async def test_a_removal_closes_the_barrier_until_its_reply_is_processed(kernel, leases):
    thread = threading.get_native_id()
    leases.begin_removal(thread, [(DIRECTORY, b"file")])
    assert kernel.told == [notify.invalidate_attributes(DIRECTORY)]
    assert leases.is_closed(DIRECTORY, OTHER)
    assert not leases.is_closed(DIRECTORY, thread), "who comes again has heard"
    answered = leases.begin_removal(thread, [(DIRECTORY, b"file")]).answered = trio.Event()
    entered = trio.Event()

    async def enter():
        await leases.enter(DIRECTORY, OTHER)
        entered.set()

    leases.nursery.start_soon(enter)
    await trio.testing.wait_all_tasks_blocked()
    assert not entered.is_set()
    answered.set()
    await entered.wait()
    leases.begin_removal(thread, [(DIRECTORY, b"unknown")])
    assert not leases.is_closed(DIRECTORY, OTHER)


async def test_the_thread_that_changes_an_entry_invalidates_the_directory_itself(kernel, leases):
    leases.cached.inodes[DIRECTORY].attributes = True
    leases.change(ONE, leases.names_changed, DIRECTORY)
    assert kernel.told == []
    thread, forget = leases.implied[DIRECTORY]
    assert thread == ONE
    forget((DIRECTORY,))
    assert kernel.told == [notify.invalidate_attributes(DIRECTORY)]
    leases.cached.inodes[DIRECTORY].attributes = True
    leases.names_changed(DIRECTORY)
    assert len(kernel.told) == 2, "an answer came from elsewhere: nobody is known who does it"


async def test_a_renamed_dentry_is_tracked_at_its_destination(kernel, leases, autojump_clock):
    leases.begin_removal(ONE, [(DIRECTORY, b"file"), (ROOT, b"moved")])
    await leases.enter(DIRECTORY, ONE)
    await leases.enter(ROOT, ONE)
    leases.forget([ROOT])
    await leases.enter(ROOT, ONE)
    doubted = {notify.expire_name(ROOT, name) for name in (b"folder", b"moved")}
    assert doubted <= set(kernel.told)


async def test_invalidation_waits_for_a_reply_in_flight(kernel, leases, autojump_clock):
    kernel.has_inode = False
    forgetting = leases.forget([FILE])
    assert forgetting is not None

    async def arrive():
        await trio.sleep(0.1)
        kernel.has_inode = True

    leases.nursery.start_soon(arrive)
    await forgetting
    assert trio.current_time() >= 0.1
    kernel.has_inode = False
    leases.cached.inodes[FILE].attributes = True
    forgetting = leases.forget([FILE])
    leases.forgotten([(FILE, 1)])
    await forgetting  # the reply arrived, and the kernel has forgotten the inode


async def test_a_recall_invalidates_pages_that_were_sent_during_an_earlier_invalidation(
    kernel, leases, autojump_clock
):
    leases.note_pages(FILE, 5)
    kernel.free = trio.Event()
    await leases.forget([FILE])
    leases.note_pages(FILE, 6)
    recalled = leases.forget([FILE])
    kernel.free.set()
    await recalled
    assert kernel.told.count(notify.invalidate_pages(FILE)) == 2
    assert leases.pages_version(FILE) is None


async def test_a_recall_awaits_an_invalidation_that_is_merely_slow(
    kernel, leases, autojump_clock, nursery
):
    async def get_the_processor():
        await trio.sleep(0.3)
        kernel.free.set()

    leases.note_pages(FILE, 5)
    kernel.free = trio.Event()
    nursery.start_soon(get_the_processor)
    await leases.forget([FILE])
    assert leases.pages_version(FILE) is None


async def test_attributes_are_not_cached_until_stale_pages_are_invalidated(
    kernel, leases, autojump_clock
):
    leases.note_pages(FILE, 5)
    assert leases.may_cache_attributes(FILE, 5)
    assert not leases.may_cache_attributes(FILE, 6)
    kernel.free = trio.Event()
    leases.is_busy = lambda inode: inode == FILE  # the READ that blocks the invalidation
    began_s = trio.current_time()
    await leases.forget([FILE])
    assert trio.current_time() - began_s < 1, "a recall does not wait for who waits for it"
    assert not leases.may_cache_attributes(FILE, 6)
    leases.note_pages(FILE, 6)
    kernel.free.set()
    await leases.wait_pages_invalidated(FILE)
    assert kernel.told[-1] == notify.invalidate_pages(FILE)
    assert leases.may_cache_attributes(FILE, 6)
    leases.note_pages(FILE, 7)
    assert leases.pages_version(FILE) == MIXED
