"""Invalidation of the kernel's dentries, and the barrier at which threads wait meanwhile."""

from mmap import PAGESIZE
from types import SimpleNamespace

import pytest
import trio
import trio.testing
from tidefs.client.fuse.invalidation import KernelCoherence
from tidefs.client.fuse.nodeids import Nodes
from tidefs.client.fuse.notifications import PageLocks, linux_version
from tidefs.client.fuse.protocol import notify
from tidefs.client.fuse.protocol.opcodes import READ_LOCKOWNER, Opcode, SetAttrValid
from tidefs.client.vfs.interface import MIXED, Known
from tidefs.fs.attributes import Attributes, Kind
from tidefs.fs.errors import Code, TideError
from tidefs.fs.limits import (
    KERNEL_CONTENDED_MS,
    KERNEL_ENTRY_TTL_MS,
    KERNEL_SHORT_ENTRY_TTL_MS,
    KERNEL_UNCACHED_LOOKUPS_MIN,
)
from tidefs.tests.client.fuse.idle import idle_dispatcher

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
        self.dispatcher = idle_dispatcher()
        self.page_locks = PageLocks(self.send_from_thread, self.dispatcher)

    def send(self, notice: bytes) -> bool:
        self.told.append(notice)
        return self.has_inode

    async def invalidate_inode_and_wait(self, inode) -> None:
        await self.send_from_thread([notify.invalidate_pages(inode)])

    async def send_from_thread(self, wanted) -> None:
        for notice in wanted:
            await self.free.wait()
            self.told.append(notice)


def known(inode: int, epoch: int = 0) -> Known:
    attributes = Attributes(inode, Kind.FILE, 0o644, 1, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1)
    return Known(attributes, 5_000, 9_000, epoch=epoch)


@pytest.fixture
async def kernel():
    return Kernel()


@pytest.fixture
def callers():
    return SimpleNamespace(shows_holders=True, is_idle=lambda _: True, may_hold=lambda _: None)


@pytest.fixture
async def leases(kernel, callers, nursery):
    leases = KernelCoherence(kernel, callers, kernel.dispatcher)
    kernel.dispatcher.nursery = nursery
    leases.looked_up(ONE, ROOT, b"folder", known(DIRECTORY))
    leases.looked_up(ONE, DIRECTORY, b"file", known(FILE))
    return leases


@pytest.mark.parametrize("is_recalled_first", [False, True])
@pytest.mark.parametrize("is_exchange", [False, True])
async def test_a_moved_name_expires_with_the_lease_of_its_inode(
    kernel, leases, autojump_clock, is_recalled_first, is_exchange
):
    names = [(DIRECTORY, b"file"), (ROOT, b"new")][:: -1 if is_exchange else 1]
    leases.barriers.begin_removal(ONE, names)
    if is_recalled_first:
        leases.forget([FILE])
    leases.removed(names, is_exchange=is_exchange)
    if not is_recalled_first:
        leases.forget([FILE])
    await leases.barriers.enter(ROOT, ONE)
    assert kernel.told[-1] == notify.expire_name(ROOT, b"new")


async def test_the_barrier_blocks_until_dentries_are_expired(kernel, leases, autojump_clock):
    kernel.free = trio.Event()
    assert leases.forget([DIRECTORY, FILE]) is None
    assert kernel.told == [
        notify.invalidate_attributes(ROOT),  # it has the name of the directory
        notify.invalidate_attributes(DIRECTORY),
        notify.invalidate_attributes(FILE),
    ]
    assert not leases.may_cache_attributes(DIRECTORY, 1)
    with trio.move_on_after(0.01) as waited:
        await leases.barriers.enter(DIRECTORY, ONE)
    assert waited.cancelled_caught
    kernel.free.set()
    await leases.barriers.enter(DIRECTORY, ONE)
    assert kernel.told[3:] == [notify.expire_name(DIRECTORY, b"file")]
    assert leases.may_cache_attributes(DIRECTORY, 1)
    for _ in range(KERNEL_UNCACHED_LOOKUPS_MIN):
        assert leases.name_ttl_ms(DIRECTORY, listed=True)
        assert not leases.name_ttl_ms(DIRECTORY)
    assert leases.name_ttl_ms(DIRECTORY)


async def test_a_dentry_is_expired_after_revalidation_replies_are_processed(
    kernel, leases, monkeypatch
):
    """Otherwise a late reply could make the dentry valid again."""
    hears = trio.Event()
    monkeypatch.setattr(leases.replies, "wait_processed", lambda thread: hears.wait())
    assert leases.looked_up(0, DIRECTORY, b"file", known(FILE)).entry_ttl_ms == 0
    assert leases.looked_up(OTHER, DIRECTORY, b"file", known(FILE)) == known(FILE)
    leases.barriers.begin_removal(ONE, [(DIRECTORY, b"file"), (ROOT, b"moved")])
    leases.forget([ROOT])
    kernel.dispatcher.nursery.start_soon(leases.barriers.enter, ROOT, ONE)
    await trio.testing.wait_all_tasks_blocked()
    assert notify.expire_name(ROOT, b"moved") not in kernel.told
    hears.set()
    await trio.testing.wait_all_tasks_blocked()
    assert notify.expire_name(ROOT, b"moved") in kernel.told


async def test_unordered_notifications_wait_until_all_replies_are_processed(
    kernel, leases, monkeypatch
):
    hears = trio.Event()
    monkeypatch.setattr(leases.replies, "wait_processed", lambda thread: hears.wait())
    leases.looked_up(ONE, ROOT, b"new", known(20))
    leases.forget([ROOT])
    assert await leases.barriers.enter(ROOT, ONE), "he holds the directory until then"
    kernel.notifies_unordered = True
    acts = [
        lambda: leases.looked_up(ONE, ROOT, b"found", known(21, leases.epoch)),
        lambda: leases.created(ONE, ROOT, b"made", known(22, leases.epoch)),
        lambda: leases.listed(
            ONE, ROOT, SimpleNamespace(inodes=[23], directories=[], names={b"listed": 23})
        ),
    ]
    for act in acts:
        hears = trio.Event()
        act()
        leases.forget([ROOT])
        kernel.told.clear()
        kernel.dispatcher.nursery.start_soon(leases.barriers.enter, ROOT, ONE)
        await trio.testing.wait_all_tasks_blocked()
        assert kernel.told == []
        hears.set()
        await trio.testing.wait_all_tasks_blocked()
        assert len(kernel.told) == 1
    assert leases.created(0, ROOT, b"unseen", known(24, leases.epoch)).entry_ttl_ms == 0


def test_the_version_of_a_kernel():
    versions = {"6.18.44-fc": (6, 18), "7.0.0-15-generic": (7, 0), "6.6.87.2-WSL2": (6, 6)}
    assert {release: linux_version(release) for release in versions} == versions


async def test_attributes_of_a_new_inode_are_not_cached(kernel, leases):
    assert leases.created(ONE, ROOT, b"new", known(20)).attributes_ttl_ms == 0
    assert leases.cached.has_name(ROOT, b"new")
    leases.changing([20])
    assert kernel.told == []
    assert leases.admit_attributes(ONE, 20, known(20))
    leases.changing([20, 20])
    assert kernel.told == [notify.invalidate_attributes(20)]


@pytest.mark.parametrize(
    "overtake",
    [
        lambda leases: leases.forget([20]),
        lambda leases: leases.forget_all([]),
        lambda leases: leases.changing([20]),
        lambda leases: leases.change(ONE, leases.names_changed, ROOT),
        lambda leases: leases.expire_names([(ROOT, b"folder")]),
    ],
)
async def test_an_overtaken_reply_is_not_cached(leases, overtake):
    late = known(20, leases.epoch)
    overtake(leases)
    reply = leases.looked_up(OTHER, ROOT, b"new", late)
    assert reply.attributes_ttl_ms == reply.entry_ttl_ms == 0


async def test_a_thread_that_may_wait_for_pages_gets_no_dentry_timeout(leases):
    leases.note_pages(FILE, 2)
    assert leases.looked_up(ONE, DIRECTORY, b"file", known(FILE)).entry_ttl_ms == 0


async def test_an_unknown_thread_passes_a_blocked_barrier_after_the_names_time_out(
    kernel, leases, autojump_clock
):
    kernel.free = trio.Event()
    leases.forget([DIRECTORY])
    assert not await leases.barriers.enter(DIRECTORY, ONE)
    assert trio.current_time() > KERNEL_ENTRY_TTL_MS / 1000
    kernel.free.set()
    assert await leases.barriers.enter(DIRECTORY, ONE)
    assert not leases.name_ttl_ms(DIRECTORY, listed=True), "the wait is not repeated"


async def test_contended_names_are_not_cached_if_holders_are_not_shown(
    kernel, callers, autojump_clock
):
    callers.shows_holders = False
    leases = KernelCoherence(kernel, callers, kernel.dispatcher)
    leases.looked_up(ONE, ROOT, b"folder", known(DIRECTORY))
    leases.forget([DIRECTORY])
    assert leases.name_ttl_ms(DIRECTORY, listed=True) == 0
    await trio.sleep(KERNEL_CONTENDED_MS / 1000)
    assert leases.name_ttl_ms(DIRECTORY) == KERNEL_SHORT_ENTRY_TTL_MS


async def test_an_unknown_thread_never_passes_inherited_names(kernel, leases, autojump_clock):
    leases.cached.inherit(leases.export())
    kernel.free = trio.Event()
    leases.forget_all([])
    with pytest.raises(TideError) as caught:
        await leases.barriers.enter(DIRECTORY, ONE)
    assert caught.value.code is Code.STALE_HANDLE


async def test_a_known_holder_of_the_directory_passes_the_barrier_immediately(
    kernel, leases, callers, autojump_clock
):
    """A thread known not to be the holder waits without a time limit."""
    callers.may_hold = lambda one: one == ONE
    kernel.free = trio.Event()
    leases.forget([DIRECTORY])
    came = trio.Event()

    async def come():
        assert await leases.barriers.enter(DIRECTORY, OTHER)
        came.set()

    kernel.dispatcher.nursery.start_soon(come)
    assert not await leases.barriers.enter(DIRECTORY, ONE)
    assert trio.current_time() == 0
    await trio.sleep(60)
    assert not came.is_set()
    kernel.free.set()
    await came.wait()
    assert notify.expire_name(DIRECTORY, b"file") in kernel.told


async def test_a_removal_closes_the_barrier_until_its_reply_is_processed(kernel, leases):
    thread = ONE
    leases.barriers.begin_removal(thread, [(DIRECTORY, b"file")])
    assert kernel.told == [notify.invalidate_attributes(DIRECTORY)]
    assert leases.barriers.is_closed(DIRECTORY, OTHER)
    assert not leases.barriers.is_closed(DIRECTORY, thread), "who comes again has heard"
    answered = leases.barriers.begin_removal(thread, [(DIRECTORY, b"file")]).answered = trio.Event()
    entered = trio.Event()

    async def enter():
        await leases.barriers.enter(DIRECTORY, OTHER)
        entered.set()

    kernel.dispatcher.nursery.start_soon(enter)
    await trio.testing.wait_all_tasks_blocked()
    assert not entered.is_set()
    answered.set()
    await entered.wait()
    leases.barriers.begin_removal(thread, [(DIRECTORY, b"unknown")])
    assert not leases.barriers.is_closed(DIRECTORY, OTHER)


async def test_the_thread_that_changes_an_entry_invalidates_the_directory_itself(kernel, leases):
    leases.cached.inodes[DIRECTORY].attributes = True
    leases.change(ONE, leases.names_changed, DIRECTORY)
    assert kernel.told == []
    thread, forget = kernel.dispatcher.implied[DIRECTORY]
    assert thread == ONE
    forget((DIRECTORY,))
    assert kernel.told == [notify.invalidate_attributes(DIRECTORY)]
    leases.cached.inodes[DIRECTORY].attributes = True
    leases.names_changed(DIRECTORY)
    assert len(kernel.told) == 2, "an answer came from elsewhere: nobody is known who does it"


async def test_a_renamed_dentry_is_tracked_at_its_destination(kernel, leases, autojump_clock):
    leases.barriers.begin_removal(ONE, [(DIRECTORY, b"file"), (ROOT, b"moved")])
    await leases.barriers.enter(DIRECTORY, ONE)
    await leases.barriers.enter(ROOT, ONE)
    leases.forget([ROOT])
    await leases.barriers.enter(ROOT, ONE)
    doubted = {notify.expire_name(ROOT, name) for name in (b"folder", b"moved")}
    assert doubted <= set(kernel.told)


async def test_invalidation_waits_for_a_reply_in_flight(kernel, leases, autojump_clock):
    kernel.has_inode = False
    forgetting = leases.forget([FILE])
    assert forgetting is not None

    async def arrive():
        await trio.sleep(0.1)
        kernel.has_inode = True

    kernel.dispatcher.nursery.start_soon(arrive)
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
    leases.invalidate_pages(FILE)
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
        await trio.sleep(3)
        kernel.free.set()

    leases.note_pages(FILE, 5)
    kernel.free = trio.Event()
    direct = (0, Opcode.READ, 0, FILE), (0, 0, PAGESIZE, READ_LOCKOWNER)
    kernel.dispatcher.unanswered = lambda: [direct]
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
    truncation = (0, Opcode.SETATTR, 0, FILE), (SetAttrValid.SIZE,)  # withholds a write-back
    kernel.dispatcher.unanswered = lambda: [truncation]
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


async def test_a_blocked_invalidation_of_pages_does_not_delay_the_next_notification(kernel, leases):
    async def send_from_thread(wanted) -> None:
        blocked.append(trio.Event())
        await blocked[-1].wait()

    blocked, kernel.send_from_thread = [], send_from_thread
    for version in (1, 2):
        leases.note_pages(FILE, version)
        leases.forget_all([FILE])
        await trio.testing.wait_all_tasks_blocked()
    assert len(blocked) == 2
    for notification in reversed(blocked):
        assert FILE in leases.pages.dropping
        notification.set()
        await trio.testing.wait_all_tasks_blocked()
    assert FILE not in leases.pages.dropping
