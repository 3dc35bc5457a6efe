"""Checks that mounts make progress after the last fault, on the links that they have by then.

docs/design/simulator.md lists the rules. Each bound is a fixed time for the product's timers, plus
the time that the link needs for the work. The bounds are not imported from the product, so that a
longer timer there fails here.

Each mount that can reach DIRECTORY has a subdirectory there. A *logger* on the mount appends to
LOG, and a *colleague* on the servers' network changes NOTE and creates NEWS.
"""

import os
import random
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress

import trio
from tidefs.client.client import Disconnection
from tidefs.client.coda.disconnected.phases import State
from tidefs.client.vfs.interface import FileSystem, LockRange
from tidefs.fs.errors import TideError
from tidefs.fs.limits import LOCK_END, MIB
from tidefs.metaserver.state import keys

from ..calls import pending_calls
from ..client_host import ClientHost
from ..cluster import Cluster
from ..links import Links, Quality
from ..user import User
from .conditions import ViolationError

DIRECTORY = b"progress"
LOG, NOTE, NEWS = (b"log",), (b"note",), (b"news",)
LINE, CHANGED = b"one more line\n", b"changed by a colleague\n"

TIMERS_S = 45.0
"""The longest timer (30 s: damping, ageing, the retry after a full volume), and a session lease."""
STALE_MAX_S = 10.0
PASS_MIN_S = 2.0
"""The part of a pass over the cache that does not depend on the link."""
STRONG_MAX_S = 0.15
"""The longest round trip at which a mount must become connected."""
SESSION_ROUND_TRIPS = 30
"""To find the leader, open a session, and settle the changes in doubt."""
CHANGE_ROUND_TRIPS = 10
CALL_ROUND_TRIPS, CALL_BYTES = 100, 4 * MIB
"""A call walks a path, and can wait for the buffered changes of any mount."""

LOGGERS_IN = 0.75
LOCKS_IN = 0.3
"""The share of loggers that lock the file for each line."""
LOGGER_PAUSE_MIN_S = 0.1
LOOK_AGAIN_S = 1.0


class Progress:
    """The progress checks of one run."""

    def __init__(self, cluster: Cluster, links: Links) -> None:
        self._links = links
        self._mounts = [MountProgress(cluster, client, links) for client in cluster.clients]

    async def prepare(self, user: User) -> None:
        """Create the files, before any fault is injected."""
        await user.mkdir((DIRECTORY,), 0o755)
        for mount in self._mounts:
            await user.mkdir(mount.base, 0o755)
            for name in (LOG, NOTE):
                await (await user.create((*mount.base, *name), 0o644)).close()

    def start_loggers(self) -> None:
        """Call this as the faults end, so that no mount reconnects while it is idle."""
        for mount in self._mounts:
            mount.healed.set()

    async def watch_calls(self) -> None:
        """Raise a violation when a call takes too long from now on. Never returns."""
        since_s, link = trio.current_time(), self._links.worst()
        most_s = TIMERS_S + link.time_s(CALL_ROUND_TRIPS, CALL_BYTES)
        while True:
            now_s = trio.current_time()
            oldest = min(pending_calls(), key=lambda call: call.began_s, default=None)
            due_s = most_s + (now_s if oldest is None else max(oldest.began_s, since_s))
            if oldest is not None and due_s <= now_s:
                raise ViolationError(
                    f"no progress: a call of {oldest.host} on {oldest.file} from"
                    f" {oldest.began_s:.3f} s has not returned within {most_s:.0f} s ({link})"
                )
            await trio.sleep_until(due_s)

    async def check(self, colleague: User) -> None:
        """Check all mounts. Then wait for the pending calls, which a faster link must not help."""
        async with trio.open_nursery() as nursery:
            for mount in self._mounts:
                nursery.start_soon(mount.check, User(colleague.vfs, mount.base))
        now_s = trio.current_time()
        await _until(lambda: all(call.began_s > now_s for call in pending_calls()))


class MountProgress:
    """The checks of one mount, and the programs on it that they need."""

    def __init__(self, cluster: Cluster, client: ClientHost, links: Links) -> None:
        self.base = (DIRECTORY, client.host.encode())
        self.healed = trio.Event()
        self._cluster = cluster
        self._client = client
        self._links = links
        chance = random.Random(f"{cluster.seed} {client.host} progress")
        self._has_logger = chance.random() < LOGGERS_IN
        self._locks = chance.random() < LOCKS_IN
        self._lines = 0
        self._is_checked = False
        self._changed = trio.Event()
        self._seen = trio.Event()
        client.programs.append(self._run_programs)

    @property
    def _link(self) -> Quality:
        return self._links.quality(self._client.host)

    @property
    def _has_files(self) -> bool:
        return self._client.host not in self._cluster.mount_roots

    @property
    def _offline(self) -> Disconnection | None:
        mount = self._cluster.mounts.get(self._client.host)
        return None if mount is None else mount.disconnection

    # --- the checks ----------------------------------------------------------------------------

    async def check(self, colleague: User) -> None:
        session_s = TIMERS_S + self._link.time_s(SESSION_ROUND_TRIPS)
        with self._within(session_s, "mounted"):
            await _until(lambda: self._client.mounted)
        if (offline := self._offline) is None:
            with self._within(session_s + self._link.time_s(0, CALL_BYTES), "sent its changes"):
                await self._lines_arrive(colleague)
        else:
            with self._within(session_s, "reached the servers"):
                await _until(lambda: offline.servers.state is not State.DISCONNECTED)
            async with trio.open_nursery() as nursery:
                if self._has_files:
                    nursery.start_soon(self._change_files, colleague)
                await self._check_sending(offline, colleague)
        self._is_checked = True

    async def _check_sending(self, offline: Disconnection, colleague: User) -> None:
        log = offline.local.log
        end = log.end
        with self._within(self._sending_s(offline), "sent its changes"):
            await self._lines_arrive(colleague)
            await _until(lambda: all(number >= end for number, _ in log.all()))
        if self._link.round_trip_s <= STRONG_MAX_S:
            with self._within(self._sending_s(offline), "connected"):
                await _until(lambda: offline.servers.state is State.CONNECTED)

    def _sending_s(self, offline: Disconnection) -> float:
        """The bound for the present log. The workload uses the link too, and gets half of it."""
        log = offline.local.log
        size = log.fill.bytes + sum(one.size for one in map(log.inode, log.stored()) if one)
        round_trips = SESSION_ROUND_TRIPS + CHANGE_ROUND_TRIPS * len(log)
        return TIMERS_S + self._link.time_s(round_trips, 2 * size)

    async def _lines_arrive(self, colleague: User) -> None:
        """Wait until the servers have the lines that were logged so far, and at least one."""
        if self._has_files and self._has_logger:
            size = max(1, self._lines) * len(LINE)
            while (await colleague.look(LOG)).size < size:  # noqa: ASYNC110 - virtual time
                await trio.sleep(LOOK_AGAIN_S)

    async def _change_files(self, colleague: User) -> None:
        async def change() -> None:
            file = await colleague.open(NOTE)
            try:
                await file.write(0, CHANGED)
            finally:
                await file.close()

        await self._retried(change)
        await self._retried(lambda: colleague.mkdir(NEWS, 0o755))
        self._changed.set()
        await self._seen.wait()

    @contextmanager
    def _within(self, most_s: float, done: str) -> Iterator[None]:
        began_s = trio.current_time()
        with trio.move_on_after(most_s) as timeout:
            yield
        if timeout.cancelled_caught:
            raise self._violation(done, most_s)
        took = f"{trio.current_time() - began_s:.1f} of {most_s:.1f} s"
        self._cluster.trace.note("check", f"{self._client.host} has {done} after {took}")

    def _violation(self, done: str, most_s: float) -> ViolationError:
        text = f"{self._client.host} has not {done} within {most_s:.0f} s ({self._link})"
        if (offline := self._offline) is not None:
            text += f"; it is {offline.servers.state.value}, with {len(offline.local.log)} changes"
        return ViolationError(f"no progress: {text}")

    # --- the programs on the mount -------------------------------------------------------------

    async def _run_programs(self, vfs: FileSystem) -> None:
        if not self._has_files:
            return
        user = User(vfs, self.base, only_reads=True)
        if self._offline is not None:
            with suppress(TideError):  # a fault may keep the files out of the cache
                await user.read_all(LOG)
                await _sees_changes(user)
        await self.healed.wait()
        async with trio.open_nursery() as nursery:
            if self._has_logger:
                nursery.start_soon(self._log, user)
            if self._offline is not None:
                await self._watch_files(self._offline, user)

    async def _log(self, user: User) -> None:
        """Append faster than the link can acknowledge, so that the log does not empty by itself."""

        async def append() -> None:
            file = await user.open(LOG, os.O_WRONLY | os.O_APPEND)
            try:
                if self._locks:
                    whole = LockRange(start=0, end=LOCK_END, exclusive=True, pid=1)
                    await file.lock(1, whole, wait=False, flock=True)
                await file.write((await file.attributes()).size, LINE)
            finally:
                await file.close()

        while not self._is_checked:
            await self._retried(append)
            self._lines += 1
            await trio.sleep(max(LOGGER_PAUSE_MIN_S, self._link.round_trip_s / 2))

    async def _watch_files(self, offline: Disconnection, user: User) -> None:
        """A look that begins after the bound must show the colleague's changes. A pass over the
        cache may take one round trip for each inode."""
        await self._changed.wait()
        inodes = sum(1 for _ in offline.local.tree.kv.scan(keys.INODE))
        most_s = STALE_MAX_S + PASS_MIN_S + self._link.time_s(inodes, inodes * 1_000)
        due_s = trio.current_time() + most_s
        while True:
            is_due = trio.current_time() >= due_s
            with self._excusing():
                if await _sees_changes(user):
                    break
            if is_due:
                raise self._violation("seen a colleague's changes", most_s)
            await trio.sleep(LOOK_AGAIN_S)
        self._cluster.trace.note("check", f"{self._client.host} has seen a colleague's changes")
        self._seen.set()

    async def _retried(self, work: Callable[[], Awaitable[object]]) -> None:
        while True:
            with self._excusing():
                await work()
                return
            await trio.sleep(LOOK_AGAIN_S)

    @contextmanager
    def _excusing(self) -> Iterator[None]:
        conditions = self._cluster.conditions
        try:
            yield
        except TideError as error:
            if not (conditions.is_elsewhere(error) or conditions.excuse(error, data=True)):
                raise


async def _sees_changes(user: User) -> bool:
    names = [(entry.name,) for entry in await user.entries(())]
    return (await user.read_all(NOTE))[1] == CHANGED and NEWS in names


async def _until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110 - virtual time
        await trio.sleep(LOOK_AGAIN_S)
